// Runs conf/compose.yaml without a container runtime. The environment, the
// mounts and the probes come from that file. Each container is a network and a mount namespace,
// and dnsmasq serves the names. It needs root, dnsmasq, HAProxy and Python's yaml module.

import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { ROOT } from "./group.js";
import { exercise } from "./lifecycle.js";
import { HAPROXY, Network, succeeds } from "./network.js";

const TO_JSON = "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(open(sys.argv[1])))))";
const yaml = file => JSON.parse(execFileSync("/usr/bin/python3", ["-c", TO_JSON, `${ROOT}/${file}`]));

test("conf/compose.yaml", async t => {
  const [{ services }] = yaml("conf/compose.yaml");
  const network = new Network(t, "compose");
  await network.ready;
  const balancer = services.haproxy.networks.default.ipv4_address;
  network.container("haproxy", balancer, services.haproxy.environment, {}, HAPROXY);
  await exercise(t, network, {
    groupAddress: `${balancer}:10911`,
    start(at, ip) {
      const { environment, volumes, secrets } = services[`n${at}`];
      const env = Object.entries(environment).map(([name, value]) => [name, value.replace(/\$\{HOST_IP.*?\}/, balancer)]);
      return network.node(at, ip, Object.fromEntries(env), volumes[0].split(":")[1], `/run/secrets/${secrets[0]}`);
    },
    publish: (at, ip) => network.publish({ [`n${at}`]: [ip] }),
    async settle(nodes) {
      if (nodes.length === 3) await succeeds(() => nodes[0].exec(...services.n0.healthcheck.test.slice(2)));
    },
  });
});
