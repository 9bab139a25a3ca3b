// Renders the broker groups of the cluster, and the state of this node's group.

import * as charts from "./charts.js";
import { reported, summaryText, t } from "./language.js";
import { byId, capitalized, commandLine, copyable, h, link, note, number, quoted, show, span, time } from "./parts.js";
import * as pictures from "./pictures.js";

export const STATES = { healthy: t("✓ Healthy"), degraded: t("▲ Degraded"), unavailable: t("✕ Unavailable"), unknown: t("? Unknown") };
const STATE_NAMES = {
  healthy: t("healthy"), degraded: t("degraded"), unavailable: t("unavailable"),
};
export const stateName = state => STATE_NAMES[state] ?? t("unknown");
const REASONS = {
  in_sync_replicas_not_enough: t("Refused: too few replicas in sync"),
  disk_full: t("Refused: disk full"),
  busy: t("Refused: overloaded"),
  invalid: t("Refused: invalid or not permitted"),
  unknown: t("Outcome unknown"),
  slave_not_available: "SLAVE_NOT_AVAILABLE",
  flush_slave_timeout: "FLUSH_SLAVE_TIMEOUT",
};
const RECENT_MS = 60e3;
const [ROWS_UNFOLDED, GROUPS_CHARTED] = [6, 3];

// The latest response about the drill.
let lastDrill;

function urlAt(host) {
  try {
    return host && new URL(`${location.protocol}//${host}/`);
  } catch {
    return null;
  }
}

// Returns a link to the current view on another node, or null if this browser cannot reach it.
export function pageOf(address, web, text) {
  const [page, node] = [web, address].map(urlAt);
  if (!page || !node) return null;
  if (["0.0.0.0", "[::]"].includes(page.hostname)) page.hostname = node.hostname;
  page.search = location.search;
  const isLocal = ({ hostname }) => /^(127\.|\[::1\]$|localhost$)/.test(hostname);
  return isLocal(page) && !isLocal(node) ? null : h("a", { href: page }, text);
}

// Returns a link to the current view in another broker group, or its name if no page is reachable.
export const pageOfGroup = ({ group, members }) => members.filter(member => !member.is_witness).map(({ address, web }) => pageOf(address, web, group)).find(Boolean) ?? group;

// Converts this node's group report to the form in which the node describes the other groups.
const summaryOf = ({ group, health, mode, leader, members }) => ({
  group, mode, state: health.state, isOwn: true,
  master_slave: members.some(member => member.report?.master_slave),
  members: members.map(member => ({ ...member, leads: member.name === leader, role: member.report && pictures.roleOf(member.report) })),
});

function groupCard(summary) {
  const { group, mode, problem, master_slave, members, isOwn } = summary;
  const state = summary.state ?? "unknown";
  const member = ({ name, broker_id, address, leads, role, is_witness }) => {
    const [leader, other] = master_slave ? [t("master"), t("slave")]
      : [t("leader"), pictures.roleName(is_witness ? "witness" : role)];
    return h("li", h(`i.dot.${leads ? "leader" : role ? "follower" : "bad"}`),
      h("span", master_slave ? `brokerId ${broker_id ?? "–"}` : name, " ", leads ? leader : role === "leader" ? t("former {0}", leader) : role ? other : t("unreachable")),
      h("small", address));
  };
  return h(`div.card.${state}`,
    h("div.head", h("h3", isOwn ? group : pageOfGroup(summary)), h("span.chip", STATES[state])),
    note(reported(problem) ?? t("mode {0}", reported(mode)) + (isOwn ? t(" · shown below") : "")),
    h("ol", members.map(member)));
}

// Renders all groups. `listing` is the response about the other groups, or has the field `error`.
export function drawCluster(own, listing) {
  const { groups = [], silent_name_servers: silent = [], name_server_count, error } = listing;
  const all = [summaryOf(own), ...groups].sort((a, b) => a.group.localeCompare(b.group, "en", { numeric: true }));
  const states = Object.keys(STATES).map(state => [all.filter(one => (one.state ?? "unknown") === state).length, stateName(state)]);
  const doubt = error ? t("The other broker groups are unknown: {0}", error)
    : silent.length > 0 && t("The list may be incomplete: {1} of {0} name server(s) did not respond ({2}).",
      name_server_count, silent.length, silent.join(", "));
  show("cluster", (groups.length > 0 || doubt) && h("section",
    h("h2", t("Broker groups of {0}", own.cluster), " ", h("small", states.filter(([size]) => size).map(pair => pair.join(" ")).join(", "))),
    h("div.cards", all.map(groupCard)),
    doubt && h("p.warn.toned.doubt", doubt)));
}

