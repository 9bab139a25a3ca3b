// Polls the node and renders the page.

import { byId, bytes, count, date, facts, h, meter, note, number, prose, show, span, table, time } from "./parts.js";
import * as pictures from "./pictures.js";

const STATES = { healthy: "✓ Healthy", degraded: "▲ Degraded", unavailable: "✕ Unavailable" };
const REASONS = {
  in_sync_replicas_not_enough: "Refused: too few replicas in sync",
  disk_full: "Refused: disk full",
  busy: "Refused: overloaded",
  invalid: "Refused: invalid or not permitted",
  unknown: "Outcome unknown",
  slave_not_available: "SLAVE_NOT_AVAILABLE",
  flush_slave_timeout: "FLUSH_SLAVE_TIMEOUT",
};
const RECENT_MS = 60e3;

// The latest responses about the group and about the drill.
let last, lastDrill;
const ownLabel = () => (last ? pictures.ownLabel(last.group) : "this node");

// Returns a function that fetches and renders. Only the latest request's response is used.
function fetcher(path, question, draw, failed) {
  let turns = 0;
  return async () => {
    const [turn, asked] = [++turns, question()];
    try {
      const reply = await fetch(`page/${path}?${new URLSearchParams({ q: asked })}`, { signal: AbortSignal.timeout(path === "now" ? 4000 : 20000) });
      if (!reply.ok) throw new Error((await reply.text()).trim(), { cause: "response" });
      const answer = await reply.json();
      if (turn === turns) draw(answer, asked);
    } catch (error) {
      if (turn === turns) failed(error);
    }
  };
}

async function every(ms, ask) {
  for (;;) {
    await ask();
    await new Promise(done => setTimeout(done, document.hidden ? 10 * ms : ms));
  }
}

const banner = (tone, word, first, ...more) => h(`div.banner.${tone}`, h("strong", word), h("div", h("p", first), h("p", more)));

function drawNow(now) {
  last = now;
  const { group, health, cluster, mode, members } = now.group;
  document.body.classList.remove("stale");
  document.title = `${STATES[health.state]} · ${group}`;
  show("title", h("h1", `Broker ${group}`), note(`cluster ${cluster} · mode ${mode} · ${time(now.now_ms)}, reported by ${ownLabel()}`));
  show("health", banner(health.state, STATES[health.state], health.summary.replace(/^[wt]/, letter => letter.toUpperCase()), prose(health.advice)));
  show("nodes", pictures.nodes(now.group));
  show("refusals", refusals(members, health));
  show("rates", pictures.rates(now.rates));
  show("changes", changes(now));
  const { report } = members.find(member => member.name === (now.group.leader ?? now.group.seen_from));
  show("outages", outages(report.outages));
  show("audit", report.setting_changes.length ? h("ol.records", report.setting_changes.toReversed().map(line => h("li", line))) : note("No durability setting has changed."));
}

function outages(known) {
  if (!known) return note("Unknown: this node has not seen the group accept writes.");
  const { total_ms, last_ms, current_ms } = known;
  const length = ms => (ms < 120e3 ? `${(ms / 1000).toFixed(1)} s` : span(ms));
  return h("p", h("b", length(total_ms + current_ms)), " in total, ",
    current_ms > 0 ? h("b.bad.toned", `${length(current_ms)} in the current outage`) : `${length(last_ms)} in the latest outage`);
}

function changes({ now_ms, changes, group }) {
  const starts = group.members.filter(member => member.report).map(({ label, report }) => [report.started_ms, "plain", `${label} started`]);
  const all = [...changes.map(({ at_ms, health }) => [at_ms, health.state, health.summary]), ...starts].sort(([a], [b]) => b - a);
  const when = ms => (now_ms - ms > 86400e3 ? `${span(now_ms - ms)} ago` : time(ms));
  return h("ol", all.map(([ms, tone, text]) => h("li", h("small", when(ms)), h(`i.dot.${tone}`), text)));
}

// Returns a link to another node's page, or null if this browser cannot reach that page.
function pageOf({ name, label, address, report }) {
  if (!report?.web || !address || name === last.group.seen_from) return null;
  const [page, { hostname }] = [new URL(`http://${report.web}/`), new URL(`http://${address}/`)];
  if (["0.0.0.0", "[::]"].includes(page.hostname)) page.hostname = hostname;
  return page.hostname.startsWith("127.") && !hostname.startsWith("127.") ? null : h("a", { href: page }, label);
}

function drawUnreachable(error) {
  document.body.classList.add("stale");
  document.title = `Unreachable · ${last?.group.group ?? "quorumlog"}`;
  const what = error.cause ? error.message : `${ownLabel()}, which serves this page, is unreachable`;
  const more = last && [`The data shown is from ${time(last.now_ms)}. The other nodes may be healthy: open the page of another node.`, last.group.members.map(pageOf)];
  show("health", banner("warn", "? Unreachable", what, more));
}

function refusals(members, health) {
  const all = members.flatMap(member => member.report?.refused ?? []).filter(refused => refused.count > 0).sort((a, b) => a.age_ms - b.age_ms);
  if (!all.length) return note(health.state === "unavailable" ? "None so far on the reachable nodes." : "None since the nodes started.");
  return [...new Set(all.map(refused => refused.reason))].map(reason => {
    const same = all.filter(refused => refused.reason === reason);
    const { age_ms, why, may_be_stored } = same[0];
    return h(`div.refusal.${age_ms < RECENT_MS ? "bad" : "plain"}`,
      h("div.head", h("b.toned", REASONS[reason] ?? reason), h("b", number(same.reduce((sum, refused) => sum + refused.count, 0)))),
      h("p.note", `${age_ms < 2000 ? "Just now" : `Last seen ${span(age_ms)} ago`}: ${why}`),
      may_be_stored && note("These messages may be delivered or lost. Check with `quorumlog query` before resending."));
  });
}

