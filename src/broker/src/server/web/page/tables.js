// Renders the lists of topics and of consumer groups, and the view of one topic or group.

import { consumerLag, direction } from "./charts.js";
import { t } from "./language.js";
import { ago, commandLine, copyable, facts, filterField, h, link, meter, note, number, pager, span, step, table } from "./parts.js";

function list({ title, total, orders, heads, row, optional, empty }, answer, params) {
  const sort = (text, value) => step(text, params, (params.sort ?? "") !== value, { sort: value, page: null });
  return h("section",
    h("div.head", h("h2", title, " ", h("small.steps", Object.entries(orders).map(([value, text]) => [sort(text, value), " · "]), sort(t("by name"), "name"))),
      filterField()),
    answer.count ? [table(heads, answer.rows.map(row), optional), pager(answer, total, params)] : params.q ? note(t("No name matches the filter.")) : empty);
}

export const topics = (answer, params, _, nodes) => list({
  title: t("Topics"), total: t("{0} topic(s)", number(answer.count)),
  orders: { "": t("largest first") }, heads: [t("Topic"), t("Queues"), t("Messages"), t("Newest")], optional: [1],
  row: ({ name, queues, messages, age_ms }) => [link({ topic: name }, name), queues, number(messages), ago(age_ms)],
  empty: copyable(commandLine(nodes, "topic create", ["NAME"]), t("No topic yet. This command creates a topic.")),
}, answer, params);

const lagCell = (lag, largest) => (lag > 0 ? [h("b", number(lag)), meter(lag / largest, "warn")] : lag === 0 ? "0" : t("unknown"));
const queuePager = (page, params) => pager(page, t("{0} queue(s)", number(page.count)), params);
const largestLag = rows => Math.max(...rows.map(row => row.lag));
const ageCell = (lag, age_ms) => (lag > 0 && age_ms != null ? span(age_ms) : "–");

export function groups(answer, params, node, _, now) {
  const row = ({ name, lag, trend, topic, topics, age_ms, consumers, dead_letters, has_deleted_unread }) => {
    const reads = !topic ? t("has not consumed yet")
      : topics > 1 ? t("consumes {0} and {1} more", topic, number(topics - 1))
      : t("consumes {0}", topic);
    const connected = consumers
      ? t("{0} consumer(s) at {1}", number(consumers), node)
      : t("no consumer at {0}", node);
    return [
      [link({ group: name }, name), h("small", `${reads} · ${connected}`,
        has_deleted_unread && [" · ", h("span.bad.toned", t("overtaken by retention"))],
        dead_letters > 0 && [" · ", h("span.bad.toned", t("{0} dead letter(s)", number(dead_letters)))])],
      topic ? [lagCell(lag, largestLag(answer.rows)), lag > 0 && h("small", direction(trend, lag, now))] : "–",
      ageCell(lag, age_ms),
    ];
  };
  return list({
    title: t("Consumer groups"), total: t("{0} consumer group(s)", number(answer.count)),
    orders: { "": t("largest lag first"), dead: t("by dead letters"), deleted: t("by deleted messages") },
    heads: [t("Group"), t("Lag, messages"), t("Lag, time")], optional: [2], row,
    empty: note(t("No consumer group yet. A group appears when its first consumer connects.")),
  }, answer, params);
}

const attributeList = attributes =>
  attributes.map(([text, hasEffect]) => (hasEffect ? text : t("{0} (no effect)", text))).join(", ");

export function topic({ read_queues, write_queues, perm, attributes, is_priority, messages, queues, groups, group_count }, params) {
  const name = params.topic;
  const row = ({ queue, min, end, messages, age_ms }) => [link({ topic: name, queue }, t("Queue {0}", queue)), min, end, number(messages), ago(age_ms)];
  return [
    h("section", h("div.head", h("h3", t("Topic {0}", name)), h("span.action", link({ topic: name, queue: "all" }, t("Browse messages")))), facts({
      [t("messages")]: number(messages),
      [t("queues")]: t("{0} for reading, {1} for writing", number(read_queues), number(write_queues)),
      [t("priorities")]: is_priority && t("one for each queue; consumers receive the highest queue first"),
      [t("permission")]: [t("none"), t("write only"), t("read only"), t("read and write")][(perm >> 1) & 3],
      [t("attributes")]: attributeList(attributes),
    })),
    h("section", h("h2", t("Queues"), " ", h("small", t("open a queue to browse its messages"))),
      table([t("Queue"), t("First offset"), t("Next offset"), t("Messages"), t("Newest")], queues.rows.map(row), [1, 4]), queuePager(queues, params)),
    h("section", h("h2", t("Consumer groups"), " ", h("small", t("largest lag first"))),
      groups.length ? table([t("Group"), t("Lag, messages")], groups.map(([group, lag]) => [link({ group }, group), lagCell(lag, groups[0][1])]))
        : note(t("No consumer group that you may see consumes this topic.")),
      group_count > groups.length && note(t("The first {0} of {1} are shown.", groups.length, number(group_count)))),
  ];
}

