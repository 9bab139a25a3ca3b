// Causes real faults, and checks that a real Prometheus fires and resolves the shipped alerts. The
// durations in the rules are shortened. The test mounts small disks, so run it as root:
//   unshare --mount tests/ops/run alerts.js

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import fs from "node:fs";
import net from "node:net";
import { pipeline } from "node:stream";
import test from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { LOOKS, open } from "./browser.js";
import { Group, PROGRAM, SINGLE, encode, freePort, masterSlave, nameServer, patiently, read, run, stopAll } from "./group.js";
import { prometheus } from "./prometheus.js";

const MIB = 1 << 20;
const SMALL = { mappedFileSizeCommitLog: MIB, diskReserveBytes: 4 * MIB };
const ONE_WAY = 2;
const fired = new Set();
const resolved = new Set();

async function watch(group) {
  const { gives, discover } = await prometheus(group, { speed: 15, interval: "1s" });
  const firing = (name, labels = "") => `ALERTS{alertname="Quorumlog${name}",alertstate="firing",${labels}}`;
  const fires = (name, labels) => gives(firing(name, labels)).then(() => fired.add(name));
  const resolves = name => gives(`absent(${firing(name)})`).then(() => fired.has(name) && resolved.add(name));
  const quiet = () => gives(`sum(min_over_time(up[3s])) == ${group.nodes.length} unless on () ALERTS{severity="critical"}`);
  return { gives, discover, fires, resolves, quiet };
}

async function single(name, more) {
  const group = await Group.prepare(`alerts-${name}`, store => ({ ...SINGLE, ...SMALL, brokerName: name, ...more?.(store) }));
  group.nodes.length = 1;
  return group;
}

// Gives a node its own disk. The returned function fills it to a percentage with another file.
function smallDisk(group, name) {
  const dir = `${group.dir}/${name}`;
  fs.mkdirSync(dir);
  execFileSync("mount", ["-t", "tmpfs", "-o", "size=128m", "none", dir]);
  return percent => {
    fs.rmSync(`${dir}/other`, { force: true });
    const { blocks, bfree, bsize } = fs.statfsSync(dir);
    const missing = Math.ceil((blocks * percent) / 100) - (blocks - bfree);
    if (missing > 0) execFileSync("fallocate", ["-l", missing * bsize, `${dir}/other`]);
  };
}

// Sends messages through a node until the test ends.
function produce(t, node, bytes) {
  const timer = setInterval(() => node.send("bulk", "x".repeat(bytes)).catch(() => {}), 200);
  t.after(() => clearInterval(timer));
}

const prints = (node, words, pattern) =>
  patiently(async () => assert.match((await run(PROGRAM, [...words.split(" "), "--broker", `127.0.0.1:${node.port}`])).text, pattern));

async function nodesDie(t) {
  const group = await Group.prepare("alerts-nodes", () => SMALL);
  const bystander = await single("bystander");
  const all = [...group.nodes, ...bystander.nodes];
  const { gives, discover, fires, resolves, quiet } = await watch({ dir: group.dir, nodes: all });
  const [[last, ...others], [other]] = await Promise.all([group.start(), bystander.start()]);
  const stillFires = () => sleep(3000).then(() => fires("NoLeader", 'node_id="RaftNode00"'));
  await quiet();
  produce(t, last, 10);
  const withoutMajority = ["NoLeader", "WritesRefused", "SendsFailing", "NodeDown"];
  for (const node of others) await node.kill();
  for (const name of withoutMajority) await fires(name);
  // The last node keeps running, so that its series do not end these alerts by disappearing.
  others.forEach(node => node.start());
  for (const name of withoutMajority) await resolves(name);

  for (const node of others) await node.kill();
  await fires("NoLeader");
  await last.kill();
  await gives("sum(up) == 1");
  await stillFires();
  // Kubernetes removes the target of a deleted pod.
  discover([other]);
  await gives("count(up) == 1");
  await stillFires();
  await other.kill();
  await fires("AllNodesDown");
  discover(all);
  await Promise.all([group.start(), bystander.start()]);
  for (const name of ["AllNodesDown", "NoLeader"]) await resolves(name);
}

