// Tests the HTTP port under abuse; health, doctor, bundle, status and log files; and the systemd
// unit, manual and completions.

import assert from "node:assert/strict";
import { once } from "node:events";
import fs from "node:fs";
import net from "node:net";
import test from "node:test";
import { Group, OUT, PROGRAM, freePort, patiently, read, run, stopAll } from "./group.js";

const quorumlog = (...args) => run(PROGRAM, args);

async function gives(asked, status, pattern) {
  const answer = await asked;
  assert.match(answer.text, pattern);
  assert.equal(answer.status, status, answer.text);
}

// Sends raw bytes, and resolves to everything received until the connection closes.
const raw = (port, bytes) => new Promise(done => {
  let got = "";
  net.connect(port, "127.0.0.1").on("data", part => (got += part)).on("error", () => {}).on("close", () => done(got)).write(bytes);
});

// Occupies a port, unless it is already in use. Resolves to the server once the port is taken.
const occupy = port => new Promise(done => {
  const server = net.createServer().on("error", () => done(server)).listen(port, "127.0.0.1", () => done(server)).unref();
});

test("a node from before its start to the loss of its majority", async t => {
  t.after(stopAll);
  const secrets = { tlsKeyPassword: "hunter2", whatever: "hunter3", "# old": "hunter4", "wrapped=\nhunter6": "", 'hunter"7': "=", hunterPassword8: "x",
    metricsGrpcExporterTarget: "https://user:hunter9@host/", lines: "a\\nhunter10" };
  const group = await Group.prepare("tools", dir => ({ logFile: `${dir}.jsonl`, logFormat: "JSON", ...secrets }));
  const [node, ...others] = group.nodes;
  const doctor = (...more) => quorumlog("doctor", "-c", node.file, ...more);
  const status = () => quorumlog("status", "--broker", group.nodes.map(({ port }) => `127.0.0.1:${port}`).join());

  await t.test("before the start", async () => {
    // One slow fsync makes the doctor fail.
    await patiently(() => gives(doctor(), 0, /fsync +p99.*clock.*limits.*ok +ports.*WARN +peer +n1/s));
    await gives(quorumlog("doctor", "-c", "nowhere.conf"), 1, /^FAIL +configuration/);
    await gives(status(), 1, /^unavailable: no node responds/);
    const taken = await occupy(node.web);
    await gives(doctor(), 1, /FAIL +ports +\d+ \(metricsPromExporterPort\)/);
    await gives(quorumlog("serve", "-c", node.file), 1, /Change metricsPromExporterPort/);
    await once(taken.close(), "close");
    node.start();
    await patiently(() => gives(node.get("readyz"), 503, /n1 and n2 are unreachable/));
  });

  others.forEach(other => other.start());
  await group.healthy();
  await t.test("idle connections block no other client, and are closed", async t => {
    const slow = Array.from({ length: 300 }, () => raw(node.web, "GET / HT"));
    await Promise.race(slow);
    assert.equal(await Promise.race([node.get("livez").then(({ text }) => text), Promise.all(slow)]), "alive\n");
    for (const [request, answer] of [
      ["GET /status.json HTTP/1.1\r\nHost: evil.example", /^HTTP\/1.1 403.*webHostNames/s],
      ["POST / HTTP/1.1\r\nContent-Length: 99999999999", /^HTTP\/1.1 405/],
      ["GET /../../etc/passwd HTTP/1.1", /^HTTP\/1.1 404/],
      ["GET /page/messages?q=%ff%00%zz HTTP/1.1", /^HTTP\/1.1 200.*"rows":\[\]/s],
      [`GET /page/messages?q=7F000001${node.port.toString(16).padStart(8, 0)}7${"F".repeat(15)} HTTP/1.1`, /"rows":\[\]/],
      [`GET / HTTP/1.1\r\nX: ${"x".repeat(1e6)}`, /^(HTTP\/1.1 431|$)/],
      ["\x15\x03\x01", /^HTTP\/1.1 400/],
      // An incomplete TLS handshake is closed without a response.
      ["\x16\x03\x01", /^$/],
    ]) assert.match(await raw(node.web, `${request}\r\n\r\n`), answer);

    await t.test("meanwhile all commands report a healthy group", () => patiently(async () => {
      for (const each of group.nodes) {
        await gives(each.get("readyz?for=write"), 200, /^ready: n. leads/);
        await gives(each.get("readyz?for=read"), 200, /^ready: n. serves reads/);
        await gives(each.get("status.json"), 200, /^{"health":{"state":"healthy"/);
      }
      await gives(node.get("readyz?for=fun"), 400, /for=write or for=read/);
      await gives(status(), 0, /^healthy: n. leads, 3 of 3 in sync\n/);
      await gives(doctor("--strict"), 1, /; running.*WARN +configuration.*ok +peer.*ok +group +healthy/s);
    }));

    await t.test("the bundle contains everything except secrets and messages", async () => {
      await node.send("private", "hunter5");
      const bundle = () => quorumlog("bundle", "-c", node.file, "--out", `${group.dir}/bundle.tar`);
      await gives(bundle(), 0, /files/);
      await gives(bundle(), 1, /Specify a new file/);
      assert.doesNotMatch(read(`${group.dir}/bundle.tar`), /hunter/);
      const parts = { "broker.conf": /dLegerSelfId=n0/, "broker.log": /"level":"INFO"/, "metrics.txt": /^# HELP/, "status.json": /"health"/, "doctor.txt": /fsync/, "disk.txt": /%/ };
      for (const [name, pattern] of Object.entries(parts)) await gives(run("tar", ["xOf", `${group.dir}/bundle.tar`, `quorumlog-bundle/${name}`]), 0, pattern);
      for (const line of read(`${group.dir}/n0.jsonl`).trim().split("\n")) assert.ok(JSON.parse(line).message, line);
    });
    await Promise.all(slow);
  });

  await t.test("without a majority the node is live but not ready", async () => {
    await Promise.all(others.map(other => other.kill()));
    await patiently(() => gives(node.get("readyz?for=write"), 503, /majority is lost/));
    await gives(node.get("readyz?for=read"), 503, /^not ready/);
    await gives(node.get("livez"), 200, /alive/);
    await patiently(() => gives(status(), 1, /^unavailable: .*\n(  .*\n)*  Start n1 and n2/));
    await gives(doctor(), 1, /FAIL +group/);
  });
});

test("a single broker whose default ports are all taken, or whose disk is full", async t => {
  t.after(stopAll);
  const alone = { enableDLegerCommitLog: null, dLegerGroup: null, dLegerPeers: null, dLegerSelfId: null, metricsPromExporterPort: null };
  const { nodes: [crowded, disabled, full] } = await Group.prepare("single", () => alone);
  await Promise.all(Array.from({ length: 20 }, (_, at) => occupy(5557 + at)));
  fs.appendFileSync(disabled.file, `metricsExporterType=DISABLE\nmetricsPromExporterPort=${await freePort()}\n`);
  fs.appendFileSync(full.file, `diskReserveBytes=${2 ** 52}\nmetricsPromExporterPort=${full.web}\n`);
  [crowded, disabled, full].forEach(node => node.start());
  for (const node of [crowded, disabled]) {
    await patiently(() => node.send("topic", "x"));
    assert.equal((await node.report()).members[0].report.web, null);
  }
  await crowded.call(25, {}, "brokerPermission=4");
  assert.match((await crowded.report()).health.summary, /refused because brokerPermission/);
  await patiently(() => gives(full.get("readyz"), 503, /n0 has a full disk. Free disk space on n0/));
  await patiently(() => assert.rejects(full.send("topic", "x"), /code 14/));
  await gives(full.get("metrics"), 200, /reason="disk_full"} 1\n/);
});

test("systemd accepts the unit; manual and completions know the commands", async () => {
  fs.writeFileSync(`${OUT}/quorumlog.service`, read("conf/quorumlog.service").replace("=/usr/local/bin/quorumlog", `=${PROGRAM}`));
  await gives(run("systemd-analyze", ["verify", `${OUT}/quorumlog.service`]), 0, /^(?!.*quorumlog)/s);
  await gives(quorumlog("man"), 0, /\.TH quorumlog 1.*doctor/s);
  await gives(quorumlog("man", "--dir", `${OUT}/single/man`), 0, /^$/);
  assert.match(read(`${OUT}/single/man/quorumlog-bench-disk.1`), /duration/);
  const complete = "COMP_WORDS=(quorumlog doc) COMP_CWORD=1; _quorumlog quorumlog doc quorumlog; echo ${COMPREPLY[@]}";
  await gives(run("bash", [], (await quorumlog("completions", "bash")).text + complete), 0, /^doctor\n$/);
});
