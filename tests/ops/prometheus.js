// Test fixture: a Prometheus server that scrapes real nodes and evaluates the shipped alert rules.

import assert from "node:assert/strict";
import fs from "node:fs";
import { freePort, patiently, read, start } from "./group.js";

const UNIT_MS = { s: 1e3, m: 60e3, h: 3600e3, d: 86400e3 };

// Divides the ranges, offsets, pending periods and maximum ages of the rules by `speed`.
const accelerated = (rules, speed) => rules
  .replace(/(?<=\[|offset |for: )(\d+)([smhd])\b/g, (_, count, unit) => `${Math.round((count * UNIT_MS[unit]) / speed)}ms`)
  .replace(/(?<=_(?:start_time|age)_seconds\S* < )\d+/g, seconds => seconds / speed);

export async function prometheus({ dir, nodes, addresses = [] }, { speed = 1, interval = "2s" } = {}) {
  const address = `127.0.0.1:${await freePort()}`;
  // Replaces the targets, as service discovery does.
  const discover = found => {
    fs.writeFileSync(`${dir}/targets.new`, JSON.stringify([{ targets: found.map(node => `127.0.0.1:${node.web}`) }]));
    fs.renameSync(`${dir}/targets.new`, `${dir}/targets.json`);
  };
  discover(nodes);
  fs.writeFileSync(`${dir}/alerts.yml`, accelerated(read("conf/alerts.yml"), speed));
  fs.writeFileSync(`${dir}/prometheus.yml`, JSON.stringify({
    global: { scrape_interval: interval, evaluation_interval: "1s" },
    rule_files: [`${dir}/alerts.yml`],
    scrape_configs: [
      { job_name: "quorumlog", file_sd_configs: [{ files: [`${dir}/targets.json`] }] },
      { job_name: "quorumlog-address", metrics_path: "/probe", static_configs: [{ targets: addresses }] },
    ],
  }));
  start("prometheus", [`--config.file=${dir}/prometheus.yml`, `--storage.tsdb.path=${dir}/tsdb`, `--web.listen-address=${address}`], `${dir}/prometheus.log`);
  // Waits until a query gives a number.
  const gives = query => patiently(async () => {
    const answer = await (await fetch(`http://${address}/api/v1/query?${new URLSearchParams({ query })}`)).json();
    assert.ok(answer.data?.result.some(({ value }) => value[1] !== "NaN"), `${query}: ${JSON.stringify(answer)}`);
  });
  return { gives, discover };
}