async function slaveDies() {
  const namesrvAddr = (await nameServer("alerts-namesrv")).address;
  const group = await Group.prepare("alerts-pair", store => ({ ...SMALL, ...masterSlave(store), namesrvAddr }));
  group.nodes.length = 2;
  const { gives, fires, resolves, quiet } = await watch(group);
  await group.start();
  await gives("quorumlog_replicas_in_sync == 2");
  await quiet();
  await group.nodes[1].kill();
  for (const name of ["SingleCopy", "ReplicaNotInSync"]) await fires(name);
  group.nodes[1].start();
  for (const name of ["SingleCopy", "ReplicaNotInSync"]) await resolves(name);
}

async function witnessFills(t) {
  const group = await Group.prepare("alerts-witness", store => ({ ...SMALL, witness: store.endsWith("n2") }));
  const fill = smallDisk(group, "n2");
  const { fires, resolves, quiet } = await watch(group);
  const [leader, follower] = await group.start();
  await quiet();
  await follower.kill();
  produce(t, leader, MIB / 10);
  await fires("WitnessFilling");
  fill(98);
  await fires("WitnessFull");
  fill(0);
  follower.start();
  for (const name of ["WitnessFull", "WitnessFilling"]) await resolves(name);
}

async function diskFills(t) {
  const group = await single("disk");
  const fill = smallDisk(group, "n0");
  const { gives, fires, resolves, quiet } = await watch(group);
  const [node] = await group.start();
  for (let sent = 0; sent <= 100; sent++) await node.send("orders", "order");
  await node.consume("stopped", "orders", 0, 1);
  for (let sent = 0; sent < 8; sent++) await node.send("bulk", "x".repeat(MIB / 2));
  await quiet();

  fill(87);
  await prints(node, "group lag stopped", /0 messages behind.*retention deleted 100 unread messages of orders/s);
  await prints(node, "status", /^degraded.*forces the deletion/s);
  await fires("ForcedDeletion");
  await fires("UnreadMessagesDeleted", 'consumer_group="stopped",topic="orders"');
  await gives("quorumlog_deleted_unread_messages == 100");
  fill(98);
  await fires("DiskFull");
  fill(0);
  await prints(node, "status", /^healthy.*warning: .*deleted unread messages/s);
  assert.match(read(`${node.file}.log`), /deleted unread messages.*stopped.*total=100/);

  const { page, says, click, pictures } = await open(t, node.url, group.dir);
  await says("#nodes", "deleted unread messages");
  await page.goto(`${node.url}?view=groups&sort=deleted`);
  await says("body", "overtaken by retention");
  await click("stopped");
  await says(".losses", "orders\\s+100");
  await pictures("losses", LOOKS.slice(2));
  for (const name of ["DiskFull", "ForcedDeletion"]) await resolves(name);
}

