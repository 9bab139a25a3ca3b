// Tests the web page in Chromium while the group takes traffic and loses nodes. The page is loaded
// once and must update itself.

import assert from "node:assert/strict";
import fs from "node:fs";
import test from "node:test";
import { launch } from "./browser.js";
import { Group, PROGRAM, freePort, patiently, run, shop, start, stopAll } from "./group.js";

const LOOKS = [[1280, "dark"], [360, "dark"], [360, "light"], [1280, "light"]];
const MARKUP = "<img/src=x/onerror=alert(1)></pre><script>alert(2)</script>";

test("the page", async t => {
  t.after(stopAll);
  const group = await Group.prepare("page");
  const [[leader, own, other], browser] = await Promise.all([group.start(), launch()]);
  t.after(() => browser.close());
  const page = await browser.newPage();
  const errors = [];
  page.on("console", line => ["error", "warning"].includes(line.type()) && errors.push(line.text()));
  page.on("pageerror", error => errors.push(error.message));
  page.on("request", request => (request.url().startsWith(own.url) && request.method() === "GET") || errors.push(request.url()));
  await page.goto(own.url);

  const says = (where, pattern) => patiently(async () => assert.match(await page.locator(where).first().innerText(), new RegExp(pattern, "s")));
  const pictures = async (name, looks = LOOKS) => {
    for (const [width, colorScheme] of looks) {
      await page.setViewportSize({ width, height: 800 });
      await page.emulateMedia({ colorScheme });
      await page.screenshot({ path: `${group.dir}/${name}-${width}-${colorScheme}.png`, fullPage: true });
      const tooWide = await page.$$eval("html, section, .scroll, .node", all => all.filter(one => one.scrollWidth > one.clientWidth).map(one => one.innerText));
      assert.deepEqual(tooWide, []);
    }
    assert.deepEqual(errors, []);
  };
  const find = async key => {
    await page.keyboard.press("/");
    await page.keyboard.insertText(key);
    await page.keyboard.press("Enter");
    await page.keyboard.press("Tab");
  };

  await t.test("empty", async () => {
    await says("#health", `Healthy.*${leader.name} leads, 3 of 3 in sync`);
    await says("main", "None since.*No consumer group yet.*No topic yet.*None yet");
    await pictures("empty");
  });

  t.after(await shop(own));
  await t.test("healthy", async () => {
    await says(".node.leader", `^${leader.name}`);
    await says("#groups tbody", "^invoicing.*no consumer.*analytics.*1 consumer.*shipping");
    await says("#worst", "^invoicing is [0-9,]+ messages behind");
    await says("#topics tbody", "^orders.*payments.*emails");
    await says("#rates", "Messages in\\s+[1-9].*Messages out\\s+[1-9].*Failed writes\\s+0");
    await pictures("healthy");
  });

  await t.test("a message is found by keyboard, by key and by id, and its markup stays text", async () => {
    const { msgId } = await own.send("odd", MARKUP, { KEYS: MARKUP, TAGS: MARKUP });
    await own.send("odd", "later", { KEYS: "tomorrow", TIMER_DELAY_SEC: 86400 });
    await assert.rejects(own.send(MARKUP, "x"));
    await says("#refusals", "invalid.*<img");
    for (const [key, answer] of [
      ["nowhere", "No message for “nowhere”"],
      [MARKUP, "Topic odd, queue 0, offset 0.*<script>"],
      ["tomorrow", "Topic odd: waiting for its delivery time"],
      [msgId, "Topic odd, queue 0, offset 0"],
      ["order-1002", "Topic orders, queue 0.*n0, n1, n2.*skipped by\\s+analytics, shipping.*not yet consumed by\\s+invoicing"],
    ]) {
      await find(key);
      await says("#found", answer);
      assert.equal(await page.locator("main img, main script").count(), 0);
    }
    await pictures("found", LOOKS.slice(2));
    await page.fill("#key", "");
  });

  await t.test("10,000 topics, and no more series for them than for 200", async () => {
    await leader.makeManyTopics();
    await says("#topics-count", "^10,0\\d\\d topics; the first 50");
    await pictures("many-topics");
    await page.fill("#topics-filter", "DEVICE-9999");
    await says("#topics-count", "^1 topic$");
    await page.fill("#topics-filter", "");
    const { text } = await leader.get("metrics");
    assert.equal(text.match(/^rocketmq_messages_in_total/gm).length, 201);
    assert.ok(text.match(/^rocketmq_messages_in_total.*"\(other\)"} (\d+)/m)[1] >= 9800 && text.split("\n").length < 3000);
  });

  await t.test("the leader is killed", async () => {
    await leader.kill();
    await says("#health", `${leader.name} is unreachable`);
    await pictures("election", LOOKS.slice(3));
    await says("#health", `Degraded.*leads, 2 of 3 in sync.*Start ${leader.name}`);
    await says(`#${leader.name}`, "unreachable");
    await says("#changes", "2 of 3 in sync.*refused.*3 of 3 in sync");
    await pictures("leader-killed");
    assert.match((await own.get("metrics")).text, /^quorumlog_leader_changes_total{.*} [1-9]/m);
  });

  await t.test("the majority is lost", async () => {
    await other.kill();
    await says("#health", "Unavailable.*Writes are refused because the majority is lost");
    await says("#refusals", "^Refused: too few replicas");
    await says("#rates", "Failed writes\\s+[1-9]");
    await pictures("majority-lost");
  });

  await t.test("the last drill", async () => {
    const drill = () => run(PROGRAM, ["drill", "leader-kill", "--loopback", "--repeat", 1, "--out", `${group.dir}/drill`]);
    await patiently(async () => assert.match((await drill()).text, /report\.html/));
    await says("#drill", "leader-kill.*fault.*n0.*n1.*n2");
    await pictures("drill", LOOKS.slice(2));
  });

  await t.test("the page's own node stops and restarts", async () => {
    await own.kill();
    await says("#health", `Unreachable.*${own.name}, which serves this page`);
    await page.screenshot({ path: `${group.dir}/no-answer.png` });
    own.start();
    await says("#health", "Unavailable");
    assert.deepEqual(errors.filter(error => !error.startsWith("Failed to load resource")), []);
  });
});

