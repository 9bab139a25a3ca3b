// Tests the web page of a cluster with several broker groups, and what it shows to each visitor.

import assert from "node:assert/strict";
import fs from "node:fs";
import test from "node:test";
import { LOOKS, open } from "./browser.js";
import { Group, OUT, nameServer, patiently, shop, stopAll } from "./group.js";

test("the page of two broker groups", async t => {
  t.after(stopAll);
  const names = nameServer();
  const a = Group.prepare("cluster-a", { brokerName: "broker-a", namesrvAddr: names.address });
  const b = Group.prepare("cluster-b", { brokerName: "broker-b", namesrvAddr: names.address }, "master-slave");
  const [master, slave] = b.nodes;
  [master, slave].forEach(node => node.start());
  const [leader, own] = await a.start();
  t.after(await shop(own));
  const { page, says, pictures, click } = await open(t, own.url, a.dir);
  const card = name => `.card:has(h3:has-text("${name}"))`;

  await t.test("each group is named with its mode", async () => {
    await says(card("broker-a"), `Healthy.*mode DLedger.*${leader.name} leader`);
    await says(card("broker-b"), `Healthy.*mode master/slave \\(synchronous.*brokerId 0 master\\s+127.0.0.1:${master.port}\\s+brokerId 1 slave`);
    assert.equal(await page.locator(".card").count(), 2);
    await says("#latency", "median \\d");
    await pictures("two-groups", LOOKS.slice(2));
  });

  await t.test("a view names its group, and links to the same view in the other group", async () => {
    await master.send("orders", "x");
    await page.goto(`${own.url}?topic=orders`);
    await says("#cluster", "covers only broker-a");
    await click("broker-b");
    await page.waitForURL(`${master.url}?topic=orders`);
    await says("#view", "Topic orders\\s+Browse messages\\s+messages\\s+1\\s");
    await page.goto(own.url);
  });

  await t.test("without a login, the message browser reveals no content, key or id", async () => {
    for (const start of ["queue=0&offset=0", "queue=all&time=0"]) {
      const { text } = await own.get(`page/queue?topic=orders&${start}`);
      assert.deepEqual(Object.keys(JSON.parse(text).rows[0]).sort(), ["body_bytes", "offset", "queue", "stored_ms"]);
      assert.doesNotMatch(text, /position|order-/);
    }
    assert.equal((await own.get("page/matches?topic=orders&tag=paid")).status, 403);
    await page.goto(`${own.url}?topic=orders&queue=0`);
    await says("#view", "content is hidden.*\\d+ B");
    await pictures("hidden-content", LOOKS.slice(3));
    await click("Overview");
  });

  await t.test("a failover", async () => {
    leader.kill();
    await says(card("broker-a"), `Degraded.*${leader.name} unreachable`);
    await says("#lag .legend", leader.name);
    await says("#latency", "median \\d");
    await pictures("failover", LOOKS.slice(2));
  });

  await t.test("a group that does not answer is unknown", async () => {
    [master, slave].forEach(node => node.signal("SIGSTOP"));
    await says(card("broker-b"), "Unknown");
    await patiently(async () => assert.match(await page.title(), /broker-b unknown/));
    [master, slave].forEach(node => node.signal("SIGCONT"));
    master.kill();
    await says(card("broker-b"), "Unavailable.*brokerId 0 unreachable");
  });

  await t.test("a lost group is unknown, also without a name server", async () => {
    slave.kill();
    await says(card("broker-b"), "Unknown.*lost all of its nodes");
    await pictures("lost-group", LOOKS.slice(2));
    names.kill();
    await says("#cluster", "broker-b\\s+\\? Unknown.*may be incomplete: 1 of 1 name server");
  });
});

