// Renders one message with its status in each consumer group.

import { t } from "./language.js";
import { details, heading } from "./messages.js";
import { filterField, h, link, note, number, pager, table } from "./parts.js";

// The tone, the name and the explanation of each `Status` in tracking.rs.
const STATUSES = {
  Broadcasting: ["plain", t("unknown"), t("Broadcasting consumers store their own offsets.")],
  NoOffset: ["plain", t("unknown"), t("The group has no offset in this queue.")],
  Waiting: ["warn", t("not yet consumed"), t("The committed offset has not passed the message.")],
  InFlight: ["leader", t("in flight"), t("The message is delivered, but not acknowledged.")],
  FilteredOut: ["plain", t("filtered out"), t("The current subscription excludes the message.")],
  Retrying: ["warn", t("in retry"), t("A retry is waiting or in flight.")],
  DeadLetter: ["bad", t("dead letter"), t("The dead letter waits for a resend or a purge.")],
  DeadLetterRemoved: ["bad", t("failed"), t("The dead letter was resent or purged.")],
  FailuresUnknown: ["plain", t("unknown"),
    t("The offset has passed the message, but not all retries and dead letters can be checked.")],
  Passed: ["ok", t("consumed or skipped"),
    t("The offset has passed the message, and no failure is stored.")],
  PassedAfterRetry: ["ok", t("consumed or skipped"), t("The offset has passed the last retry.")],
  PassedWithUnknownFilter: ["plain", t("consumed, skipped or filtered out"),
    t("The offset has passed the message. This node does not know the subscription.")],
};

function row({ name, status }) {
  const [tone, text, explanation] = STATUSES[status];
  return [link({ group: name }, name), [h(`b.toned.${tone}`, text), h("small", explanation)]];
}

export function tracking({ message, groups }, params, node, members) {
  const none = params.q
    ? t("No name matches the filter.")
    : t("No consumer group that you may see consumes this topic.");
  return [
    h("section.message", heading(message), details(message, members)),
    h("section.tracking",
      h("div.head", h("h2", t("Consumer groups"), " ", h("small", t("as known to {0}", node))),
        filterField()),
      groups.count ? table([t("Group"), t("Status")], groups.rows.map(row)) : note(none),
      pager(groups, t("{0} consumer group(s)", number(groups.count)), params),
      note(t("A group skips a message if it starts at a later offset, or is reset past it.")),
      note(t("A group without offsets is listed only while a consumer is connected."))),
  ];
}
