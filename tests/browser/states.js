// Checks the page of a node in a state that a test in tests/ops has caused: states.js STATE URL

import test from "node:test";
import { LOOKS, open } from "./browser.js";
import { OUT } from "./group.js";

const [state, url] = process.argv.slice(2);

const STATES = {
  async losses(t) {
    const { page, says, click, pictures } = await open(t, url, OUT);
    await says("#nodes", "deleted unread messages");
    await page.goto(`${url}?view=groups&sort=deleted`);
    await says("body", "overtaken by retention");
    await click("stopped");
    await says(".losses", "orders\\s+100");
    await pictures("losses", LOOKS.slice(2));
  },

  async address(t) {
    for (const [locale, text] of [
      ["en-GB", "Degraded.*does not respond to n0, n1 and n2; the nodes differ in fileReservedTime"],
      ["zh-CN", "对 n0、n1、n2 没有响应；各节点的 fileReservedTime 不一致"],
    ]) await t.test(locale, async t => {
      const { says, pictures } = await open(t, url, OUT, { locale });
      await says("#health", text);
      await pictures(locale, LOOKS.slice(2));
    });
  },

  async witness(t) {
    const { says, pictures } = await open(t, url, OUT);
    await says("#n2", "witness.*tail.*can grow");
    await says("#nodes", "asynchronous.*remote replica");
    await pictures("witness", LOOKS.slice(2));
  },
};

test(state, t => STATES[state](t));