export function drawOverview(now) {
  const { members, health, leader, seen_from } = now.group;
  show("refusals", refusals(members, health));
  show("rates", charts.rates(now));
  show("latency", charts.latency(now));
  show("lag", charts.lag(now));
  show("changes", changes(now));
  const { report } = members.find(member => member.name === (leader ?? seen_from));
  const warnings = members.flatMap(member => (member.report?.warnings ?? []).map(text => h("p.warn.toned", `${reported(member.label)}: ${reported(text)}`)));
  const notes = now.group.notes.map(reason => note(capitalized(reported(reason))));
  show("nodes", pictures.nodes(now.group), report.placement && note(report.placement), notes, warnings);
  show("dead", deadLetters(report, members));
  show("outages", outages(report.outages));
  show("audit", report.setting_changes.length ? folded("ol.records", report.setting_changes.toReversed().map(line => h("li", line))) : note(t("No durability setting has changed.")));
}

// Renders the first rows of a list, and the others on request.
function folded(list, rows) {
  const older = rows.slice(ROWS_UNFOLDED);
  return [h(list, rows.slice(0, ROWS_UNFOLDED)), older.length > 0 && h("details.more", h("summary", t("{0} older", older.length)), h(list, older))];
}

function deadLetters({ dead_letters, dead_letter_groups }, members) {
  if (!dead_letters) return note(t("None waiting."));
  return [
    h("p", t("{0} in {1}", h("b.bad.toned", t("{0} dead letter(s)", number(dead_letters))),
      link({ view: "groups", sort: "dead" }, t("{0} consumer group(s)", number(dead_letter_groups))))),
    copyable(commandLine(members, "dead-letter list")),
  ];
}

function outages(known) {
  if (!known) return note(t("Unknown: this node has not seen the group accept writes."));
  const { total_ms, last_ms, current_ms } = known;
  if (total_ms + current_ms === 0) return note(t("No outage so far."));
  const length = ms => (ms < 120e3 ? t("{0} s", (ms / 1000).toFixed(1)) : span(ms));
  return h("p", t("{0} in total, ", h("b", length(total_ms + current_ms))),
    current_ms > 0 ? h("b.bad.toned", t("{0} in the current outage", length(current_ms)))
      : t("{0} in the latest outage", length(last_ms)));
}

function changes({ now_ms, changes, group }) {
  const starts = group.members.filter(member => member.report).map(({ label, report }) => [report.started_ms, "plain", t("{0} started", reported(label))]);
  const all = [...changes.map(({ at_ms, health }) => [at_ms, health.state, summaryText(health)]), ...starts].sort(([a], [b]) => b - a);
  const when = ms => (now_ms - ms > 86400e3 ? t("{0} ago", span(now_ms - ms)) : time(ms));
  return folded("ol", all.map(([ms, tone, text]) => h("li", h("small", when(ms)), h(`i.dot.${tone}`), text)));
}

function refusals(members, health) {
  const all = members.flatMap(member => member.report?.refused ?? []).filter(refused => refused.count > 0).sort((a, b) => a.age_ms - b.age_ms);
  if (!all.length) return note(health.state === "unavailable" ? t("None so far on the reachable nodes.") : t("None since the nodes started."));
  return [...new Set(all.map(refused => refused.reason))].map(reason => {
    const same = all.filter(refused => refused.reason === reason);
    const { age_ms, why, may_be_stored } = same[0];
    return h(`div.refusal.${age_ms < RECENT_MS ? "bad" : "plain"}`,
      h("div.head", h("b.toned", REASONS[reason] ?? reason), h("b", number(same.reduce((sum, refused) => sum + refused.count, 0)))),
      h("p.note", age_ms < 2000 ? t("Just now: ") : t("Last seen {0} ago: ", span(age_ms)), why),
      may_be_stored && note(t("These messages may be delivered or lost. Check with `quorumlog query` before resending.")));
  });
}

// Renders the consumer groups with the largest lag. `listing` has their rows, or the field `error`.
export function drawWorst(now, { rows, error }) {
  const behind = rows?.filter(({ lag, trend }) => lag > 0 || trend.some(point => point.lag > 0)).slice(0, GROUPS_CHARTED);
  show("worst", behind ? charts.consumerLag(now, behind, t("unconsumed messages, largest first"))
    : h("section.graph", h("h2", t("Consumer lag")), note(error ? t("Unknown: {0}", error) : t("Loading …"))));
}

export const drillStamp = () => lastDrill?.stamp ?? "";

// Renders the drill whose position in the report is `chosen`, or else the most notable drill.
export function drawDrill(answer, chosen) {
  if (answer.report || !answer.stamp) lastDrill = answer;
  const { report, dir, problem } = lastDrill;
  const drills = report?.drills ?? [];
  show("drills", drills.map(drill => h("option", `${drill.name}: ${pictures.VERDICTS[drill.verdict]}`)));
  byId("drills").selectedIndex = drills[chosen] ? chosen : report?.focus ?? 0;
  byId("drills").hidden = drills.length < 2;
  const none = problem ? note(t("The report in {0} cannot be read: {1}", dir, problem))
    : copyable(`quorumlog drill leader-kill --out ${quoted(dir)}`, t("This node has no report. To see a drill from another machine, copy its report.json to {0}. This command drills a temporary group:", dir));
  show("drill", drills.length ? pictures.drill(report, drills[byId("drills").selectedIndex]) : none);
}