function groupRow({ name, lag, topic, topics, age_ms, consumers, dead_letters }, _, [first]) {
  const reads = topic ? `consumes ${topic}${topics > 1 ? ` and ${number(topics - 1)} more` : ""}` : "has not consumed yet";
  return [
    [name, h("small", `${reads} · ${consumers ? count(consumers, "consumer") : "no consumer"} at ${ownLabel()}`,
      dead_letters > 0 && [" · ", h("span.bad.toned", count(dead_letters, "dead letter"))])],
    lag > 0 ? [h("b", number(lag)), meter(lag / first.lag, "warn")] : topic ? "0" : "–",
    lag > 0 && age_ms != null ? span(age_ms) : "–",
  ];
}

function drawWorst([first], asked) {
  const among = asked && ` (matching “${asked}”)`;
  show("worst", first?.lag > 0 ? h("p", h("b", first.name), `${among} is ${count(first.lag, "message")} behind`) : h("p.note", `No group${among} is behind.`));
}

const topicRow = ({ name, queues, messages, age_ms }) => [name, queues, number(messages), age_ms == null ? "–" : `${span(age_ms)} ago`];

function list(id, thing, heads, row, empty, drawMore) {
  const filter = byId(`${id}-filter`);
  const draw = (answer, asked) => {
    drawMore?.(answer.rows, asked);
    const shown = answer.rows.length;
    show(id, shown ? table(heads, answer.rows.map(row)) : note(asked ? `No ${thing} matches the filter.` : empty));
    show(`${id}-count`, shown > 0 && count(answer.count, thing), answer.count > shown && `; the first ${shown} are shown. Use the filter to find others.`);
  };
  const ask = fetcher(id, () => filter.value.trim(), draw, error => show(`${id}-count`, `Not up to date: ${error.message}`));
  filter.addEventListener("input", ask);
  every(3000, ask);
}

function message(found) {
  const groups = passed => found.groups.filter(group => group.passed === passed).map(group => group.name).join(", ");
  return h("div.message",
    h("h3", `Topic ${found.topic}`, found.held ? `: ${found.held}` : `, queue ${found.queue}, offset ${found.offset}`),
    facts({
      stored: `${date(found.stored_ms)}, from ${found.sender}`,
      "seen on nodes": last?.group.members.filter(({ report }) => report?.applied_position > found.position).map(({ label }) => label).join(", "),
      "consumed or skipped by": groups(true),
      "not yet consumed by": groups(false),
      keys: found.keys,
      tag: found.tag,
      "unique id (msgId)": found.unique_id,
      "offset id (offsetMsgId)": found.id,
      [`body, ${bytes(found.body_bytes)}`]: found.body == null ? "compressed by the producer" : h("pre", found.body, found.is_cut && " …"),
    }));
}

const showFound = (title, ...content) => show("found", byId("key").value.trim() !== "" && h("section", h("h2", title), content));

function drawFound({ rows, rows_max }, asked) {
  const none = `Enter a complete key, msgId or offsetMsgId. This search covers only the messages that ${ownLabel()} has applied; \`quorumlog query\` gives a definitive answer.`;
  if (!rows.length) return showFound(`No message for “${asked}”`, note(none));
  showFound(`${rows.length === rows_max ? "The newest " : ""}${count(rows.length, "message")} for “${asked}”`, rows.map(message));
}

function search() {
  const key = byId("key");
  const ask = fetcher("messages", () => key.value.trim(), drawFound, error => showFound("The search failed", note(error.message)));
  const find = () => {
    const asked = key.value.trim();
    history.replaceState(null, "", asked ? `?${new URLSearchParams({ key: asked })}` : location.pathname);
    showFound("Searching …");
    if (asked) askNow().then(ask);
  };
  byId("find").addEventListener("submit", event => {
    event.preventDefault();
    find();
  });
  key.addEventListener("input", () => key.value || find());
  document.addEventListener("keydown", event => {
    if (event.key !== "/" || event.target.matches("input")) return;
    event.preventDefault();
    key.focus();
    key.select();
  });
  key.value = new URLSearchParams(location.search).get("key") ?? "";
  find();
}

function drawDrill(answer) {
  const isNew = answer.report && answer !== lastDrill;
  if (answer.report || !answer.stamp) lastDrill = answer;
  const { report, dir, problem } = lastDrill;
  const drills = report?.drills ?? [];
  show("drills", drills.map(drill => h("option", `${drill.name}: ${drill.verdict}`)));
  if (isNew && report) byId("drills").selectedIndex = report.focus ?? 0;
  byId("drills").hidden = drills.length < 2;
  const none = problem ? `The report in ${dir} cannot be read: ${problem}`
    : `None yet. \`quorumlog drill leader-kill --out ${dir}\` kills the leader of a temporary group; its timeline appears here.`;
  show("drill", drills.length ? pictures.drill(report, drills[byId("drills").selectedIndex]) : note(none));
}

const askNow = fetcher("now", () => "", drawNow, drawUnreachable);
every(1000, askNow);
every(5000, fetcher("drill", () => lastDrill?.stamp ?? "", drawDrill, error => show("drill", note(`The report cannot be shown: ${error.message}`))));
byId("drills").addEventListener("change", () => drawDrill(lastDrill));
list("groups", "group", ["Group", "Lag, messages", "Lag, time"], groupRow, "No consumer group yet. A group appears when its first consumer connects.", drawWorst);
list("topics", "topic", ["Topic", "Queues", "Messages", "Newest"], topicRow, "No topic yet. `quorumlog topic create NAME` creates one.");
search();
