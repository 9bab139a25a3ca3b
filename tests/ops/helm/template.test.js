// Checks the output of `helm template`, and runs the default group without Kubernetes.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { read, run } from "../group.js";
import { exercise } from "../lifecycle.js";
import { Network, says, succeeds } from "../network.js";
import { CHART, VALUES, environment, output } from "./kubernetes.js";

const TO_JSON = "import json, sys, yaml; print(json.dumps([each for each in yaml.safe_load_all(sys.stdin) if each]))";
const template = (values, release = "mq") => run("helm", ["template", release, CHART, "-n", "shop", "-f", "-"], JSON.stringify({ image: { repository: "quorumlog" }, ...values }));
const render = async (values, release) => JSON.parse(execFileSync("/usr/bin/python3", ["-c", TO_JSON], { input: await output(template(values, release)) }));

test("the chart passes helm lint, and has the version of the program", async () => {
  for (const values of ["--set=image.repository=quorumlog", `--values=${VALUES}`]) await output(run("helm", ["lint", "--strict", CHART, values]));
  const [, version] = read("Cargo.toml").match(/^version = "(.*)"/m);
  assert.ok(read(`${CHART}/Chart.yaml`).includes(`\nversion: ${version}\nappVersion: ${version}\n`));
});

test("mistakes in the values are rejected", async () => {
  const [security, external] = [{ enabled: true }, { host: "mq.example.com" }];
  for (const [values, reason] of [
    [{ image: {} }, /Set image.repository/],
    [{ security: { enable: true } }, /enable.* not allowed/],
    [{ groups: [{ name: "a", voters: 2 }] }, /voters.*must be one of/],
    [{ groups: [{ name: "a", voters: 5, witness: true }] }, /Set voters to 3/],
    [{ groups: [{ name: "a".repeat(42) }] }, /exceeds 44/],
    [{ groups: [{ name: "a" }, { name: "A" }] }, /mq-a is used twice/],
    [{ groups: [{ name: "a", external }] }, /needs security.enabled/],
    [{ security, groups: [{ name: "a", external }, { name: "b", external }] }, /:10911 is used twice/],
    [{ security, groups: [{ name: "a", external: { ...external, type: "NodePort" } }] }, /Set external.ports.broker/],
    [{ security, monitoring: { podMonitor: true } }, /Set monitoring.loginSecretName/],
    [{ config: { dleger_self_id: "n0" } }, /The chart sets/],
    [{ image: { repository: "quorumlog@sha256:0123" } }, /Set image.tag/],
    [{ security, groups: [{ name: "a", external: { host: "mq:10911" } }] }, /is not a host/],
    [{ security, groups: [{ name: "a", external: { host: "fd00::1" } }] }, /IPv6 in brackets/],
    [{ security, groups: [{ name: "a", external: { ...external, ports: { grpc: 10912 } } }] }, /already use port 10912/],
  ]) await assert.rejects(render(values), reason);
  for (const release of ["1mq", "mq.prod"]) await assert.rejects(render({}, release), /The release name/);
});

test("a parent's condition, a registry port, IPv6 and a name that is a YAML boolean are accepted", async () => {
  const groups = [{ name: "a", external: { host: "[fd00::1]" } }];
  const objects = await render({ enabled: true, image: { repository: "localhost:5000/quorumlog" }, security: { enabled: true }, groups }, "no");
  for (const { metadata } of objects) assert.match(metadata.name, /^no/);
});

test("a group overrides the common keys, and numbers keep their digits", async () => {
  const objects = await render({ config: { slaveReadEnable: true, fileReservedBytes: 2 ** 40 }, groups: [{ name: "a", config: { slave_read_enable: false } }] });
  const { metadata, spec } = objects.find(object => object.kind === "StatefulSet").spec.template;
  const env = environment(spec.containers[0], metadata);
  assert.deepEqual([env.QUORUMLOG_SLAVEREADENABLE, env.QUORUMLOG_FILERESERVEDBYTES], ["false", "1099511627776"]);
});

test("the default group survives changes of its addresses", async t => {
  const objects = await render({});
  const set = objects.find(object => object.kind === "StatefulSet");
  const [service, headless] = ["mq-broker-a", "mq-nodes"].map(name => objects.find(object => object.kind === "Service" && object.metadata.name === name));
  const [pod] = set.spec.template.spec.containers;
  assert.deepEqual([headless.metadata.name, headless.spec.publishNotReadyAddresses, set.spec.podManagementPolicy], [set.spec.serviceName, true, "Parallel"]);
  const network = new Network(t, "helm-default");
  await network.ready;
  const probe = (node, { httpGet }) => {
    const { containerPort } = pod.ports.find(port => port.name === httpGet.port);
    return network.client("curl", "-sS", "--fail-with-body", "-m", 2, "--noproxy", "*", `http://${node.ip}:${containerPort}${httpGet.path}`);
  };
  const serviceName = `${service.metadata.name}.shop.svc`;
  await exercise(t, network, {
    groupAddress: `${serviceName}:10911`,
    start(at, ip) {
      const metadata = { name: `${set.metadata.name}-${at}`, labels: { "apps.kubernetes.io/pod-index": at } };
      // Kubernetes injects such variables unless enableServiceLinks is false.
      const env = { QUORUMLOG_PORT: "tcp://10.96.0.7:9876", QUORUMLOG_SERVICE_HOST: "10.96.0.7", QUORUMLOG_PORT_9876_TCP_PORT: 9876 };
      Object.assign(env, environment(pod, metadata, ip));
      const [data, secret] = pod.volumeMounts.map(mount => mount.mountPath);
      return network.node(at, ip, env, data, `${secret}/cluster.secret`);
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