async function certificateExpires() {
  const group = await single("tls", store => ({ "tls.server.certPath": `${store}.pem`, "tls.server.keyPath": `${store}.key` }));
  const files = ["-keyout", `${group.dir}/n0.key`, "-out", `${group.dir}/n0.pem`];
  const issue = days => run("openssl", ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=broker", "-days", days, ...files]);
  const { fires, resolves } = await watch(group);
  await issue(1);
  await group.start();
  for (const name of ["CertificateExpiresSoon", "CertificateExpiring"]) await fires(name);
  await issue(90);
  for (const name of ["CertificateExpiresSoon", "CertificateExpiring"]) await resolves(name);
}

async function consumersFail() {
  const group = await single("consumers", () => ({ maxConsumedTopics: 10 }));
  const { gives, fires, resolves, quiet } = await watch(group);
  const [node] = await group.start();
  const offset = parseInt((await node.send("orders", "order")).msgId.slice(16), 16);
  const giveUp = name => patiently(() => node.call(36, { group: name, offset, delayLevel: -1 }));
  await quiet();
  // One client may have eight of the ten pairs.
  for (const name of ["first", "second", ..."abcdef"]) await node.consume(name, "orders", 0, 1);
  await giveUp("first");
  await fires("DeadLetters", 'consumer_group="first"');

  await fires("LimitNearlyReached", 'key="maxConsumedTopics"');
  await prints(node, "status", /^healthy.*warning: .*maxConsumedTopics=10/s);
  await node.call(200, {}, JSON.stringify({ groupName: "third" }));
  const commit = { consumerGroup: "third", topic: "orders", queueId: 0, commitOffset: 1 };
  net.connect(node.port, "127.0.0.1").on("error", () => {}).unref().write(encode(15, commit, "", null, ONE_WAY));
  for (const name of ["OneWayRequestsDropped", "LimitReached"]) await fires(name);
  for (const name of ["OneWayRequestsDropped", "LimitReached", "DeadLetters"]) await resolves(name);

  // The series appears on a node that has run for long.
  await giveUp("second");
  await fires("DeadLetters", 'consumer_group="second"');
  // The series disappears in a restart, and returns with its former value.
  await node.kill();
  await gives("up == 0");
  await group.start();
  await giveUp("first");
  await fires("DeadLetters", 'consumer_group="first"');
}

// A TCP relay stands in for the load balancer. tests/clients/faults/address.py uses keepalived.
async function addressDies(t) {
  const port = await freePort();
  const brokerGroupAddress = `127.0.0.1:${port}`;
  const group = await Group.prepare("alerts-address", () => ({ ...SMALL, brokerGroupAddress, brokerGroupAddressCheck: "connect" }));
  fs.appendFileSync(group.nodes[2].file, "\nfileReservedTime=1\n");
  const { fires, resolves } = await watch({ ...group, addresses: [brokerGroupAddress] });
  const [node] = group.nodes;
  group.nodes.forEach(node => node.start());
  const alerts = ["GroupAddressDown", "GroupAddressFailsAtNode"];
  for (const name of alerts) await fires(name);
  for (const [locale, text] of [
    ["en-GB", "Degraded.*does not respond to n0, n1 and n2; the nodes differ in fileReservedTime"],
    ["zh-CN", "对 n0、n1、n2 没有响应；各节点的 fileReservedTime 不一致"],
  ]) await t.test(`the page in ${locale}`, async t => {
    const { says, pictures } = await open(t, node.url, group.dir, { locale });
    await says("#health", text);
    await pictures(locale, LOOKS.slice(2));
  });

  const relay = net.createServer(client => pipeline(client, net.connect(node.port, "127.0.0.1"), client, () => {})).listen(port);
  t.after(() => relay.close());
  for (const name of alerts) await resolves(name);
  await fires("SettingsDiffer", 'key="fileReservedTime"');
  await prints(node, "status", /^healthy.*differ in fileReservedTime[^]*is served by n0/);
}

test("alerts fire and resolve", { concurrency: 3 }, async t => {
  t.after(stopAll);
  await Promise.all([
    t.test("a group loses its majority, its last node and its targets", nodesDie),
    t.test("consumers produce a first dead letter, and reach a limit", consumersFail),
    t.test("a full disk deletes the messages of a stopped consumer", diskFills),
    t.test("a witness fills while a data node is down", witnessFills),
    t.test("the group address dies, and a file differs", addressDies),
    t.test("a master loses its slave", slaveDies),
    t.test("a certificate is renewed on its last day", certificateExpires),
  ]);
});

test("each critical alert has fired and resolved", () => {
  const rules = read("conf/alerts.yml").split("- alert: Quorumlog").filter(rule => rule.includes("severity: critical"));
  assert.ok(rules.length > 0);
  assert.deepEqual(rules.map(rule => rule.match(/^\w+/)[0]).filter(name => !resolved.has(name)), []);
});
