// Renders the node diagram and a drill's timeline.

import { reported, t } from "./language.js";
import { bytes, date, facts, h, meter, note, number, span } from "./parts.js";

// The threshold of the alert QuorumlogRemoteReplicaBehind.
const REMOTE_LAG_SECONDS = 60;
// The longest time for which a response to the leader shows that a connected replica runs.
const SLOW_RESPONSE_MS_MAX = 10_000;
// The threshold of the alert on the certificate.
const CERTIFICATE_WARNING_MS = 14 * 86400e3;

export function nodes(group) {
  const leader = group.members.find(member => member.name === group.leader);
  const others = group.members.filter(member => member !== leader);
  if (!leader || !others.length) return h("div.apart", group.members.map(member => node(member, group)));
  const branch = member => h("div.branch", edge(member, leader.report), node(member, group));
  return h("div.tree", node(leader, group), h("div.trunk"), h("div", others.map(branch)));
}

export const ownLabel = group =>
  reported(group.members.find(member => member.name === group.seen_from).label);

export const roleOf = ({ witness, is_remote, role }) => (witness ? "witness" : is_remote ? "remote" : role);

const ROLES = {
  leader: t("leader"), candidate: t("candidate"), follower: t("follower"), learner: t("learner"),
  witness: t("witness"), remote: t("remote replica"), silent: t("unreachable"),
  stopped: t("stopped"),
};
export const roleName = role => ROLES[role] ?? role;

// Describes how far and for how long the tail of a witness can still grow.
function growth({ available_bytes, seconds_left }) {
  if (available_bytes === 0) return h("b.bad.toned", t("no further"));
  return [t("by {0}", bytes(available_bytes)), seconds_left != null && [", ", h("b.warn.toned", t("for {0}", span(1000 * seconds_left)))]];
}

function expiry({ certificate_expiry_seconds, now_ms }) {
  const left = 1000 * certificate_expiry_seconds - now_ms;
  if (left < 0) return h("b.bad.toned", t("expired {0} ago", span(-left)));
  const text = t("expires in {0}", span(left));
  return left < CERTIFICATE_WARNING_MS ? h("b.warn.toned", text) : text;
}

// Returns whether `name` is a replica that responds to the leader. The health report applies
// the same rule in `is_slow`.
function isSlow(name, group) {
  const leader = group.members.find(member => member.name === group.leader)?.report;
  const replica = leader?.replicas.find(replica => replica.name === name);
  if (!replica) return false;
  if (!replica.is_remote) return group.members.every(({ report }) => !report || report.reaches.includes(name));
  const isRecent = (replica.last_answer_ms ?? Infinity) <= SLOW_RESPONSE_MS_MAX;
  return leader.reaches.includes(name) || (isRecent && leader.callers.includes(name));
}

function node({ name, broker_id, address, report, in_maintenance, is_witness }, group) {
  const isPreferred = group.members.some(member => member.report?.preferred_leaders?.includes(name));
  const masterSlave = group.members.some(member => member.report?.master_slave);
  const title = masterSlave ? `brokerId ${broker_id ?? "–"}` : name;
  const card = (tone, role, ...more) =>
    h(`div.node.${tone}`, { id: name }, h("div.head", h("h3", title), h("span.chip", role)),
      h("p.note", address ?? (is_witness ? t("witness") : t("address unknown yet")), isPreferred && t(" · preferred leader"), in_maintenance && [" · ", h("b.warn.toned", t("in maintenance"))]), more);
  if (!report && isSlow(name, group)) {
    const text = t("The node responds to the leader but has sent no status in time.");
    return card("warn", t("slow"), note(text));
  }
  if (!report) return card("bad", t("unreachable"), note(t("The node is down, or {0} cannot reach it.", ownLabel(group))));
  const leads = name === group.leader;
  const used = 1 - report.disk_free / report.disk_bytes;
  const [leader, otherRole] = masterSlave ? [t("master"), t("slave")] : [t("leader"), roleName(roleOf(report))];
  const [tone, role] =
    leads ? (report.lease_left_ms > 0 ? ["leader", leader] : ["warn", t("{0}, no majority", leader)])
    : report.role === "leader" ? ["warn", t("former {0}", leader)]
    : [group.leader ? "plain" : "warn", otherRole];
  return card(tone, role, facts({
    [masterSlave ? t("epoch") : t("term")]: `${masterSlave ? report.epoch : report.term}${group.leader ? "" : t(", without a {0}", leader)}`,
    [report.witness ? t("tail") : t("log")]: [report.damaged_segments > 0 && h("b.bad.toned", t("damaged: ")), bytes(report.witness?.bytes ?? report.end_position - report.first_position)],
    [t("can grow")]: report.witness && growth(report.witness),
    [t("uptime")]: span(report.now_ms - report.started_ms),
    [t("version")]: report.version,
    [t("certificate")]: report.certificate_expiry_seconds != null && expiry(report),
    [t("disk")]: report.lacks_inodes ? h("b.bad.toned", t("too few free inodes")) : [report.disk_full && h("b.bad.toned", t("full: ")), report.disk_bytes > 0 ? t("{0} % used, {1} free", Math.ceil(100 * used), bytes(report.disk_free)) : t("unknown")],
  }), report.disk_bytes > 0 && meter(used, report.disk_full ? "bad" : "plain"));
}

