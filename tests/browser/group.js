// The groups that scripts.py starts for a test, and a minimal client that generates traffic.

import { execFile } from "node:child_process";
import { createHmac } from "node:crypto";
import fs from "node:fs";
import net from "node:net";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

export const ROOT = fileURLToPath(new URL("../..", import.meta.url));
export const OUT = process.env.OUT;
export const PROGRAM = process.env.QUORUMLOG;
export const read = name => fs.readFileSync(path.resolve(ROOT, name), "utf8");

// Calls a method of `Requests` in scripts.py, and blocks until it returns.
function harness(...request) {
  const socket = Number(process.env.HARNESS_FD);
  const reply = Buffer.alloc(1 << 16);
  fs.writeSync(socket, `${JSON.stringify(request)}\n`);
  return JSON.parse(reply.subarray(0, fs.readSync(socket, reply)));
}

export const stopAll = () => harness("kill_all");

// Runs a program, and resolves to its exit status and output.
export const run = (program, args, input) => new Promise(done => {
  const ended = (error, out, err) => done({ status: error ? error.code ?? error.signal : 0, text: out + err });
  execFile(program, args, { maxBuffer: 1 << 28, timeout: 300e3 }, ended).stdin.end(input);
});

// Repeats `attempt` while it throws.
export async function patiently(attempt, ms = 60e3) {
  for (const deadline = Date.now() + ms; ; await sleep(100)) {
    try {
      return await attempt();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

function encode(code, fields, body, user) {
  const extFields = Object.fromEntries(Object.entries(fields).map(([name, value]) => [name, String(value)]));
  if (user) {
    extFields.AccessKey = user.username;
    const values = Object.keys(extFields).sort().map(name => extFields[name]);
    extFields.Signature = createHmac("sha1", user.password).update(values.join("")).update(body).digest("base64");
  }
  const header = JSON.stringify({ code, language: "JAVA", version: 513, opaque: 1, extFields });
  const frame = Buffer.concat([" ".repeat(8), header, body].map(part => Buffer.from(part)));
  frame.writeUInt32BE(frame.length - 4);
  frame.writeUInt32BE(Buffer.byteLength(header), 4);
  return frame;
}

// Reads one response from a stream, and resolves to its header fields and its body.
async function decode(stream) {
  let got = Buffer.alloc(0);
  for await (const part of stream) {
    got = Buffer.concat([got, part]);
    if (got.length < 8 || got.length < 4 + got.readUInt32BE()) continue;
    const end = 8 + got.readUInt32BE(4);
    return { ...JSON.parse(got.subarray(8, end)), body: got.subarray(end) };
  }
  throw new Error("no response");
}

class Node {
  constructor(fields) {
    Object.assign(this, fields);
  }

  start = () => harness("start", this.id);
  kill = () => harness("kill", this.id);
  signal = name => harness("signal", this.id, name);

  async get(where, user = this.user) {
    const reply = await fetch(this.url + where, { headers: user ? { authorization: `Basic ${btoa(`${user.username}:${user.password}`)}` } : {} });
    return { status: reply.status, text: await reply.text() };
  }

  // Sends one request, signed by `this.user` if it is set. Throws unless the request succeeds.
  async call(code, fields, body = "") {
    const socket = net.connect(this.port, "127.0.0.1");
    socket.write(encode(code, fields, body, this.user));
    const reply = await decode(socket);
    if (reply.code !== 0) throw new Error(`request ${code}: code ${reply.code}: ${reply.remark}`);
    return { ...reply.extFields, body: reply.body };
  }

  report = async () => JSON.parse((await this.call(28, { report: "group" })).body);

  send(topic, body, properties = {}, sysFlag = 0, queue = 0) {
    const i = Object.entries(properties).map(pair => `${pair.join("\x01")}\x02`).join("");
    return this.call(310, { a: "shop", b: topic, c: "TBW102", d: 4, e: queue, f: sysFlag, g: Date.now(), h: 0, i }, body);
  }

  // Pulls from queue 0, and commits the next offset.
  async consume(consumerGroup, topic, queueOffset, maxMsgNums) {
    const queue = { consumerGroup, topic, queueId: 0 };
    const rest = { sysFlag: 4, subscription: "*", commitOffset: 0, suspendTimeoutMillis: 0, subVersion: 0 };
    const { nextBeginOffset } = await this.call(11, { ...queue, queueOffset, maxMsgNums, ...rest });
    await this.call(15, { ...queue, commitOffset: nextBeginOffset });
    return nextBeginOffset;
  }

  // Joins a consumer group until the returned socket is closed.
  join(clientID, groupName, topic, subString, options = {}) {
    const { messageModel = "CLUSTERING", expressionType } = options;
    const subscriptionDataSet = [{ topic, subString, expressionType, subVersion: 1 }];
    const consumer = { groupName, consumeType: "CONSUME_PASSIVELY", messageModel, subscriptionDataSet };
    const socket = net.connect(this.port, "127.0.0.1").on("error", () => {}).resume().unref();
    socket.write(encode(34, {}, JSON.stringify({ clientID, consumerDataSet: [consumer] })));
    return socket;
  }

  bench = (...args) => run(PROGRAM, ["bench", "produce", "--broker", `127.0.0.1:${this.port}`, "--warm-up", 0, "--json", ...args]);

  // A message into each of the topics device-0 to device-9999. More sends in flight would time
  // out on a busy machine, and the benchmark would start again at the first topic.
  makeManyTopics(seconds = 8) {
    return patiently(async () => {
      await this.bench("--topic", "device", "--topics-each", 1000, "--connections", 10, "-i", 100, "-s", 16, "-d", `${(seconds *= 2)}s`);
      const { count } = JSON.parse((await this.get("page/topics?q=device-")).text);
      if (count !== 10000) throw new Error(`${count} topics`);
    }, 180e3);
  }
}

export const nameServer = (keys = {}) => new Node(harness("name_server", keys));

export class Group {
  // Writes the nodes' files. `dir` is a folder for the screenshots and the drills.
  static prepare(name, keys = {}, mode = "dledger") {
    const dir = path.join(OUT, name);
    fs.mkdirSync(dir);
    const nodes = harness("prepare", name, mode, { drillReportDir: `${dir}/drill`, ...keys }).map(fields => new Node(fields));
    return Object.assign(new Group(), { dir, nodes });
  }

  // Starts all nodes, and returns them, leader first, once the group is healthy.
  start() {
    this.nodes.forEach(node => node.start());
    return this.healthy();
  }

  healthy = () => patiently(async () => {
    const { health, leader, members } = await this.nodes[0].report();
    if (health.state !== "healthy" || members.some(member => !member.address)) throw new Error(health.summary);
    return [...this.nodes].sort((a, b) => (b.name === leader) - (a.name === leader));
  });
}

// Sends sample shop traffic through one node until the returned function is called. The group
// `invoicing` reads only one message.
export async function shop(node) {
  let [runs, order] = [true, 1000];
  const buy = topic => node.send(topic, JSON.stringify({ order: ++order, total: "49.90" }), { KEYS: `order-${order}`, TAGS: "paid" });
  const readers = [["shipping", "orders", 0, 32], ["analytics", "orders", 0, 6], ["ledger", "payments", 0, 32]];
  await buy("orders");
  await node.consume("invoicing", "orders", 0, 1);
  const consumerDataSet = readers.map(([groupName]) => ({ groupName, consumeType: "CONSUME_ACTIVELY", messageModel: "CLUSTERING", subscriptionDataSet: [] }));
  const heart = net.connect(node.port, "127.0.0.1").on("error", () => {}).resume().unref();
  const done = (async () => {
    while (runs) {
      heart.write(encode(34, {}, JSON.stringify({ clientID: "shop", consumerDataSet })));
      await Promise.allSettled([...Array(8).fill("orders"), "payments", "payments", "emails"].map(buy));
      await Promise.allSettled(readers.map(async reader => (reader[2] = await node.consume(...reader))));
      await sleep(200);
    }
  })();
  return () => {
    runs = false;
    return done;
  };
}
