"use strict";
const R = JSON.parse(document.getElementById("data").textContent);
const $ = (id) => document.getElementById(id);
const esc = (s) => String(s).replace(/[&<>"]/g, (c) => ({ "&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;" }[c]));
const prose = (s) => esc(s).replace(/`([^`]+)`/g, "<code>$1</code>");
const WORD = { held: "held", broken: "violated", slow: "slow machine", unjudged: "inconclusive", skipped: "skipped" };
const SIGN = { held: "✓", broken: "✗", slow: "…", unjudged: "?", skipped: "–" };

/* Formats a duration with a suitable unit and precision. */
function time(ms) {
  if (ms === null || ms === undefined || !isFinite(ms)) return "–";
  if (ms === 0) return "0 ms";
  if (ms < 1) return ms.toFixed(2) + " ms";
  if (ms < 10) return ms.toFixed(1) + " ms";
  if (ms < 10000) return Math.round(ms).toLocaleString("en") + " ms";
  if (ms < 120000) return (ms / 1000).toFixed(1) + " s";
  return Math.floor(ms / 60000) + " min " + Math.round((ms % 60000) / 1000) + " s";
}
const count = (n) => Number(n || 0).toLocaleString("en");
function chip(verdict, word) {
  return `<span class="chip ${verdict}">${SIGN[verdict]} ${esc(word || WORD[verdict])}</span>`;
}
const figureOf = (d, id) => d.figures.find((f) => f.id === id);
const promiseOf = (d, id) => d.promises.find((p) => p.id === id);
const rpoOf = (d) => promiseOf(d, "rpo") ?? promiseOf(d, "rpo_survivor");
/* A recovery may lose messages without violating its guarantee. */
const lostIn = (d) => (rpoOf(d)?.wrong == null ? "–" : count(promiseOf(d, "rpo")?.wrong ?? d.runs.reduce((a, r) => a + r.lost, 0)));
/* These times are shown as tiles, and all others in a table. The client pause stands for its parts. */
const isHeadline = (d, f) => ["downtime_ms", "client_pause_ms"].includes(f.id) ||
  (!figureOf(d, "client_pause_ms") && ["producer_pause_ms", "ordered_pause_ms", "consumer_pause_ms"].includes(f.id));
const goalOf = (f) => (f.goal ? chip(f.goal.met ? "held" : "slow", `goal ${f.goal.met ? "met" : "missed"}: p99 ≤ ${time(f.goal.p99_ms)}`) : "");

function tile(name, promise, big, definition, more = "") {
  return `<div class="tile ${promise?.verdict === "broken" ? "broken" : ""}"><div class="name">${esc(name)}</div>` +
    `<div class="big">${big}</div><div class="small soft">${esc(definition)}</div><div class="small">${more}</div></div>`;
}

function tiles(d) {
  if (!d.promises.length) return "";
  const t = d.totals, checked = (n) => (t.acknowledged ? count(n) : "–");
  // Up to 99 repetitions, the 99th percentile is the maximum.
  const spread = (f) => (f.n > 1 ? `<p>worst of ${f.n}; median ${time(f.p50_ms)}${f.p99_ms < f.max_ms ? `, p99 ${time(f.p99_ms)}` : ""}</p>` : "");
  const waits = figureOf(d, "after_repair_ms") ? ", including any wait for the drill's repair" : "";
  return `<div class="tiles">` + [
    tile("Lost messages (RPO)", rpoOf(d), lostIn(d), t.acknowledged ? `of ${count(t.acknowledged)} acknowledged messages` : "not checked"),
    ...d.figures.filter((f) => isHeadline(d, f)).map((f) => tile(f.text, promiseOf(d, "rto"), time(f.max_ms), f.definition + waits, spread(f) + goalOf(f))),
    tile("Refused writes", null, checked(t.refused), "send attempts that a node refused"),
    tile("Unknown outcomes", null, checked(t.unknown), "send attempts without a definite response", t.unknown ? `${count(t.unknown_found)} of them stored` : ""),
  ].join("") + `</div>` + (figureOf(d, "client_pause_ms")?.goal?.met === false
    ? `<p class="slow small">Applications feel the client pause. Without a group address, it lasts until their route refresh.</p>` : "");
}

const CHECKLIST = {
  "leader-kill": "Kill the leader and measure the downtime",
  "silent-machine": "Silence a machine and measure the client pause",
  "majority-loss": "Kill two of three nodes and get IN_SYNC_REPLICAS_NOT_ENOUGH",
  "manual-switch": "Kill the master and promote the slave",
  handover: "Hand over from a running master",
  "last-survivor": "Recover a group from its last survivor",
  "witness-failover": "Kill the leader of two data nodes and a witness",
  "site-loss": "Recover a group from its remote replica",
  direct: "Kill the leader of applications without a group address",
  "group-address": "Kill the leader of applications with a group address",
  "group-loss": "Kill one of two broker groups",
};
const check = (verdict, text, found) => `<div class="check"><div>${chip(verdict)}</div><div>${esc(text)}</div><div class="soft">${found}</div></div>`;

/* Lists the verdicts across all drills. The figures are in the drills' tabs. */
function checklist() {
  const ran = R.drills.filter((d) => d.verdict !== "skipped");
  const everywhere = (id, text) => {
    const { verdict = "skipped", unchecked_in = [] } = R.overall[id] ?? {};
    const names = ran.filter((d) => promiseOf(d, id)?.verdict === verdict && !unchecked_in.includes(d.name)).map((d) => d.name);
    const parts = [names.join(", "), unchecked_in.length && `not checked in ${unchecked_in.join(", ")}`];
    return check(verdict, text, esc(parts.filter(Boolean).join("; ") || "not checked"));
  };
  const missing = Object.keys(CHECKLIST).filter((name) => !ran.some((d) => d.name === name));
  return `<h2>Checklist</h2><div class="card">` +
    everywhere("rpo", "Every acknowledged message is present") + everywhere("offsets", "Committed consumer offsets are not lost") +
    ran.filter((d) => CHECKLIST[d.name]).map((d) => check(d.verdict, CHECKLIST[d.name], esc(d.name))).join("") +
    (missing.length ? `<p class="small soft">Not run: ${missing.join(", ")}</p>` : "") + `</div>`;
}

function headline() {
  const titles = { held: "All guarantees held", broken: "A guarantee was violated", slow: "The machine was too slow", unjudged: "Inconclusive", skipped: "No drill was run" };
  const skipped = R.drills.filter((d) => d.verdict === "skipped").length;
  if (skipped) titles.held = `No violation, but ${skipped} of ${R.drills.length} drills skipped`;
  const begun = new Date(R.begun_ms).toISOString().replace("T", " ").slice(0, 19) + " UTC";
  return `<div class="top"><div><h1>Drill report</h1><p class="soft">${esc(R.target.what)}${R.target.nodes.length ? ": " : ""}` +
    R.target.nodes.map((n) => `${esc(n.name)}${n.name === n.address ? "" : " (" + esc(n.address) + ")"}`).join(", ") +
    `</p><p class="soft small">${begun}, took ${time(R.took_ms)} · ${esc(R.tool)} · <code>${esc(R.command)}</code></p></div>` +
    `<div class="verdict ${R.verdict}">${SIGN[R.verdict]} ${titles[R.verdict]}</div></div>`;
}

let chosen = R.focus;
function tabs() {
  return `<div class="tabs" role="tablist">` + R.drills.map((d, i) =>
    `<button role="tab" data-drill="${i}" aria-selected="${i === chosen}"><span class="dot ${d.verdict}" title="${WORD[d.verdict]}"></span>${esc(d.name)}` +
    `<span class="small soft">${d.runs.length > 1 ? " × " + d.runs.length : d.verdict === "skipped" ? " skipped" : ""}</span></button>`).join("") + `</div>`;
}

function draw() {
  const d = R.drills[chosen];
  $("page").innerHTML = headline() + (R.drills.length > 1 ? tabs() : "") + (d ? drill(d) : "") + checklist();
  window.onresize = null;
  for (const b of document.querySelectorAll("[data-drill]")) {
    b.onclick = () => { chosen = Number(b.dataset.drill); draw(); };
  }
  if (d?.timeline.acks.length) chart(d);
}

function drill(d) {
  // The tiles have the counts of these guarantees, so their text is needed only as evidence.
  const found = (p) => (p.verdict === "held" && /^(rpo|refusals)/.test(p.id) ? "no violation" : esc(p.found));
  const promises = d.promises.length ? `<h3>Guarantees</h3>` + d.promises.map((p) => check(p.verdict, p.text, found(p))).join("") : "";
  return `<div class="card"><p><b>${esc(d.name)}</b> ${chip(d.verdict)}</p><p>${prose(d.what)}</p>` +
    (d.reason ? `<p class="${d.verdict}">${esc(d.reason)}</p>` : "") +
    (d.warning ? `<p class="slow small">${esc(d.warning)}. The probe's timeout was ${time(d.probe_timeout_ms)}. ` +
      `The times include these delays. Checks for lost, duplicated and refused messages are not affected.</p>` : "") +
    tiles(d) + (d.timeline.acks.length ? timelineHtml(d) : "") + promises + figuresHtml(d) + runsHtml(d) + answersHtml(d) + `</div>`;
}