function edge(member, leader) {
  const replica = leader.replicas.find(replica => replica.name === member.name) ?? {};
  const tone = replica.in_sync && member.report && !replica.is_slow ? "ok" : replica.in_sync || member.report ? "warn" : "bad";
  const seconds = replica.lag_seconds == null ? t(", an unknown time")
    : replica.lag_seconds >= 1 ? `, ${span(1000 * replica.lag_seconds)}` : "";
  // The last confirmation of an unreachable replica says nothing about its present state.
  const lag = replica.lag_bytes == null || (!member.report && replica.lag_bytes === 0) ? t("lag unknown")
    : replica.lag_bytes === 0 ? t("no lag")
    : replica.in_sync ? t("{0} in flight", bytes(replica.lag_bytes) + seconds)
    : t("{0} behind", bytes(replica.lag_bytes) + seconds);
  if (replica.is_remote) {
    const isClose = replica.lag_seconds != null && replica.lag_seconds <= REMOTE_LAG_SECONDS;
    return h(`div.edge.${member.report && isClose ? "ok" : tone}`, h("b", t("asynchronous")), h("i"), h("small", lag));
  }
  const state = replica.is_slow ? t("slow") : replica.in_sync ? t("in sync") : t("not in sync");
  return h(`div.edge.${tone}`, h("b", state), h("i"), h("small", lag));
}

export const canvas = (kind, label, ...shapes) =>
  h(`svg.${kind}`, { viewBox: "0 0 1 1", preserveAspectRatio: "none", role: "img", "aria-label": label }, shapes);
export const block = (kind, from, to, label) => h(`rect.${kind}`, { x: from, width: Math.max(0.001, to - from), height: 1 }, h("title", label));
export const axis = (...labels) => h("div.axis", labels.map(label => h("small", label)));

// Points are [x, y], both from 0 to 1.
function curve(points, tone) {
  if (!points.length) return null;
  const line = `M${points.map(([x, y]) => `${x.toFixed(4)},${(1 - y).toFixed(3)}`).join("L")}`;
  return [h(`path.area.${tone}`, { d: `${line}V1H${points[0][0]}Z` }), h(`path.line.${tone}`, { d: line })];
}

export const VERDICTS = { held: t("guarantees held"), broken: t("a guarantee was violated"), slow: t("the machine was too slow"), unjudged: t("inconclusive"), skipped: t("skipped") };
const TIMES = { downtime_ms: t("Downtime (RTO)"), client_pause_ms: t("Client pause") };

export function drill(report, { name, what, verdict, reason, warning, figures, timeline }) {
  return [
    h("p", h(`span.chip.${verdict}`, VERDICTS[verdict]), " ", h("b", name), ": ", what),
    note(t("{0}, on {1}", date(report.begun_ms), report.target.what)),
    reason && note(reason),
    warning && note(warning),
    figures.filter(({ id }, at) => at === 0 || id === "client_pause_ms")
      .map(figure => note(t("{0}: median {1} ms, at most {2} ms",
        TIMES[figure.id] ?? figure.text, number(figure.p50_ms), number(figure.max_ms)))),
    timeline.length_ms > 0 && lanes(timeline),
  ];
}

// Downsamples to at most 200 values by averaging adjacent values.
function coarse(values) {
  const step = Math.ceil(values.length / 200);
  const parts = Array.from({ length: Math.ceil(values.length / step) }, (_, at) => values.slice(at * step, (at + 1) * step));
  return parts.map(part => part.reduce((sum, value) => sum + value) / part.length);
}

function lanes({ length_ms, acks, refusals, unknowns, faults, nodes }) {
  const [good, failed] = [acks, refusals.map((refused, at) => refused + unknowns[at])].map(coarse);
  const peak = Math.max(1, ...good, ...failed);
  const points = values => values.map((value, at) => [(at + 0.5) / values.length, value / peak]);
  const lane = (name, spans, kind, label) => [
    h("small", name),
    canvas("lane", `${name}: ${spans.map(label).join("; ")}`, spans.map(one => block(kind(one), one.from_ms / length_ms, one.to_ms / length_ms, label(one)))),
  ];
  const legend = { ok: t("acknowledged"), warn: t("failed or timed out"), bad: t("fault"), leader: t("leader"), candidate: t("candidate"), follower: t("follower"), silent: t("unreachable") };
  return [
    h("div.lanes",
      h("small", t("writes")),
      canvas("chart", t("Writes during the drill"), curve(points(good), "ok"), failed.some(Boolean) && curve(points(failed), "warn")),
      lane(t("fault"), faults, () => "bad", fault => fault.label),
      nodes.map(({ name, roles }) => lane(name, roles, ({ role }) => role, ({ role, term }) => t("{0}, term {1}", roleName(role), term))),
      h("span"),
      axis(...[0, 0.5, 1].map(part => `${number((part * length_ms) / 1000)} s`))),
    h("div.legend", Object.entries(legend).map(([tone, text]) => h("small", h(`i.dot.${tone}`), ` ${text}`))),
  ];
}
