// Measures the CPU cost of metrics at 64 connections x 16 in flight, with one topic and with 10,048
// topics. It needs perf and a build with `--profile dist -p quorumlog`:
//
//   QUORUMLOG=target/dist/quorumlog node tests/ops/cost.js [ROUNDS]
//
// Each round runs a new group with metricsExporterType=DISABLE and another with PROM, whose nodes
// are scraped once in 15 s. CPU time per message varies by far more than 1 % between runs, so the
// result comes from the profile: the share of samples in code that the key enables. The exit status
// is 1 if that share exceeds 1 %. A busy machine inflates the share, because it processes fewer
// messages per scrape.

import assert from "node:assert/strict";
import fs from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Group, patiently, run } from "./group.js";

const SECONDS = 15;
const OF_METRICS = /quorumlog::(cluster::metrics|server::web|broker::(report|health))|Figures>?::answered|prometheus::|hyper(_util)?::/;
const median = values => values.sort((a, b) => a - b)[values.length >> 1];

async function succeeds(running) {
  const { status, text } = await running;
  if (status !== 0) throw new Error(`status ${status}: ${text}`);
  return text;
}

async function measure(metricsExporterType, topics) {
  const group = await Group.prepare("cost", () => ({ metricsExporterType }));
  const [leader] = await group.start();
  const pids = group.nodes.map(node => node.process.pid).join();
  const load = seconds => succeeds(leader.bench("--connections", 64, "-i", 16, "-d", `${seconds}s`, "--pids", pids, ...topics));
  const scrape = () => metricsExporterType === "PROM" && Promise.all(group.nodes.map(node => node.get("metrics")));
  // Wait until all topics are created.
  await patiently(async () => assert.ok(JSON.parse(await load(3)).messages > 15000, "the machine is too busy"));
  await scrape();
  const profile = `${group.dir}/perf.data`;
  const record = ["record", "-N", "-e", "cpu-clock", "-F", 997, "-m", "32M", "--call-graph", "dwarf", "-o", profile, "-p", pids, "sleep", SECONDS];
  const [bench] = await Promise.all([load(SECONDS), succeeds(run("perf", record)), sleep(SECONDS * 500).then(scrape)]);
  await Promise.all(group.nodes.map(node => node.kill()));
  const stacks = (await succeeds(run("perf", ["script", "--no-inline", "-F", "comm,ip,sym", "-i", profile]))).split("\n\n");
  fs.rmSync(group.dir, { recursive: true });
  const ours = stacks.filter(stack => OF_METRICS.test(stack));
  if (ours.length) fs.writeFileSync(`${group.dir}-stacks.txt`, ours.join("\n\n"));
  const { cpu_us_per_message: us, messages_per_s: rate } = JSON.parse(bench);
  return { us, rate, samples: stacks.length, ours: ours.length };
}

for (const [name, topics] of [["1 topic", []], ["10,048 topics", ["--topics-each", 157]]]) {
  const runs = { DISABLE: [], PROM: [] };
  for (let round = 0; round < (process.argv[2] ?? 1); round++) {
    for (const type of round % 2 ? ["PROM", "DISABLE"] : ["DISABLE", "PROM"]) runs[type].push(await measure(type, topics));
  }
  for (const [type, all] of Object.entries(runs)) {
    const [ours, samples] = ["ours", "samples"].map(key => all.reduce((sum, one) => sum + one[key], 0));
    const percent = count => ((100 * count) / samples).toFixed(2);
    const us = all.map(one => one.us);
    console.log(`${name}, ${type}: ${median(all.map(one => one.rate)).toFixed(0)} msg/s, ${median(us).toFixed(1)} us a message (${us.map(one => one.toFixed(1)).join(" ")});`,
      `metrics in ${ours} of ${samples} samples: ${percent(ours)} % +- ${percent(2 * Math.sqrt(ours))}`);
    // No samples in metrics code means that the profile lacks symbols.
    if (type === "PROM" && (ours === 0 || ours > samples / 100)) process.exitCode = 1;
  }
}
