// Tests conf/haproxy-keepalived.conf: two HAProxy machines share the group address of three nodes.
// It needs root, nftables, dnsmasq, HAProxy and keepalived.
//
//   node --test tests/ops/keepalived.js

import assert from "node:assert/strict";
import { once } from "node:events";
import fs from "node:fs";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { PROGRAM, patiently, read, run } from "./group.js";
import { HAPROXY, Network, SUBNET, says, succeeds } from "./network.js";

const SEND = 310;
const GROUP_IP = `${SUBNET}.10`;
const NODES = [130, 131, 132].map(host => `${SUBNET}.${host}`);
// Reads a file of the repository, and moves its example addresses into the test's subnet.
const example = file => read(file).replaceAll("10.0.0.", `${SUBNET}.`);
const documented = key => example("conf/haproxy-keepalived.conf").match(`${key} = (.*)`)[1];

// A machine with keepalived and HAProxy.
class Balancer {
  static async start(network, own, other) {
    const [name, ip] = [`balancer-${own}`, `${SUBNET}.${own}`];
    const file = `${network.dir}/${name}.conf`;
    const text = example("conf/haproxy-keepalived.conf").replace(/(?<=^\$OWN_ADDRESS=).*/m, ip);
    fs.writeFileSync(file, text.replace(/(?<=^\$OTHER_MACHINE=).*/m, `${SUBNET}.${other}`));
    const command = ["keepalived", "--dont-fork", "--log-console", "--no-syslog", "--vrrp", "--use-file", file];
    const balancer = Object.assign(new Balancer(), { network }, network.container(name, ip, { PATH: process.env.PATH }, {}, command));
    await patiently(() => assert.match(read(balancer.log), /Startup complete/));
    await succeeds(() => balancer.run("nft", example("conf/haproxy.nft")));
    balancer.startHaproxy();
    return balancer;
  }

  inside = command => ["--net", "--mount", "--target", this.pid, ...command];
  run = (...command) => run("nsenter", this.inside(command));
  hasAddress = async () => (await this.run("ip", "address")).text.includes(`${GROUP_IP}/`);
  state = () => [...read(this.log).matchAll(/Entering (\w+) STATE/gi)].at(-1)?.[1];
  // Changes the machine's port on the bridge.
  setPort = (...words) => succeeds(() => this.network.client("ip", "link", "set", this.link, ...words));

  startHaproxy() {
    const command = ["env", ...NODES.map((ip, at) => `NODE${at}=${ip}`), ...HAPROXY];
    this.haproxy = this.network.start("nsenter", this.inside(command), this.log);
  }
}

// Sends numbered messages to the group address, each over a new connection.
class Producer {
  acknowledged = [];
  longestPause = 0;
  isRunning = true;

  async run(network) {
    const fields = { a: "shop", b: "orders", c: "TBW102", d: 4, e: 0, f: 0, g: 0, h: 0, i: "" };
    for (let number = 0, last = Date.now(); this.isRunning; await sleep(100)) {
      const body = `order-${number++}`;
      if ((await network.call(`${GROUP_IP}:10911`, SEND, fields, body, 1e3)).status !== 0) continue;
      this.acknowledged.push(body);
      this.longestPause = Math.max(this.longestPause, Date.now() - last);
      last = Date.now();
    }
  }

  // HAProxy takes the nodes in turn, so these sends reach every node.
  async proceeds() {
    const wanted = this.acknowledged.length + 2 * NODES.length;
    await patiently(() => assert.ok(this.acknowledged.length >= wanted, "sends have not resumed"));
  }
}

function startNode(network, at) {
  const env = {
    QUORUMLOG_ENABLE_DLEGER_COMMIT_LOG: true, QUORUMLOG_DLEGER_GROUP: "broker-a", QUORUMLOG_DLEGER_SELF_ID: `n${at}`,
    QUORUMLOG_DLEGER_PEERS: NODES.map((ip, peer) => `n${peer}-${ip}:40911`).join(";"),
    QUORUMLOG_BROKER_IP1: NODES[at], QUORUMLOG_METRICS_PROM_EXPORTER_PORT: 5557,
    QUORUMLOG_BROKER_GROUP_ADDRESS: documented("brokerGroupAddress"), QUORUMLOG_PROXY_PROTOCOL_FROM: documented("proxyProtocolFrom"),
    QUORUMLOG_ADMIN_WHITELIST: `${SUBNET}.1`, QUORUMLOG_CLUSTER_SECRET_FILE: "/run/secret",
  };
  return network.node(at, NODES[at], env, "/var/lib/quorumlog", "/run/secret");
}

