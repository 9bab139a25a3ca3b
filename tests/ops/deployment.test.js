// Runs conf/compose.yaml and conf/kubernetes.yaml without a container runtime. The environment, the
// mounts and the probes come from those files. Each container is a network and a mount namespace,
// and dnsmasq serves the names. It needs root, dnsmasq, HAProxy and Python's yaml module.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import { test } from "node:test";
import { OUT, PROGRAM, ROOT, patiently, read, run, start, stopAll } from "./group.js";

const SUBNET = "172.29.109";
const NODES = [0, 1, 2];
// A busy machine must not cause elections, and its disk may be nearly full.
const TOLERANT = {
  QUORUMLOG_RAFT_HEARTBEAT_INTERVAL: 300, QUORUMLOG_RAFT_ELECTION_TIMEOUT_MIN: 1000, QUORUMLOG_RAFT_ELECTION_TIMEOUT_MAX: 2000,
  QUORUMLOG_DISK_SPACE_WARNING_LEVEL_RATIO: 100, QUORUMLOG_CLEAN_FILE_FORCIBLY_ENABLE: false,
};
const shell = (script, ...args) => execFileSync("sh", ["-ec", script, "sh", ...args]).toString();
const TO_JSON = "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(open(sys.argv[1])))))";
const yaml = file => JSON.parse(execFileSync("/usr/bin/python3", ["-c", TO_JSON, `${ROOT}/${file}`]));

// A bridge with a DNS server. Clients run in the namespace of the bridge.
class Network {
  constructor(t, name) {
    this.dir = `${OUT}/${name}`;
    fs.rmSync(this.dir, { recursive: true, force: true });
    fs.mkdirSync(this.dir, { recursive: true });
    fs.writeFileSync(`${this.dir}/resolv.conf`, `nameserver ${SUBNET}.1\n`);
    fs.writeFileSync(`${this.dir}/hosts`, "");
    shell('"$1" secret "$2"', PROGRAM, `${this.dir}/secret`);
    const script = `ip link set lo up; ip link add br0 type bridge; ip address add ${SUBNET}.1/24 dev br0; ip link set br0 up
      mount --bind "$0/resolv.conf" /etc/resolv.conf
      exec dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/#/ --addn-hosts="$0/hosts"`;
    this.dns = start("unshare", ["--net", "--mount", "sh", "-ec", script, this.dir], `${this.dir}/dns.log`);
    this.ready = patiently(() => assert.match(read(`${this.dir}/dns.log`), /read .*hosts/));
    this.names = {};
    this.links = 0;
    t.after(stopAll);
  }

  publish(names) {
    const lines = Object.entries(Object.assign(this.names, names)).flatMap(([name, ips]) => ips.map(ip => `${ip} ${name}\n`));
    fs.writeFileSync(`${this.dir}/hosts`, lines.join(""));
    this.dns.kill("SIGHUP");
  }

  client = (...command) => run("nsenter", ["--net", "--mount", "--target", this.dns.pid, ...command]);

  // Sends one message without the lookups of `quorumlog send`, and resolves to the raw response.
  send(address, topic) {
    const extFields = { a: "shop", b: topic, c: "TBW102", d: "4", e: "0", f: "0", g: "0", h: "0", i: "" };
    const header = JSON.stringify({ code: 310, language: "JAVA", version: 513, opaque: 1, extFields });
    const frame = Buffer.from(`${" ".repeat(8)}${header}body`);
    frame.writeUInt32BE(frame.length - 4);
    frame.writeUInt32BE(header.length, 4);
    fs.writeFileSync(`${this.dir}/send`, frame);
    return this.client("bash", "-c", 'exec 3<>"/dev/tcp/${0/://}"; cat "$1" >&3; timeout 2 cat <&3', address, `${this.dir}/send`);
  }

  // Starts a container. `mounts` maps paths below /run and /var/lib to files and directories. As
  // in Docker, the MAC address follows from the IP address.
  container(name, ip, env, mounts, command) {
    const link = `v${this.links++}`;
    const mount = ([to, from]) => `mkdir -p $(dirname ${to}); ${fs.statSync(from).isFile() ? "touch" : "mkdir"} ${to}; mount --bind "${from}" ${to}`;
    const script = `ip link set lo up; ip link add eth0 type veth peer name ${link} netns ${this.dns.pid}
      nsenter --net --target ${this.dns.pid} ip link set ${link} master br0 up
      ip link set eth0 address 02:00:00:00:00:${Number(ip.split(".")[3]).toString(16)}
      ip address add ${ip}/24 dev eth0; ip link set eth0 up; ip route add default via ${SUBNET}.1
      mount --bind "${this.dir}/resolv.conf" /etc/resolv.conf; mount -t tmpfs none /run; mount -t tmpfs none /var/lib
      ${Object.entries(mounts).map(mount).join("\n")}
      exec env -i "$@"`;
    const variables = Object.entries(env).map(pair => pair.join("="));
    const log = `${this.dir}/${name}.log`;
    const child = start("unshare", ["--net", "--mount", "sh", "-ec", script, "sh", ...variables, ...command], log);
    return {
      ip, log,
      exec: (...args) => run("nsenter", ["--net", "--mount", "--target", child.pid, "env", "-i", ...variables, PROGRAM, ...args]),
      // The link is removed first, so that no peer sees its connections close.
      vanish: async () => {
        await this.client("ip", "link", "delete", link);
        if (child.kill("SIGKILL")) await once(child, "exit");
      },
    };
  }

  // Starts a node as the image does, with its volume at `data`.
  node(at, ip, env, data, secret) {
    fs.mkdirSync(`${this.dir}/n${at}`, { recursive: true });
    const mounts = { [data]: `${this.dir}/n${at}`, [secret]: `${this.dir}/secret` };
    return this.container(`n${at}`, ip, { ...env, ...TOLERANT }, mounts, [PROGRAM, "serve", "-c", `${ROOT}/conf/container.conf`]);
  }
}

const says = (attempt, pattern) => patiently(async () => assert.match((await attempt()).text, pattern));
const succeeds = attempt => patiently(async () => {
  const { status, text } = await attempt();
  assert.equal(status, 0, text);
});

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
    await says(() => network.send(platform.groupAddress, "orders"), /"code":1,.*in-sync replicas not enough/);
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
  const haproxy = shell("command -v haproxy").trim();
  network.container("haproxy", balancer, services.haproxy.environment, {}, [haproxy, "-db", "-f", `${ROOT}/conf/haproxy.cfg`]);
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
