// Runs conf/compose.yaml and conf/kubernetes.yaml without a container runtime. The environment, the
// mounts and the probes come from those files. Each container is a network and a mount namespace,
// and dnsmasq serves the names. It needs root, dnsmasq, HAProxy and Python's yaml module.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { PROGRAM, ROOT, patiently, read } from "./group.js";
import { HAPROXY, Network, SUBNET, says, succeeds } from "./network.js";

const NODES = [0, 1, 2];
const TO_JSON = "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(open(sys.argv[1])))))";
const yaml = file => JSON.parse(execFileSync("/usr/bin/python3", ["-c", TO_JSON, `${ROOT}/${file}`]));

// The life of a group. `platform` starts a node, publishes its name, and routes the group address.
async function exercise(t, network, platform) {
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

test("conf/kubernetes.yaml", async t => {
  const objects = yaml("conf/kubernetes.yaml");
  const set = objects.find(object => object.kind === "StatefulSet");
  const [service, headless] = objects.filter(object => object.kind === "Service");
  const [pod] = set.spec.template.spec.containers;
  assert.deepEqual([headless.metadata.name, headless.spec.publishNotReadyAddresses, set.spec.podManagementPolicy], [set.spec.serviceName, true, "Parallel"]);
  const network = new Network(t, "kubernetes");
  await network.ready;
  const probe = (node, { httpGet }) => {
    const { containerPort } = pod.ports.find(port => port.name === httpGet.port);
    return network.client("curl", "-sS", "--fail-with-body", "-m", 2, "--noproxy", "*", `http://${node.ip}:${containerPort}${httpGet.path}`);
  };
  const serviceName = `${service.metadata.name}.shop.svc`;
  await exercise(t, network, {
    groupAddress: `${serviceName}:10911`,
    start(at, ip) {
      const fields = { "metadata.namespace": "shop", "metadata.labels['apps.kubernetes.io/pod-index']": at, "status.podIP": ip };
      // Kubernetes injects such variables unless enableServiceLinks is false.
      const env = { QUORUMLOG_PORT: "tcp://10.96.0.7:9876", QUORUMLOG_SERVICE_HOST: "10.96.0.7", QUORUMLOG_PORT_9876_TCP_PORT: 9876 };
      for (const { name, value, valueFrom } of pod.env) {
        env[name] = value?.replace(/\$\((\w+)\)/g, (_, other) => env[other]) ?? fields[valueFrom.fieldRef.fieldPath];
      }
      const [data, secret] = pod.volumeMounts.map(mount => mount.mountPath);
      return network.node(at, ip, env, data, `${secret}/cluster-secret`);
    },
    publish: (at, ip) => network.publish({ [`${set.metadata.name}-${at}.${headless.metadata.name}.shop.svc`]: [ip] }),
    async beforeBootstrap(nodes) {
      for (const node of nodes) await says(() => probe(node, pod.startupProbe), /503/);
    },
    // Every running pod must be ready. The name of the Service then resolves to those pods.
    async settle(nodes) {
      for (const node of nodes) {
        if (!node.started) await succeeds(() => probe(node, pod.startupProbe));
        node.started = true;
        for (const later of [pod.readinessProbe, pod.livenessProbe]) await succeeds(() => probe(node, later));
      }
      network.publish({ [serviceName]: nodes.map(node => node.ip) });
    },
  });
});
