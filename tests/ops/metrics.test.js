// Compares /metrics with RocketMQ's, and runs the dashboard and alert queries on Prometheus.

import assert from "node:assert/strict";
import fs from "node:fs";
import test from "node:test";
import { LOOKS, open } from "./browser.js";
import { Group, ROOT, nameServer, patiently, read, run, shop, stopAll } from "./group.js";
import { prometheus } from "./prometheus.js";

const GOLDEN = new Map([...read("tests/ops/metrics-5.5.0.txt").matchAll(/^(\w+) (\w+) (\S*)$(?:\n +le (.*))?/gm)]
  .map(([, name, type, labels, buckets]) => [name, { type, labels, buckets }]));
const ALERTS = [...read("conf/alerts.yml").matchAll(/expr: (.*)/g)].map(([, query]) => query);
const BOARD = JSON.parse(read("conf/grafana.json"));
// The queries of the dashboard, and those of the alerts without their thresholds.
const QUERIES = [
  ...BOARD.panels.flatMap(panel => panel.targets).map(({ expr }) => expr.replaceAll("$group", "RaftNode00").replace(/\$__\w+/g, "1m")),
  ...ALERTS.map(query => query.match(/^(.*) (==|<|>=?) [\d.]+$/)[1]),
];
const needsOtherRole = text => /quorumlog_(witness|remote|group_address)_|quorumlog-address/.test(text);
// These metrics need a certificate, a loss or differing files. alerts.js checks them.
const needsFault = text => /quorumlog_(tls|deleted_unread|setting)_/.test(text);

