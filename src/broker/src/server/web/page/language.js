// Translates the page. The English text is the key of its translation, as with gettext.

import REPORTS from "./zh-CN-reports.js";
import TEXTS from "./zh-CN.js";

const PLACEHOLDER = /\{(\d)\}/g;

function preferredLanguage() {
  try {
    return localStorage.getItem("language") ?? navigator.language;
  } catch {
    // A browser can forbid the storage.
    return globalThis.navigator?.language ?? "en";
  }
}

export const isChinese = preferredLanguage().startsWith("zh");
export const LOCALE = isChinese ? "zh-CN" : "en-GB";

export function switchLanguage() {
  localStorage.setItem("language", isChinese ? "en" : "zh-CN");
  location.reload();
}

const translated = text => (isChinese && TEXTS[text]) || text;

// Translates `text`, which must be a literal, and replaces {0}, {1} and so on with `values`. "(s)"
// is the plural ending for {0}. Returns a string, or a list of children if a value is an element.
export function t(text, ...values) {
  const template = translated(text).replace("(s)", String(values[0]) === "1" ? "" : "s");
  const parts = template.split(PLACEHOLDER).map((part, at) => (at % 2 ? values[part] : part));
  return values.some(value => value instanceof Object) ? parts : parts.join("");
}

// Translates index.html. It must run before the page shows any data.
export function translateDocument() {
  document.documentElement.lang = LOCALE;
  const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  while (texts.nextNode()) {
    texts.currentNode.data = texts.currentNode.data.replace(/\S.*\S/, translated);
  }
  for (const name of ["aria-label", "placeholder"]) {
    for (const element of document.querySelectorAll(`[${name}]`)) {
      element.setAttribute(name, translated(element.getAttribute(name)));
    }
  }
}

// The reasons of the latest group report, by their English text.
let recorded = new Map();

// Remembers the codes of the texts in a group report, such as its labels and its warnings.
export function recordReasons({ members }) {
  const reasons = members.flatMap(member => member.report?.reasons ?? []);
  recorded = new Map(reasons.map(reason => [reason.text, reason]));
}

// Returns a reason in Chinese. A code of a later release remains in English.
export function inChinese({ code, values, text }) {
  if (!Object.hasOwn(REPORTS, code)) return text;
  const render = value => {
    if (Array.isArray(value)) return value.map(render).join("、");
    // A value can be a label. The `detail` of a reason can equal the reason's own text.
    const reason = value?.code ? value : value !== text && recorded.get(value);
    return reason ? inChinese(reason) : value;
  };
  return REPORTS[code].replace(/\{(\w+)\}/g, (_, name) => render(values[name]));
}

// Translates a reason, or a text of the group report.
export function reported(value) {
  const reason = value?.code ? value : recorded.get(value);
  if (!reason) return value;
  return isChinese ? inChinese(reason) : reason.text;
}

export const summaryText = ({ reasons }) => reasons.map(reported).join(isChinese ? "；" : "; ");
export const adviceText = ({ actions }) => actions.map(reported).join(isChinese ? "" : " ");
