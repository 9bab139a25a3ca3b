// Renders the results of a search, and the message browser.

import { bytes, commandLine, copyable, count, date, facts, h, link, note, step } from "./parts.js";

const PREVIEW_CHARS = 160;

function details(found, members) {
  const groups = passed => found.groups.filter(group => group.passed === passed).map(group => group.name).join(", ");
  return facts({
    stored: `${date(found.stored_ms)}, from ${found.sender}`,
    "seen on nodes": members.filter(({ report, is_witness }) => !is_witness && report?.applied_position > found.position).map(({ label }) => label).join(", "),
    "consumed or skipped by": groups(true),
    "not yet consumed by": groups(false),
    "dead letter": found.is_waiting_letter
      ? ["waiting", copyable(commandLine(members, "dead-letter resend", [found.topic.replace("%DLQ%", "")], ["--id", found.id]))]
      : found.is_waiting_letter === false && "already resent or purged",
    retries: found.retries,
    keys: found.keys,
    tag: found.tag,
    "unique id (msgId)": found.unique_id,
    "offset id (offsetMsgId)": link({ key: found.id }, found.id),
    properties: found.properties?.length > 0 && h("pre", found.properties.map(pair => pair.join(" = ")).join("\n")),
    [`body, ${bytes(found.body_bytes)}`]: found.body == null ? "compressed by the producer" : h("pre", found.body, found.is_cut && " …"),
  });
}

export function search({ rows, rows_max }, { key }, node, members) {
  const none = `Enter a complete key, msgId or offsetMsgId. This search covers only the messages that ${node} has applied; \`quorumlog query\` gives a definitive answer.`;
  if (!rows.length) return h("section", h("h2", `No message for “${key}” on this node`), note(none));
  const message = found => {
    const { topic, queue, offset, held } = found;
    const place = held ? `: ${held}` : [", ", link({ topic, queue, offset }, `queue ${queue}, offset ${offset}`)];
    return h("div.message", h("h3", "Topic ", link({ topic }, topic), place), details(found, members));
  };
  return h("section", h("h2", `${rows.length === rows_max ? "The newest " : ""}${count(rows.length, "message")} for “${key}”`), rows.map(message));
}

function jump({ topic, queue }, name, label, attributes) {
  return h("form", Object.entries({ topic, queue }).map(([name, value]) => h("input", { type: "hidden", name, value })),
    h("input", { name, "aria-label": label, placeholder: label, required: "", ...attributes }), h("button", `Go to ${name}`));
}

// Renders a page of one queue, or of all queues of a topic.
export function queue({ rows, has_content, messages, min, end, older, newer }, params, _, members) {
  const { topic, queue } = params;
  const isAll = queue === "all";
  const to = (text, isEnabled, start) => step(text, { topic, queue }, isEnabled, start);
  const at = place => (isAll ? { from: place?.queue, offset: place?.offset } : { offset: place });
  const cells = found => [h("b", isAll && `${found.queue} / `, found.offset), h("span", date(found.stored_ms)), h("small", bytes(found.body_bytes))];
  const preview = found => h("code", found.is_waiting_letter === false && h("span.chip", "resent or purged"), found.body?.slice(0, PREVIEW_CHARS) ?? "compressed");
  const row = found => (has_content
    ? h("details.message", h("summary.entry", cells(found), preview(found)), details(found, members))
    : h("div.entry", cells(found)));
  return h("section",
    h("h3", "Topic ", link({ topic }, topic), isAll ? ", all queues" : `, queue ${queue}`),
    h("div.jumps", !isAll && jump(params, "offset", "Offset", { inputmode: "numeric", pattern: "[0-9]{1,19}" }), jump(params, "time", "Time", { type: "datetime-local", step: 1 })),
    !has_content && h("div.withheld", note("The content is hidden, because this page has no login. To browse it, enable authentication or set `webShowMessages=true`.")),
    rows.length ? [h("div.entry.heads", [isAll ? "Queue / offset" : "Offset", "Stored", "Size", has_content && "Body"].map(text => h("small", text))), rows.map(row)]
      : note(older ? "There is no message at or after this position." : `The ${isAll ? "topic" : "queue"} holds no messages.`),
    h("div.pager", h("span.total", isAll ? `${count(messages, "message")}, in the order of storing` : `First offset ${min}, next offset ${end}`),
      h("nav", { "aria-label": "Pages" }, to("Oldest", older, isAll ? { time: "1970-01-01" } : at(min)), to("Older", older, at(older)), to("Newer", newer, at(newer)), to("Newest", true))),
    isAll && copyable(commandLine(members, "read", [topic], ["--follow"]), "Follow new messages in a terminal"));
}