// Returns the type, labels and buckets of each metric in a scrape. A metric with several label sets
// appears as a list.
function shapes(text) {
  const distinct = values => [...new Set(values)].join(" ");
  return new Map([...text.matchAll(/^# TYPE (\w+) (\w+)\n((?:\w.*\n)+)/gm)].map(([, name, type, lines]) => {
    const labels = line => line.match(/\w+(?==")/g).filter(label => !["le", "zone"].includes(label)).sort().join();
    return [name, { type, labels: distinct(lines.trim().split("\n").map(labels)), buckets: distinct(lines.match(/(?<=,le=")[^"]+/g)) || undefined }];
  }));
}

async function everyKind(node) {
  const position = sent => parseInt(sent.msgId.slice(16), 16);
  await node.call(17, { topic: "kinds", defaultTopic: "TBW102", readQueueNums: 1, writeQueueNums: 1, perm: 6, topicFilterType: "SINGLE_TAG", order: false });
  await node.call(200, {}, JSON.stringify({ groupName: "reader" }));
  const sent = await node.send("kinds", "x".repeat(2000));
  for (const later of [{ DELAY: 1 }, { TIMER_DELAY_SEC: 2 }, { TIMER_DELAY_SEC: 1000 }]) await node.send("kinds", "later", later);
  for (const commitOrRollback of [8, 8, 12, 0]) {
    const half = await node.send("kinds", "half", { TRAN_MSG: true, PGROUP: "shop" }, 4);
    await node.call(37, { producerGroup: "shop", tranStateTableOffset: half.queueOffset, commitLogOffset: position(half), commitOrRollback });
  }
  await node.consume("reader", "kinds", 0, 2);
  await node.call(36, { group: "reader", offset: position(sent), delayLevel: -1 });
  await assert.rejects(node.send("no such name", "x"));
}

const TRUTHS = {
  'up': 3,
  'quorumlog_has_leader{zone="a\\"b"}': 3,
  'quorumlog_is_leader': 1,
  'quorumlog_replicas_in_sync': 3,
  'quorumlog_writes_refused_total{reason="invalid"}': 1,
  'quorumlog_sends_total{result!="SEND_OK"}': 1,
  'rocketmq_messages_in_total{topic="kinds",message_type="normal"}': 1,
  'rocketmq_messages_in_total{message_type="delay"}': 2,
  'rocketmq_messages_in_total{message_type="transaction"}': 2,
  'rocketmq_message_size_bucket{topic="kinds",le="1024.0"}': 4,
  'rocketmq_message_size_bucket{topic="kinds",le="4096.0"}': 5,
  'rocketmq_messages_out_total{consumer_group="reader"}': 2,
  'rocketmq_consumer_lag_messages{consumer_group="reader"}': 3,
  'rocketmq_consumer_lag_latency_milliseconds{consumer_group="reader"} > bool 2000': 1,
  'rocketmq_send_to_dlq_messages_total{consumer_group="reader",topic="kinds"}': 1,
  'rocketmq_commit_messages_total{topic="kinds"}': 2,
  'rocketmq_rollback_messages_total{topic="kinds"}': 1,
  'rocketmq_half_messages': 1,
  'rocketmq_timer_enqueue_total{topic="kinds"}': 2,
  'rocketmq_timer_dequeue_total{topic="kinds"}': 1,
  'rocketmq_timing_messages': 1,
  'rocketmq_delay_message_latency_seconds_bucket{le="600.0"}': 1,
  'rocketmq_rpc_latency_milliseconds_count{request_code="end_transaction",response_code="success"}': 4,
};

test("the alert rules pass their unit tests", async () => {
  const { status, text } = await run("promtool", ["test", "rules", `${ROOT}/tests/ops/alerts.test.yml`]);
  assert.equal(status, 0, text);
});

test("Prometheus scrapes a group under load", async t => {
  t.after(stopAll);
  const group = await Group.prepare("metrics", () => ({ metricsLabel: 'zone:a"b' }));
  const { gives } = await prometheus(group);
  const [leader, follower, other] = await group.start();
  await everyKind(follower);
  t.after(await shop(leader));
  await patiently(async () => assert.equal((await leader.bench("--connections", 8, "-i", 8, "-d", "3s")).status, 0));

  await t.test("sums over the nodes match the generated traffic", async () => {
    for (const [series, value] of Object.entries(TRUTHS)) await gives(`sum(${series}) == ${value}`);
  });

  await t.test("names, types, labels and buckets are RocketMQ's, or the docs explain the missing name", async () => {
    const ours = shapes((await leader.get("metrics")).text);
    const page = read("docs/guides/monitoring.md");
    const [, missing] = page.split("### RocketMQ metrics that are not exported");
    const excused = [...missing.split("\n#")[0].matchAll(/^\| (`[^|]*`) \| \w.* \|$/gm)].flatMap(([, names]) => names.match(/\w+/g));
    assert.equal(GOLDEN.size, 44);
    assert.deepEqual([...GOLDEN.keys()].filter(name => !ours.has(name)).sort(), excused.sort());
    assert.deepEqual([...ours.keys()], read("src/server/web/metrics.txt").match(/^\w+/gm).filter(name => !needsOtherRole(name) && !needsFault(name)));
    for (const [name, shape] of ours) {
      if (!name.startsWith("quorumlog_")) assert.deepEqual({ name, ...shape }, { name, ...GOLDEN.get(name) });
    }
  });

  await t.test("promtool objects only to the millisecond units in RocketMQ names", async () => {
    for (const node of group.nodes) {
      const { text } = await node.get("metrics");
      const theirs = [...shapes(text).keys()].filter(name => GOLDEN.has(name) && name.endsWith("_milliseconds")).sort();
      const remarks = theirs.map(name => `${name} use base unit "seconds" instead of "milliseconds"\n`);
      assert.deepEqual(await run("promtool", ["check", "metrics"], text), { status: theirs.length ? 3 : 0, text: remarks.join("") });
    }
    assert.match((await run("promtool", ["check", "rules", `${ROOT}/conf/alerts.yml`])).text, new RegExp(`SUCCESS: ${ALERTS.length} rules`));
  });

  await t.test("every query of the dashboard, and of the alerts without its threshold, returns data", async () => {
    const [, series, label] = BOARD.templating.list[1].query.match(/^label_values\((\w+), (\w+)\)$/);
    await gives(`${series}{${label}="RaftNode00"}`);
    for (const query of QUERIES.filter(query => !needsOtherRole(query) && !needsFault(query))) await gives(query);
  });

  await t.test("alerts notice a lost node and a lost majority", async () => {
    const raised = name => gives(`ALERTS{alertname="Quorumlog${name}"}`);
    await gives('absent(ALERTS{alertname=~"Quorumlog(NodeDown|ReplicaNotInSync|NoLeader)"})');
    await other.kill();
    await Promise.all(["NodeDown", "ReplicaNotInSync"].map(raised));
    await gives(`quorumlog_replica_lag_seconds{replica="${other.name}"} > 0.5 and quorumlog_replica_lag_bytes > 1000`);
    await follower.kill();
    await Promise.all(["NoLeader", "WritesRefused", "SendsFailing"].map(raised));
  });
});

test("the metrics and the page show a witness, a remote replica and the group address", async t => {
  t.after(stopAll);
  const namesrvAddr = (await nameServer("witness-namesrv")).address;
  const group = await Group.prepare("witness", store => ({ namesrvAddr, witness: store.endsWith("n2"), mappedFileSizeCommitLog: 1 << 20 }));
  const [, dLegerPeers] = fs.readFileSync(group.nodes[0].file, "utf8").match(/^dLegerPeers=(.*)/m);
  const otherSite = await Group.prepare("remote", () => ({ namesrvAddr, dLegerPeers, dLegerSelfId: null, asyncLearner: true }));
  const address = `127.0.0.1:${group.nodes[0].port}`;
  const watch = `\nbrokerGroupAddress=${address}\nbrokerGroupAddressCheck=keepalived\npreferredLeaderId=n0\n`;
  for (const node of group.nodes.slice(0, 2)) fs.appendFileSync(node.file, watch);
  const keepalived = setInterval(() => group.nodes.forEach(node => fetch(`http://127.0.0.1:${node.web}/livez?from=keepalived`).catch(() => {})), 1e3);
  t.after(() => clearInterval(keepalived));
  // The job has a wrong target, so that the alert for a missing probe has data too.
  const { gives } = await prometheus({ ...group, addresses: [`127.0.0.1:${group.nodes[1].port}`] });
  await group.start();
  const [leader, follower] = group.nodes;
  otherSite.nodes[0].start();
  t.after(await shop(leader));
  await gives("quorumlog_remote_replica");
  await gives("quorumlog_replicas == 3 and quorumlog_replicas_in_sync == 3");
  await gives("count(quorumlog_replica_in_sync) == 2");
  await gives('count(quorumlog_witness_tail_bytes{replica="n2"}) == 2');

  await follower.kill();
  // The witness reports a deadline only for a tail of more than two segments.
  for (let sent = 0; sent < 8; sent++) await patiently(() => leader.send("bulk", "x".repeat(1 << 19)));
  for (const query of QUERIES.filter(needsOtherRole)) await gives(query);
  const { says, pictures } = await open(t, leader.url, group.dir);
  await says("#n2", "witness.*tail.*can grow");
  await says("#nodes", "asynchronous.*remote replica");
  await pictures("witness", LOOKS.slice(2));
});
