// DOM helpers and number formatting. Strings only become text nodes, so client data cannot inject
// markup.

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

function patch(shown, wanted) {
  const children = [...wanted.childNodes];
  children.forEach((child, at) => {
    const old = shown.childNodes[at];
    if (!old) shown.append(child);
    else if (old.cloneNode().isEqualNode(child.cloneNode())) patch(old, child);
    else old.replaceWith(child);
  });
  while (shown.childNodes.length > children.length) shown.lastChild.remove();
}

export const number = value => value.toLocaleString("en", { maximumFractionDigits: value < 10 ? 1 : 0 });
export const count = (value, thing) => `${number(value)} ${thing}${value === 1 ? "" : "s"}`;
export const time = ms => new Date(ms).toLocaleTimeString("en-GB");
export const date = ms => new Date(ms).toLocaleString("en-GB", { dateStyle: "medium", timeStyle: "long" });

export function bytes(value) {
  const power = Math.min(4, Math.floor(Math.log2(value || 1) / 10));
  return `${number(value / 1024 ** power)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function span(ms) {
  const [size, unit] = [[86400e3, "days"], [3600e3, "h"], [60e3, "min"]].find(([size]) => ms >= 2 * size) ?? [1000, "s"];
  return ms < 1000 ? "< 1 s" : `${Math.floor(ms / size)} ${unit}`;
}

// Renders text between backticks as code.
export const prose = text => text.split("`").map((part, at) => (at % 2 ? h("code", part) : part));
export const note = text => h("p.note", prose(text));
export const meter = (share, tone) => h(`svg.meter.${tone}`, { "aria-hidden": true }, h("rect", { width: `${100 * Math.max(0, share)}%`, height: "100%" }));

// Renders a definition list, omitting rows without a value.
export const facts = rows => h("dl", Object.entries(rows).map(([name, value]) => (value ? [h("dt", name), h("dd", value)] : null)));

export function table(heads, rows) {
  const row = (cell, cells) => h("tr", cells.map(content => h(cell, content)));
  return h("table", h("thead", row("th", heads)), h("tbody", rows.map(cells => row("td", cells))));
}
