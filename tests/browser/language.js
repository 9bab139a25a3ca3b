// Checks that every text of the web page has a Chinese translation. It needs no node or browser.

import assert from "node:assert/strict";
import fs from "node:fs";
import test from "node:test";
import { ROOT, read } from "./group.js";

const PAGE = "src/broker/src/server/web/page/";
const STRING = /"(?:[^"\\]|\\.)*"/gs;
const CALL = new RegExp(`\\bt\\((${STRING.source})`, "g");
// Literals that look like texts, but are commands or a language's own name.
const NO_TEXTS = /^(English|(dead-letter|topic|group|maintenance) \w+)$|quorumlog /;

// Returns a script as a URL. Node.js would load the file itself as CommonJS.
function moduleUrl(name) {
  const source = read(PAGE + name).replace(/(?<=from ")\.\/[^"]+/g, moduleUrl);
  return `data:text/javascript;base64,${Buffer.from(source).toString("base64")}`;
}

// The page reads its language from this storage, and Node.js warns of an access to its own.
Object.defineProperty(globalThis, "localStorage", { value: { getItem: () => null } });
const { default: TEXTS } = await import(moduleUrl("zh-CN.js"));
const { inChinese, recordReasons } = await import(moduleUrl("language.js"));

const code = path => read(path).replace(/^ *\/\/.*/gm, "");
const captures = (text, pattern) => [...text.matchAll(pattern)].map(match => match[1]);
const scripts = fs.readdirSync(ROOT + PAGE)
  .filter(name => name.endsWith(".js") && !/^(zh-CN|language)/.test(name))
  .map(name => code(PAGE + name)).join("\n");

function textsOfDocument() {
  // These elements hold the product's name, paths, or both languages.
  const html = read(`${PAGE}index.html`).replace(/<(title|h1|a|noscript)\b.*?<\/\1>/gs, "");
  const texts = [/>([^<]+)</g, /(?:aria-label|placeholder)="([^"]+)"/g]
    .flatMap(pattern => captures(html, pattern));
  return texts.map(text => text.trim()).filter(Boolean);
}

test("each text has a translation, and each translation is used", () => {
  const used = [...captures(scripts, CALL).map(text => JSON.parse(text)), ...textsOfDocument()];
  assert.deepEqual(used.filter(text => !TEXTS[text]), []);
  assert.deepEqual(Object.keys(TEXTS).filter(text => !used.includes(text)), []);
});

test("no text bypasses the translation", () => {
  assert.equal(scripts.match(/\bt\((?!").*/g), null, "t() needs a literal");
  const literals = scripts.replace(CALL, "").match(/"(?:[^"\\\n]|\\.)*"|`[^`\n]*`/g);
  const texts = literals.map(literal => literal.slice(1, -1))
    .filter(text => /[a-z]{2} [a-z]{2}|^[A-Z][a-z]+\b|\} [a-z]{3}/.test(text));
  assert.deepEqual(texts.filter(text => !NO_TEXTS.test(text)), []);
});

test("a translation keeps the placeholders and the commands", () => {
  const kept = text => (text.match(/\{\d\}|`[^`]*`/g) ?? []).sort();
  for (const [english, chinese] of Object.entries(TEXTS)) {
    assert.deepEqual(kept(chinese), kept(english), english);
  }
});

test("nested reasons, labels and lists are translated, and an unknown code is kept", () => {
  const reason = (code, values, text = "English") => ({ code, values, text });
  const conflict = reason("name_conflict", { detail: "two" }, "two");
  const label = reason("master_at", { address: "a:1" }, "the master at a:1");
  recordReasons({ members: [{ report: { reasons: [label, conflict] } }, { report: null }] });
  for (const [given, chinese] of [
    [reason("behind", { nodes: [label.text, "n1"] }), "Master a:1、n1 尚未追平"],
    [reason("writes_refused", { cause: reason("no_master") }), "写入被拒绝，因为没有 Master"],
    [conflict, "与另一个副本组存在冲突：two"],
    [reason("constructor"), "English"],
  ]) assert.equal(inChinese(given), chinese);
});

test("the page explains each status of a message", () => {
  const [variants] = captures(code("src/broker/src/server/web/tracking.rs"), /enum Status \{(.*?)\}/gs);
  const explained = captures(code(`${PAGE}tracking.js`), /^ {2}(\w+): \[/gm);
  assert.deepEqual(explained, variants.match(/\w+/g));
});