function members({ count: size, rows }) {
  const row = ({ clientId, clientAddr, language }) => [[clientId, h("small.narrow", clientAddr)], clientAddr, language];
  return h("section", h("h2", t("Members"), " ", h("small", t("on the nodes that respond"))),
    size ? table([t("Client id"), t("Address"), t("Language")], rows.map(row), [1]) : note(t("No consumer is connected.")),
    size > rows.length && note(t("The first {0} of {1} are shown.", rows.length, number(size))));
}

function failures({ retries, retries_max, dead_letters: { topic, messages } }, group, nodes) {
  const actions = { list: t("List them"), resend: t("Resend them to this consumer group only"), purge: t("Discard them") };
  const commands = Object.entries(actions).map(([action, purpose]) => copyable(commandLine(nodes, `dead-letter ${action}`, [group]), purpose));
  const row = ({ topic, messages, lag }) => [link({ topic }, topic), number(messages), lag == null ? t("unknown") : number(lag)];
  return h("div.pair",
    h("section.retries", h("h2", t("Retries"), " ", h("small", t("at most {0}, unless the consumer sets a limit", retries_max))),
      retries.length > 0 && table([t("Topic"), t("Stored"), t("Not consumed")], retries.map(row)),
      note((retries.length ? "" : t("None stored. ")) + t("A retry appears here when its delay has passed."))),
    h("section.dead", h("h2", t("Dead letters")),
      messages == null ? note(t("Unknown: you have no permission for {0}.", topic))
        : messages ? [h("p", t("{0} in {1}", h("b.bad.toned", t("{0} dead letter(s)", number(messages))),
          link({ topic, queue: "all" }, topic))), commands] : note(t("None waiting."))));
}

function losses(rows) {
  const amount = ({ messages, is_incomplete }) => (!is_incomplete ? number(messages)
    : messages ? t("unknown, at least {0}", number(messages)) : t("unknown"));
  const row = loss => [link({ topic: loss.topic }, loss.topic), h("b.bad.toned", amount(loss)), ago(loss.age_ms)];
  return h("section.losses", h("h2", t("Deleted unread"), " ", h("small", t("by retention; not part of the lag"))),
    table([t("Topic"), t("Messages"), t("Latest")], rows.map(row)));
}

export function group(answer, params, _, nodes, now) {
  const { queues, members: { model, subscriptions } } = answer;
  const isBroadcast = model === "BROADCASTING";
  const row = ({ topic, queue, committed, next, end, lag, in_flight, age_ms }) => [
    link({ topic, queue, offset: lag > 0 ? next : null }, t("{0}, queue\u00a0{1}", topic, queue)),
    committed ?? t("none"), end, number(in_flight), lagCell(lag, largestLag(queues.rows)), ageCell(lag, age_ms),
  ];
  return [
    h("section", h("h3", t("Consumer group {0}", params.group)), facts({
      [t("lag")]: isBroadcast ? t("unknown: broadcasting consumers store their own offsets") : queues.count > 0 && t("{0} message(s)", number(answer.lag)),
      [t("consumption")]: !answer.consume_enable && h("b.bad.toned", t("disabled")),
      [t("message model")]: { BROADCASTING: t("broadcasting"), CLUSTERING: t("clustering") }[model] ?? model,
      [t("attributes")]: attributeList(answer.attributes),
      [t("subscriptions")]: Object.entries(subscriptions).map(([topic, filter]) => `${topic} (${filter})`).join(", "),
    }), !answer.consume_enable && copyable(commandLine(nodes, "group update", [params.group, "consumeEnable=true"]), t("Enable the consumption"))),
    now && !isBroadcast && queues.count > 0 && consumerLag(now, [{ ...answer, name: params.group }], t("unconsumed messages")),
    answer.deleted_unread.length > 0 && losses(answer.deleted_unread),
    members(answer.members),
    failures(answer, params.group, nodes),
    h("section.queues", h("h2", t("Lag per queue"), " ", h("small", t("largest first; a queue opens at its oldest unconsumed message"))),
      queues.count ? [table([t("Queue"), t("Committed offset"), t("Next offset"), t("In flight"), t("Lag, messages"), t("Lag, time")], queues.rows.map(row), [1, 2, 3]), queuePager(queues, params)]
        : note(t("The group has no offsets on this broker."))),
  ];
}
