// Test steps that the Compose file and the Helm chart share.

import assert from "node:assert/strict";
import { PROGRAM, patiently, read } from "./group.js";
import { SUBNET, says, succeeds } from "./network.js";

const NODES = [0, 1, 2];

// The life of a group. `platform` starts a node, publishes its name, and routes the group address.
export async function exercise(t, network, platform) {
  const nodes = [];
  const address = (round, at) => `${SUBNET}.${130 + 10 * round + at}`;
  const client = (...args) => network.client(PROGRAM, ...args, "--broker", platform.groupAddress);
  const serves = async word => {
    await says(() => nodes[0].exec("status"), /^healthy/);
    await platform.settle(nodes);
    await succeeds(() => client("send", "orders", word));
  };

  await t.test("the group forms when its names resolve late", async () => {
    for (const at of NODES) nodes[at] = platform.start(at, address(0, at));
    for (const node of nodes) await patiently(() => assert.match(read(node.log), /waiting until the group is ready/));
    await platform.beforeBootstrap?.(nodes);
    NODES.forEach(at => platform.publish(at, nodes[at].ip));
    await succeeds(() => nodes[1].exec("topic", "create", "orders", "--broker", "127.0.0.1:10911"));
    await serves("first");
    for (const node of nodes) assert.doesNotMatch(read(node.log), /is unknown|has no effect/);
  });
  await t.test("a client of the group address is no admin", () => says(() => client("topic", "create", "other"), /adminWhitelist/));
  await t.test("the leader vanishes and returns under a new address", async () => {
    const at = Number((await nodes[0].exec("status", "--json")).text.match(/"leader": ?"n(\d)"/)[1]);
    await nodes[at].vanish();
    nodes[at] = platform.start(at, address(1, at));
    // Its name still has the old address for a while.
    await says(() => nodes[at].exec("status", "--broker", "127.0.0.1:10911"), /^(unavailable|degraded|healthy)/);
    platform.publish(at, nodes[at].ip);
    await serves("second");
  });
  await t.test("without a majority, a send is refused with the reason", async () => {
    await Promise.all([1, 2].map(at => nodes[at].vanish()));
    await says(() => nodes[0].exec("status", "--broker", "127.0.0.1:10911"), /^unavailable/);
    await platform.settle([nodes[0]]);
    await says(() => network.send(platform.groupAddress, "orders"), /^code 1: .*in-sync replicas not enough/);
  });
  await t.test("all nodes return, each under the former address of another", async () => {
    await nodes[0].vanish();
    const before = nodes.map(node => node.ip);
    for (const at of NODES) nodes[at] = platform.start(at, before[(at + 1) % 3]);
    for (const node of nodes) await says(() => node.exec("status", "--broker", "127.0.0.1:10911"), /^unavailable/);
    NODES.forEach(at => platform.publish(at, nodes[at].ip));
    await serves("third");
    for (const word of ["first", "second", "third"]) await says(() => client("read", "orders"), new RegExp(word));
  });
}
