"use strict";
const R = JSON.parse(document.getElementById("data").textContent);
const $ = (id) => document.getElementById(id);
const esc = (s) => String(s).replace(/[&<>"]/g, (c) => ({ "&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;" }[c]));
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
const RANK = { broken: 4, slow: 3, held: 2, unjudged: 1, skipped: 0 };
const worst = (all) => all.reduce((a, b) => (RANK[b] > RANK[a] ? b : a), "skipped");
const judged = (id) => R.drills.flatMap((d) => d.promises.filter((p) => p.id === id).map((p) => ({ d, p })));
const promiseVerdict = (id) => R.overall[id]?.verdict ?? "skipped";
/* Names the drills that could not check a guarantee. They do not change its verdict. */
const unchecked = (id) => (R.overall[id]?.unchecked_in.length ? `; not checked in ${R.overall[id].unchecked_in.map(esc).join(", ")}` : "");
const sum = (f) => R.drills.reduce((a, d) => a + f(d), 0);
const figureOf = (d, id) => (d ? d.figures.find((f) => f.id === id) : undefined);
const named = (name) => R.drills.find((d) => d.name === name && d.verdict !== "skipped");

function tile(name, verdict, big, small) {
  return `<div class="tile ${verdict}"><div class="name"><span>${esc(name)}</span><span class="mark">${SIGN[verdict]} ${WORD[verdict]}</span></div>` +
    `<div class="big">${big}</div><div class="small soft">${small}</div></div>`;
}

const outageOf = (d) => figureOf(d, "rto_write_ms") || figureOf(d, "write_gap_ms");
const longest = (all) => all.filter((x) => x.f).sort((a, b) => b.f.max_ms - a.f.max_ms)[0];
/* Returns the watched broker group with the longest outage. */
const watched = () => longest(R.drills.filter((d) => d.name.startsWith("watch")).map((d) => ({ d, f: outageOf(d) })))?.d;

/* Selects the headline outage: that of leader-kill, of any other drill, or of the worst application. */
function downtime() {
  const d = [named("leader-kill"), watched(), ...R.drills].find(outageOf);
  return d ? { d, f: outageOf(d) } : longest(R.drills.flatMap((d) => d.figures.filter((f) => f.id.endsWith("_pause_ms")).map((f) => ({ d, f }))));
}

function tiles() {
  const t = (k) => sum((d) => d.totals[k]);
  const down = downtime();
  // A recovery may lose messages. Its loss is the headline only if the report has no other drill.
  const rpo = R.overall.rpo || !R.overall.rpo_survivor ? "rpo" : "rpo_survivor";
  const checked = (k) => judged(rpo).reduce((a, x) => a + x.d.totals[k], 0);
  const runs = judged(rpo).flatMap((x) => x.d.runs);
  const lost = rpo === "rpo" ? null : count(runs.reduce((a, r) => a + r.lost, 0));
  const inSync = named("majority-loss");
  const refused = inSync ? inSync.runs.reduce((a, r) => a + r.refused, 0) : t("refused");
  const right = inSync ? inSync.runs.reduce((a, r) => a + r.refused_by_contract, 0) : null;
  const refusals = worst([promiseVerdict("refusals"), promiseVerdict("in_sync")]);
  const number = (id) => {
    const all = judged(id).map((x) => x.p.wrong).filter((n) => n !== null);
    return all.length ? count(all.reduce((a, n) => a + n, 0)) : "–";
  };
  return `<div class="tiles">` + [
    tile("Lost (RPO)", promiseVerdict(rpo), lost ?? number(rpo), `of ${count(checked("acknowledged"))} acknowledged messages; ${count(checked("read_back"))} records read back${unchecked(rpo)}`),
    tile("Downtime (RTO)", promiseVerdict("rto"), down ? time(down.f.p50_ms) : "–",
      down ? `${esc(down.d.name)}: p99 ${time(down.f.p99_ms)}, longest ${time(down.f.max_ms)}, n = ${down.f.n}${unchecked("rto")}` : "not measured"),
    tile("Refusals", refusals, right === null ? count(refused) : `${count(right)} / ${count(refused)}`,
      right === null ? "writes refused and not stored" : "without a majority: code 1, in-sync replicas not enough"),
    tile("Duplicates", promiseVerdict("duplicates"), number("duplicates"), "messages stored more often than allowed"),
    tile("Order", promiseVerdict("order"), number("order"), "gaps, reorderings or reused offsets"),
    R.overall.offsets || !R.overall.delivery
      ? tile("Offsets", promiseVerdict("offsets"), number("offsets"), `stale consumer offsets after ${count(t("commits"))} commits`)
      : tile("Missed", promiseVerdict("delivery"), number("delivery"), "stored messages that a consumer did not receive"),
  ].join("") + `</div>`;
}

function checklist() {
  const kill = named("leader-kill") || watched();
  const f = outageOf(kill);
  const loss = named("majority-loss");
  const inSync = loss && loss.promises.find((p) => p.id === "in_sync");
  const refusal = figureOf(loss, "refusal_ms");
  const everywhere = (id) => {
    const all = judged(id).filter((x) => x.p.verdict === "held").map((x) => x.d.name);
    return all.length ? `checked after ${all.map(esc).join(", ")}${unchecked(id)}` : "not checked";
  };
  const procedure = (title, name) => {
    const d = named(name), rto = outageOf(d), rpo = figureOf(d, "rpo_ms");
    if (!d || !rto || !rpo) return [title, d ? d.verdict : "skipped", d ? esc(d.reason || "not measured") : "no such drill in this report"];
    const lost = d.runs.reduce((a, r) => a + r.lost, 0);
    return [title, d.verdict, `${d.runs.length} × ${esc(name)}: <b>RPO</b> ${count(lost)} of ${count(d.totals.acknowledged)} acknowledged messages lost` +
      `${lost ? `, at most ${time(rpo.max_ms)} old` : ""}; <b>RTO</b> p50 ${time(rto.p50_ms)}, longest ${time(rto.max_ms)}`];
  };
  const pauses = (title, name) => {
    const d = named(name), all = d?.figures.map((f) => `${esc(f.text.replace("Pause of the ", ""))} ${time(f.max_ms)}`) ?? [];
    return d ? [[title, d.verdict, all.length ? `longest pauses: ${all.join(", ")}` : esc(d.reason || "not measured")]] : [];
  };
  const rows = [
    ...pauses("Kill the leader of applications without a group address", "direct"),
    ...pauses("Kill the leader of applications with a group address", "group-address"),
    ...pauses("Kill one of two broker groups", "group-loss"),
    ["Kill the leader and measure the downtime", f ? kill.promises.find((p) => p.id === "rto").verdict : "skipped",
      f ? `${kill.runs.length} × ${esc(kill.name)}: p50 ${time(f.p50_ms)}, p99 ${time(f.p99_ms)}, longest ${time(f.max_ms)}` : "no such drill in this report"],
    ["Kill two of three nodes and get IN_SYNC_REPLICAS_NOT_ENOUGH", inSync ? inSync.verdict : "skipped",
      inSync ? esc(inSync.found) + (refusal ? `; first refusal after p50 ${time(refusal.p50_ms)}, p99 ${time(refusal.p99_ms)}` : "") : "no such drill in this report"],
    ["Committed consumer offsets are not lost", promiseVerdict("offsets"), everywhere("offsets")],
    ["Every acknowledged message is present", promiseVerdict("rpo"), everywhere("rpo")],
    procedure("Kill the master and promote the slave", "manual-switch"),
    procedure("Hand over from a running master", "handover"),
    procedure("Recover a group from its last survivor", "last-survivor"),
  ];
  return `<h2>Checklist</h2><div class="card"><table>` +
    rows.map(([a, v, b]) => `<tr><td>${chip(v, v === "skipped" ? "not run" : "")}</td><td><b>${esc(a)}</b></td><td class="soft">${b}</td></tr>`).join("") + `</table></div>`;
}

/* Warns about the slowest machine that any drill measured. */
function slowness() {
  const slow = R.drills.filter((d) => d.warning);
  if (!slow.length) return "";
  return `<p class="slow" style="margin-top:12px">The machine was slow during ${slow.map((d) => esc(d.name)).join(", ")}. ` +
    `The measured times include its delays. Checks for lost, duplicated and refused messages are not affected.</p>`;
}

function headline() {
  const titles = { held: "All guarantees held", broken: "A guarantee was violated", slow: "The machine was too slow", unjudged: "Inconclusive", skipped: "No drill was run" };
  const begun = new Date(R.begun_ms).toISOString().replace("T", " ").slice(0, 19) + " UTC";
  const skipped = R.drills.filter((d) => d.verdict === "skipped");
  return `<div class="top"><div><h1>Drill report</h1><p class="soft">${esc(R.target.what)}${R.target.nodes.length ? ": " : ""}` +
    R.target.nodes.map((n) => `${esc(n.name)}${n.name === n.address ? "" : " (" + esc(n.address) + ")"}`).join(", ") +
    `</p><p class="soft small">${begun}, took ${time(R.took_ms)} · ${esc(R.tool)} · <code>${esc(R.command)}</code></p></div>` +
    `<div class="verdict ${R.verdict}">${SIGN[R.verdict]} ${titles[R.verdict]}</div></div>` + slowness() + tiles() + checklist() +
    (skipped.length ? `<p class="small soft" style="margin-top:10px">Skipped: ${skipped.map((d) => `${esc(d.name)} (${esc(d.reason)})`).join("; ")}</p>` : "");
}

let chosen = R.focus;
function tabs() {
  return `<div class="tabs" role="tablist">` + R.drills.map((d, i) =>
    `<button role="tab" data-drill="${i}" aria-selected="${i === chosen}"><span class="dot ${d.verdict}" title="${WORD[d.verdict]}"></span>${esc(d.name)}` +
    `<span class="small soft">${d.runs.length > 1 ? " × " + d.runs.length : d.verdict === "skipped" ? " skipped" : ""}</span></button>`).join("") + `</div>`;
}

function draw() {
  const d = R.drills[chosen];
  $("page").innerHTML = headline() + `<h2>${R.drills.length > 1 ? "Drills" : "Drill"}</h2>` + tabs() + (d ? drill(d) : "");
  for (const b of document.querySelectorAll("[data-drill]")) {
    b.onclick = () => { chosen = Number(b.dataset.drill); draw(); };
  }
  if (d && d.runs.length + d.timeline.acks.length) chart(d);
}

function drill(d) {
  const promises = d.promises.length ? `<h3>Guarantees</h3><table>` + d.promises.map((p) =>
    `<tr><td>${chip(p.verdict)}</td><td>${esc(p.text)}</td><td class="soft">${esc(p.found)}</td></tr>`).join("") + `</table>` : "";
  return `<div class="card"><p><b>${esc(d.name)}</b> ${chip(d.verdict)}</p><p>${esc(d.what)}</p>` +
    (d.reason ? `<p class="${d.verdict}">${esc(d.reason)}</p>` : "") +
    (d.warning ? `<p class="slow">${esc(d.warning)}. The probe's timeout was ${time(d.probe_timeout_ms)}.</p>` : "") +
    (d.timeline.acks.length ? timelineHtml(d) : "") + promises + figuresHtml(d) + runsHtml(d) + answersHtml(d) + `</div>`;
}