// Opens a connection to the group address. Returns a function that uses the connection, and
// resolves to true if it ends instead of hanging.
async function openConnection(network) {
  const log = `${network.dir}/connection.log`;
  fs.writeFileSync(log, "");
  const script = `exec 3<>/dev/tcp/${GROUP_IP}/10911; echo open; read; printf '\\0' >&3; timeout 20 cat <&3`;
  const child = network.start("nsenter", ["--net", "--target", network.dns.pid, "bash", "-ec", script], log);
  await patiently(() => assert.match(read(log), /^open/));
  return async () => {
    child.stdin.end("\n");
    return (await once(child, "exit"))[0] !== 124;
  };
}

// The name, the fault and its repair.
const FAULTS = [
  ["HAProxy is killed", active => active.haproxy.kill("SIGKILL"), active => active.startHaproxy()],
  ["HAProxy hangs", active => active.haproxy.kill("SIGSTOP"), active => active.haproxy.kill("SIGCONT")],
  ["the machine loses its link", active => active.setPort("down"), active => active.setPort("up")],
  ["the machine is cut off with its link up", active => active.setPort("nomaster"), active => active.setPort("master", "br0")],
  ["HAProxy reaches no node", active => active.filter(`ip saddr { ${NODES} } drop`), active => active.filter()],
];

test("two HAProxy instances share the group address", async t => {
  const network = new Network(t, "keepalived");
  await network.ready;
  // A bridge otherwise takes the lowest MAC address of its ports, which a fault would change.
  await succeeds(() => network.client("ip", "link", "set", "br0", "address", "02:00:00:00:00:01"));
  const nodes = NODES.map((_, at) => startNode(network, at));
  const balancers = await Promise.all([Balancer.start(network, 11, 12), Balancer.start(network, 12, 11)]);
  const command = (...words) => network.client(PROGRAM, ...words, "--namesrv", `${GROUP_IP}:9876`);
  // Waits for one active machine and one standby, and returns them in that order.
  const roles = () => patiently(async () => {
    const pair = ["MASTER", "BACKUP"].map(state => balancers.find(balancer => balancer.state() === state));
    assert.deepEqual(await Promise.all(pair.map(balancer => balancer?.hasAddress())), [true, false]);
    return pair;
  });
  await roles();
  await says(() => command("status"), /^healthy/);
  await succeeds(() => command("topic", "create", "orders"));
  const producer = new Producer();
  const producing = producer.run(network);
  t.after(() => (producer.isRunning = false));

  for (const [name, inject, repair] of FAULTS) await t.test(`the address moves when ${name}`, async t => {
    const [active, standby] = await roles();
    await producer.proceeds();
    const connectionEnds = await openConnection(network);
    producer.longestPause = 0;
    await inject(active);
    await patiently(async () => assert.ok(await standby.hasAddress(), "the standby has not taken the address"));
    await producer.proceeds();
    t.diagnostic(`sends paused for ${(producer.longestPause / 1e3).toFixed(1)} s`);
    assert.ok(await connectionEnds(), "a connection to the failed machine hangs");
    await patiently(() => assert.equal(active.state(), "FAULT"));

    await repair(active);
    await roles();
    // A machine that preempts would do so after three advertisement intervals.
    await sleep(3e3);
    assert.equal((await roles())[0].name, standby.name, "the address has moved back");
    await producer.proceeds();
  });

  await t.test("every acknowledged message is stored", async () => {
    producer.isRunning = false;
    await producing;
    const { text } = await command("read", "orders", "--count", 1e5);
    const stored = new Set(text.match(/order-\d+/g));
    assert.deepEqual(producer.acknowledged.filter(body => !stored.has(body)), []);
  });

  await t.test("the address stays when the group loses its majority", async () => {
    const [active] = await roles();
    await Promise.all(nodes.slice(1).map(node => node.kill("SIGKILL")));
    await sleep(8e3);
    await says(() => network.send(`${GROUP_IP}:10911`, "orders"), /in-sync replicas not enough/);
    assert.equal((await roles())[0].name, active.name);
  });
});
