// Renders the charts of the last five minutes.

import { reported, t } from "./language.js";
import { bytes, h, link, note, number, span, time } from "./parts.js";
import { axis, block, canvas } from "./pictures.js";

const TONES = ["leader", "candidate", "ok", "warn", "plain"];
// A line is interrupted where samples are missing. Samples of the group are 2 s apart, and samples
// of the consumer lag are 5 to 30 s apart.
const [GAP_MS, TREND_GAP_MS] = [10e3, 40e3];
const LEADER_CHANGES_NAMED = 3;

// Returns a round number that is at least `peak`, and whose half is round too.
function decimalTop(peak) {
  const power = 10 ** Math.floor(Math.log10(peak));
  return [1, 2, 4, 6, 8, 10].map(factor => factor * power).find(top => top >= peak);
}

const UNITS = {
  rate: { text: value => `${number(value)} /s`, top: peak => decimalTop(Math.max(2, peak)) },
  ms: { text: value => (value < 1000 ? `${number(value)} ms` : `${number(value / 1000)} s`), top: peak => decimalTop(Math.max(1, peak)) },
  messages: { text: number, top: peak => decimalTop(Math.max(2, peak)) },
  bytes: { text: bytes, top: peak => 2 ** Math.ceil(Math.log2(Math.max(1024, peak))) },
};

// Renders a line chart. Each series has a name, a tone, and a function that returns its value in a
// sample. An absent value is drawn as a gap and described by the series' text `missing`, never as 0.
// All charts share the time axis and the leader changes of `now`.
function chart({ title, detail, unit, series, empty, gap = GAP_MS }, now, all = now.samples) {
  const end = now.now_ms;
  const length = 60e3 * Math.min(5, Math.max(1, Math.ceil((end - (now.samples[0]?.at_ms ?? end)) / 60e3)));
  const x = ms => 1 - (end - ms) / length;
  const isVisible = ({ at_ms }) => x(at_ms) >= 0 && x(at_ms) <= 1;
  const samples = all.filter(isVisible);
  const changes = now.samples.filter(sample => sample.new_leader && isVisible(sample));
  const masterSlave = now.group.members.some(member => member.report?.master_slave);
  const newLeader = masterSlave ? t("new master: ") : t("new leader: ");
  const change = ({ at_ms, new_leader }) => (masterSlave ? time(at_ms) : t("{0} at {1}", new_leader, time(at_ms)));
  const mark = sample => h("path.mark", { d: `M${x(sample.at_ms).toFixed(4)},0V1` }, h("title", newLeader, change(sample)));
  const peak = Math.max(0, ...series.flatMap(({ of }) => samples.map(sample => of(sample) ?? 0)));
  const top = unit.top(peak);
  const text = (one, sample) => (sample && one.of(sample) != null ? unit.text(one.of(sample)) : one.missing);
  const line = ({ of, tone }) => h(`path.line.${tone}`, { d: samples.map((sample, at) => {
    const before = samples[at - 1];
    const continues = before && of(before) != null && sample.at_ms - before.at_ms < gap;
    return of(sample) == null ? "" : `${continues ? "L" : "M"}${x(sample.at_ms).toFixed(4)},${(1 - of(sample) / top).toFixed(3)}h0`;
  }).join("") });
  const spot = sample => block("spot", x(sample.at_ms - 1000), Math.min(1, x(sample.at_ms + 1000)),
    [time(sample.at_ms), ...series.filter(({ of }) => of(sample) != null).map(one => `${one.name}: ${text(one, sample)}`)].join("\n"));
  const latest = one => h("b", text(one, samples.at(-1)));
  return h("section.graph",
    h("div.head", h("h2", title, detail && [" ", h("small", detail)]), !detail && latest(series[0])),
    h("div.plot",
      h("div.scale", [top, top / 2, 0].map(value => h("small", unit.text(value)))),
      canvas("chart", t("{0}: at most {1}", title, unit.text(peak)), h("path.grid", { d: "M0,0H1M0,.5H1M0,1H1M0,0V1" }), series.map(line), samples.map(spot), changes.map(mark)),
      h("span"),
      axis(...[1, 0.5, 0].map(part => time(end - part * length)))),
    h("div.legend",
      detail && (series.length ? series.map(one => h("small", h(`i.dot.${one.tone}`), " ", one.label?.() ?? [one.name, " ", latest(one)])) : note(empty)),
      changes.length > 0 && h("small", h("i.mark"), " ", newLeader, changes.length > LEADER_CHANGES_NAMED && "…, ", changes.slice(-LEADER_CHANGES_NAMED).map(change).join(", "))));
}

export const rates = now => [[t("Messages in"), "ok"], [t("Messages out"), "leader"], [t("Failed writes"), "bad"]].map(([title, tone], at) => {
  const of = sample => sample.rates[at];
  return chart({ title, unit: UNITS.rate, series: [{ name: title, missing: "–", tone: now.samples.some(of) ? tone : "plain", of }] }, now);
});

export function latency(now) {
  const series = [[t("median"), "leader"], [t("99th percentile"), "candidate"]]
    .map(([name, tone], at) => ({ name, tone, missing: t("no sends"), of: ({ latency_us }) => latency_us[at] && latency_us[at] / 1000 }));
  return chart({ title: t("Send latency"), detail: t("from request to response"), unit: UNITS.ms, series }, now);
}

export function lag(now) {
  const { samples, group } = now;
  const leader = group.members.find(member => member.name === group.leader);
  const series = [...new Set(samples.flatMap(sample => Object.keys(sample.lag_bytes)))].sort()
    .map((name, at) => ({ name: reported(name), missing: name === leader?.label ? t("leads now") : t("unknown"), tone: TONES[at % TONES.length], of: sample => sample.lag_bytes[name] }));
  const empty = group.members.length > 1 ? t("The lag is not known yet.") : t("This group has no replicas.");
  return chart({ title: t("Replica lag"), detail: t("log bytes not stored yet"), unit: UNITS.bytes, empty, series }, now);
}

// Describes how a consumer group's lag has changed in the last minute.
export function direction(trend, lag, { now_ms } = {}) {
  const first = trend.find(({ at_ms }) => now_ms - at_ms < 61e3 && now_ms - at_ms > 1e3);
  if (first?.lag == null) return null;
  const [by, within] = [lag - first.lag, span(now_ms - first.at_ms)];
  if (by === 0) return h("span.trend", t("unchanged in {0}", within));
  return h(`span.trend.toned.${by > 0 ? "warn" : "ok"}`,
    by > 0 ? t("▲ up {0} in {1}", number(by), within) : t("▼ down {0} in {1}", number(-by), within));
}

// Renders the lag of consumer groups. Their trends have the same sample times.
export function consumerLag(now, groups, detail) {
  const samples = (groups[0]?.trend ?? []).map(({ at_ms }, at) => ({ at_ms, at }));
  const series = groups.map(({ name, lag, trend }, at) => ({
    name, tone: TONES[at % TONES.length], of: sample => trend[sample.at]?.lag,
    label: () => [link({ group: name }, name), " ", h("b", number(lag)), " ", direction(trend, lag, now)],
  }));
  return chart({ title: t("Consumer lag"), detail, unit: UNITS.messages, gap: TREND_GAP_MS, empty: t("No consumer group is behind."), series }, now, samples);
}