test("a user sees only what its policies allow, and only a summary of another group", async t => {
  t.after(stopAll);
  const secret = `${OUT}/cluster.secret`;
  fs.writeFileSync(secret, "the-secret-of-this-test-0123456789abcdef\n", { mode: 0o600 });
  const names = nameServer({ clusterSecretFile: secret });
  const broker = async (brokerName, more) => {
    const user = { username: "root", password: `password-of-${brokerName}` };
    const { dir, nodes: [node] } = Group.prepare(brokerName, {
      brokerName, namesrvAddr: names.address, clusterSecretFile: secret,
      authenticationEnabled: true, authorizationEnabled: true, initAuthenticationUser: JSON.stringify(user), ...more,
    }, "single");
    node.start();
    return Object.assign(node, { user, dir });
  };
  const own = await broker("users-a");
  await broker("users-b", { "tls.server.mode": "enforcing" });
  const ids = {};
  for (const name of ["mine", "theirs"]) {
    const properties = { KEYS: "k", UNIQ_KEY: name };
    ids[name] = (await patiently(() => own.send(name, `content of ${name}`, properties))).msgId;
    await own.consume(name, "mine", 0, 1);
  }
  const ann = { username: "ann", password: "password-of-ann" };
  const entries = ["Cluster:RaftCluster", "Topic:mine", "Group:mine"].map(resource => ({ resource, actions: ["Get"], decision: "Allow" }));
  await own.call(3001, { username: "ann" }, JSON.stringify(ann));
  await own.call(3006, { subject: "User:ann" }, JSON.stringify({ policies: [{ entries }] }));

  for (const [path, status] of [
    ["topic?topic=mine", 200], ["queue?topic=mine", 200], ["group?group=mine", 200], ["queue?topic=theirs&topic=mine", 200],
    ["topic?topic=theirs", 403], ["queue?topic=theirs", 403], ["group?group=theirs", 403], ["queue?topic=mine&topic=theirs", 403],
    ["queue?topic=%20theirs", 403], ["queue?topic=%25RETRY%25theirs", 403], ["queue?topic=%25DLQ%25mine", 403],
    ["queue?topic=rmq_sys_wheel_timer", 403], ["queue", 403], ["topics", 403], ["groups", 403], ["messages?q=k", 403],
    ["matches?topic=mine&key=k", 200], ["matches?topic=theirs&key=k", 403], ["matches?key=k", 403],
    [`tracking?topic=mine&id=${ids.mine}`, 200], [`tracking?topic=mine&id=${ids.theirs}`, 404],
    [`tracking?topic=theirs&id=${ids.theirs}`, 403],
  ]) {
    const found = await own.get(`page/${path}`, ann);
    assert.equal(found.status, status, path);
    assert.doesNotMatch(found.text, status === 200 ? /theirs/ : /content of/, path);
  }
  const tracking = `page/tracking?topic=mine&id=${ids.mine}`;
  for (const path of ["page/topic?topic=mine", tracking]) {
    assert.match((await own.get(path)).text, /theirs/);
  }
  // A hidden dead letter must not look like a success.
  const offset = BigInt(`0x${ids.mine.slice(16)}`);
  await own.call(36, { group: "mine", offset, delayLevel: -1, maxReconsumeTimes: 16 });
  for (const [user, count, status] of [[own.user, 2, "DeadLetter"], [ann, 1, "FailuresUnknown"]]) {
    const { groups } = JSON.parse((await own.get(tracking, user)).text);
    assert.deepEqual([groups.count, groups.rows[0]], [count, { name: "mine", status }]);
  }

  const { page, says } = await open(t, own.url, own.dir, { httpCredentials: ann });
  await says("#cluster", "users-b\\s+✓ Healthy\\s+mode single broker");
  const [other] = JSON.parse((await own.get("page/cluster", ann)).text).groups;
  assert.deepEqual(Object.keys(other), ["group", "state", "problem", "mode", "master_slave", "members"]);
  assert.deepEqual(Object.keys(other.members[0]), ["name", "broker_id", "address", "leads", "is_witness", "role", "web"]);
  await page.goto(`${own.url}?topic=mine&queue=0`);
  await says("summary", "content of mine");
  await page.goto(`${own.url}?group=mine`);
  await says(".dead", "Unknown: you have no permission");
  await page.goto(`${own.url}?topic=theirs&queue=0`);
  await says("#problem", "no permission to access Topic:theirs");
});