test("the page of a master and a slave", async t => {
  t.after(stopAll);
  const nameServer = await freePort();
  const { dir, nodes: [master, slave] } = await Group.prepare("pair", store => ({
    enableDLegerCommitLog: null, dLegerGroup: null, dLegerPeers: null, dLegerSelfId: null, brokerName: "broker-a", namesrvAddr: `127.0.0.1:${nameServer}`,
    ...(store.endsWith("n0") ? { brokerRole: "SYNC_MASTER" } : { brokerRole: "SLAVE", brokerId: 1 }),
  }));
  fs.writeFileSync(`${dir}/namesrv.conf`, `listenPort=${nameServer}\n`);
  start(PROGRAM, ["namesrv", "-c", `${dir}/namesrv.conf`], `${dir}/namesrv.log`);
  [master, slave].forEach(node => node.start());
  const browser = await launch();
  t.after(() => browser.close());
  const page = await browser.newPage({ viewport: { width: 1280, height: 800 } });
  await patiently(() => page.goto(slave.url));
  const shows = async (name, pattern) => {
    const text = await patiently(async () => {
      const text = await page.locator("body").innerText();
      assert.match(text, new RegExp(pattern, "s"));
      return text;
    });
    await page.screenshot({ path: `${dir}/${name}.png`, fullPage: true });
    assert.doesNotMatch(text.split("Last drill")[0], /\b(leader|learner|follower|term|n\d)\b(?!\.conf)/i);
  };

  await shows("healthy", `mode master/slave \\(synchronous.*Healthy.*The master at 127.0.0.1:${master.port}.*brokerId 0\\s+master.*epoch\\s+0.*brokerId 1\\s+slave`);
  await master.kill();
  await shows("no-master", "Unavailable.*there is no master.*in the current outage");
  const { status, text } = await run(PROGRAM, ["promote", slave.file]);
  assert.equal(status, 0, text);
  await patiently(() => assert.rejects(slave.send("orders", "x"), /code 11/));
  await shows("promoted", "Degraded.*epoch\\s+[1-9].*Failed writes.*SLAVE_NOT_AVAILABLE.*in the latest outage.*brokerRole: SLAVE -> SYNC_MASTER");
});
