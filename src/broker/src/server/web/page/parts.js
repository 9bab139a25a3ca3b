// DOM helpers and number formatting. Strings only become text nodes, so client data cannot inject
// markup.

import { LOCALE, t } from "./language.js";

const SVG = new Set(["svg", "path", "rect", "title"]);

// Creates an element: h("p.note", {attribute: value}, children...). The attributes are optional.
export function h(name, ...children) {
  const [tag, ...classes] = name.split(".");
  const element = SVG.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  if (classes.length) element.setAttribute("class", classes.join(" "));
  if (children[0]?.constructor === Object) {
    for (const [key, value] of Object.entries(children.shift())) element.setAttribute(key, value);
  }
  element.append(...children.flat(Infinity).filter(child => child != null && child !== false));
  return element;
}

export const byId = id => document.getElementById(id);

// Updates only the nodes that differ, which preserves selection, focus and scroll position.
export function show(id, ...children) {
  patch(byId(id), h("div", children));
}

// Compares two nodes without their children. A list that the visitor has unfolded stays open.
function isSameShell(old, wanted) {
  if (old.open && wanted.matches?.("details.more")) wanted.open = true;
  return old.cloneNode().isEqualNode(wanted.cloneNode());
}

function patch(shown, wanted) {
  const children = [...wanted.childNodes];
  children.forEach((child, at) => {
    const old = shown.childNodes[at];
    if (!old) shown.append(child);
    else if (isSameShell(old, child)) patch(old, child);
    else old.replaceWith(child);
  });
  while (shown.childNodes.length > children.length) shown.lastChild.remove();
}

export const number = value => value.toLocaleString("en", { maximumFractionDigits: value < 10 ? 1 : 0 });
export const time = ms => new Date(ms).toLocaleTimeString(LOCALE);
export const date = ms => new Date(ms).toLocaleString(LOCALE, { dateStyle: "medium", timeStyle: "long" });

export function bytes(value) {
  const power = Math.min(4, Math.floor(Math.log2(value || 1) / 10));
  return `${number(value / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function span(ms) {
  const [size, unit] = [[86400e3, t("days")], [3600e3, t("h")], [60e3, t("min")]].find(([size]) => ms >= 2 * size) ?? [1000, t("s")];
  return ms < 1000 ? t("< 1 s") : `${Math.floor(ms / size)} ${unit}`;
}

// Turns a clause into the start of a sentence. The name of a node or a key stays as it is.
export const capitalized = text => text.replace(/^[wt]/, letter => letter.toUpperCase());

// Renders text between backticks as code.
export const prose = text => text.split("`").map((part, at) => (at % 2 ? h("code", part) : part));
export const note = text => h("p.note", prose(text));

// Quotes a word for a POSIX shell. Names of topics and groups may contain "|".
export const quoted = word => (/^[\w%@+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

// Renders a command line with a button that copies it. The page never runs a command.
export const copyable = (line, purpose) => h("div.command", purpose && h("small", purpose),
  h("code", line.split(/(?<= )(--[a-z]{1,12})/).map((part, at) => (at % 2 ? h("span.flag", part) : part))), h("button.copy", { type: "button" }, t("Copy")));

// Returns a command line that acts only on this broker group. Clients choose the `names`, so a name
// must never be read as an option.
export function commandLine(members, words, names = [], options = []) {
  const flags = [...options, "--broker", members.find(member => member.report && !member.is_witness)?.report.address ?? "HOST:PORT"];
  const rest = names.some(name => name.startsWith("-")) ? [...flags, "--", ...names] : [...names, ...flags];
  return `quorumlog ${words} ${rest.map(quoted).join(" ")}`;
}

export const meter = (share, tone) => h(`svg.meter.${tone}`, { "aria-hidden": true }, h("rect", { width: `${100 * Math.max(0, share)}%`, height: "100%" }));

// Renders a definition list, omitting rows without a value.
export const facts = rows => h("dl", Object.entries(rows).map(([name, value]) => (value ? [h("dt", name), h("dd", value)] : null)));

// Renders a table. A narrow screen omits the columns whose indexes are in `optional`.
export function table(heads, rows, optional = []) {
  const row = (cell, cells) => h("tr", cells.map((content, at) => h(optional.includes(at) ? `${cell}.optional` : cell, content)));
  return h("table", h("thead", row("th", heads)), h("tbody", rows.map(cells => row("td", cells))));
}

// Returns the URL of a view, omitting empty parameters.
export function urlOf(params) {
  const query = String(new URLSearchParams(Object.entries(params).filter(([, value]) => value != null && value !== "")));
  return query ? `?${query}` : "./";
}

export const link = (params, ...text) => h("a", { href: urlOf(params) }, text);

// Renders a link to the current view with some parameters changed, or plain text if it is disabled.
export const step = (text, params, isEnabled, changes) => (isEnabled ? link({ ...params, ...changes }, text) : h("span", text));

// Renders the size of a table, with links to its other pages.
export function pager({ page, pages }, total, params) {
  const to = (text, target) => step(text, params, target !== page, { page: target });
  return h("div.pager", h("span.total", total), pages > 1 && h("nav", { "aria-label": t("Pages") },
    to(t("First"), 1), to(t("Previous"), Math.max(1, page - 1)), h("b", t("Page {0} of {1}", page, pages)), to(t("Next"), Math.min(pages, page + 1)), to(t("Last"), pages)));
}

export const filterField = () => h("input", {
  id: "filter", type: "search", maxlength: 255,
  "aria-label": t("Filter by name"), placeholder: t("Filter"),
});

export const ago = ms => (ms == null ? "–" : t("{0} ago", span(ms)));
