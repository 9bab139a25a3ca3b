/* The report's tables: statistics, repetitions and error responses. */

/* Renders a table of [heading, class, cell] columns. A narrow screen shows each row as a block. */
function table(columns, rows, attributes = () => "") {
  const cells = (row) => columns.map(([head, kind, cell]) => `<td class="${kind}" data-head="${esc(head)}">${cell(row)}</td>`).join("");
  return `<div class="scroll"><table class="rows">` +
    `<thead><tr>${columns.map(([head, kind]) => `<th class="${kind}">${esc(head)}</th>`).join("")}</tr></thead>` +
    `<tbody>${rows.map((row, i) => `<tr ${attributes(i)}>${cells(row)}</tr>`).join("")}</tbody></table></div>`;
}

function figuresHtml(d) {
  const figures = d.figures.filter((f) => !isHeadline(d, f)), several = d.runs.length > 1;
  return !figures.length ? "" : `<h3>Other times</h3>` + table([
    ["", "", (f) => `${esc(f.text)} ${goalOf(f)}<div class="small soft">${esc(f.definition)}</div>`],
    several && ["Median", "n", (f) => time(f.p50_ms)],
    figures.some((f) => f.p99_ms < f.max_ms) && ["p99", "n", (f) => time(f.p99_ms)],
    [several ? "Worst" : "Measured", "n", (f) => time(f.max_ms)],
    several && ["All repetitions", "strip", (f) => strip(d, f)],
  ].filter(Boolean), figures);
}

/* Draws one dot per repetition on a scale from zero to the maximum, and a line at the goal. */
function strip(d, f) {
  const all = d.runs.map((r) => r[f.id]).filter((v) => v !== null && v !== undefined);
  const goal = f.goal ? f.goal.p99_ms : 0, max = Math.max(f.max_ms, goal, 0.001) * 1.04, W = 230;
  const x = (v) => 4 + (v / max) * (W - 8);
  const dots = all.map((v, i) => `<circle cx="${x(v).toFixed(1)}" cy="${6 + ((i * 7) % 12)}" r="2.4" fill="var(--lead)" fill-opacity="0.55"></circle>`).join("");
  const line = goal ? `<line x1="${x(goal)}" x2="${x(goal)}" y1="1" y2="23" stroke="var(--ok)" stroke-width="1.5" stroke-dasharray="3 2"></line>` : "";
  return `<svg width="${W}" height="24" viewBox="0 0 ${W} 24" role="img" aria-label="${all.length} values from 0 to ${time(f.max_ms)}">` +
    `<line x1="4" x2="${W - 4}" y1="12" y2="12" stroke="var(--line)"></line>${dots}${line}</svg>`;
}

function runsHtml(d) {
  if (!d.runs.length) return "";
  // The figures of a single repetition are those of the drill.
  const several = d.runs.length > 1, has = (id) => d.runs.some((r) => r[id] !== null);
  return `<h3>Repetitions</h3>` + table([
    ["", "", (r) => `${r.number}. ${esc(r.hit)}` + (r.problem ? `<div class="${r.slow ? "slow" : "broken"}">${esc(r.problem)}</div>` : "")],
    several && has("lost") && ["Lost messages (RPO)", "n", (r) => (r.lost === null ? "–" : count(r.lost))],
    ...d.figures.map((f) => several && [f.text, "n", (r) => time(r[f.id])]),
    has("failed_sends") && ["Sends that failed after all retries", "n", (r) => count(r.failed_sends)],
  ].filter(Boolean), d.runs, (i) => `data-run="${i}" tabindex="0"`);
}

function answersHtml(d) {
  const all = d.answers.reduce((a, answer) => a + answer.count, 0);
  const share = (a) => (a.count * 100 < all ? "&lt; 1" : Math.floor((100 * a.count) / all));
  return !all ? "" : `<h3>Error responses to the probe</h3>` + d.answers.slice(0, 12).map((a) =>
    `<p>${share(a)} %: code ${a.code}, <code>${esc(a.remark)}</code></p>`).join("");
}

draw();
