// Test fixture: containers on a private network. Each container is a network and a mount namespace,
// so the host's firewall and resolver are never changed. It needs root, dnsmasq and HAProxy.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import { OUT, PROGRAM, ROOT, decode, encode, patiently, read, run, start } from "./group.js";

export const SUBNET = "172.29.109";
// A busy machine must not cause elections, and its disk may be nearly full.
const TOLERANT = {
  QUORUMLOG_RAFT_HEARTBEAT_INTERVAL: 300, QUORUMLOG_RAFT_ELECTION_TIMEOUT_MIN: 1000, QUORUMLOG_RAFT_ELECTION_TIMEOUT_MAX: 2000,
  QUORUMLOG_DISK_SPACE_WARNING_LEVEL_RATIO: 100, QUORUMLOG_CLEAN_FILE_FORCIBLY_ENABLE: false,
};
const shell = (script, ...args) => execFileSync("sh", ["-ec", script, "sh", ...args]).toString();
export const HAPROXY = [shell("command -v haproxy").trim(), "-db", "-f", `${ROOT}/conf/haproxy.cfg`];

// Loads nftables rules for the incoming packets of a process's namespace, replacing earlier rules.
function filter(child, rules) {
  const namespace = pid => fs.readlinkSync(`/proc/${pid}/ns/net`);
  assert.notEqual(namespace(child.pid), namespace("self"), "the process has no namespace yet");
  const table = `table ip faults; delete table ip faults
    table ip faults { chain input { type filter hook input priority 0; ${rules.join("; ")}\n}\n}`;
  // With a rate limit, some rejected packets would only be dropped.
  const script = 'echo 0 > /proc/sys/net/ipv4/icmp_ratemask; nft "$0"';
  execFileSync("nsenter", ["--net", "--target", child.pid, "sh", "-ec", script, table]);
}

// A bridge with a DNS server. Clients run in the namespace of the bridge.
export class Network {
  constructor(t, name) {
    this.children = [];
    this.dir = `${OUT}/${name}`;
    fs.rmSync(this.dir, { recursive: true, force: true });
    fs.mkdirSync(this.dir, { recursive: true });
    fs.writeFileSync(`${this.dir}/resolv.conf`, `nameserver ${SUBNET}.1\n`);
    fs.writeFileSync(`${this.dir}/hosts`, "");
    shell('"$1" secret "$2"', PROGRAM, `${this.dir}/secret`);
    // Without its own MAC address, the bridge would change it when a container comes or goes.
    const script = `ip link set lo up; ip link add br0 address 02:00:00:00:00:01 type bridge; ip address add ${SUBNET}.1/24 dev br0; ip link set br0 up
      mount --bind "$0/resolv.conf" /etc/resolv.conf
      exec dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/#/ --addn-hosts="$0/hosts"`;
    this.dns = this.start("unshare", ["--net", "--mount", "sh", "-ec", script, this.dir], `${this.dir}/dns.log`);
    this.ready = patiently(() => assert.match(read(`${this.dir}/dns.log`), /read .*hosts/));
    this.names = {};
    this.links = 0;
    t.after(() => this.children.forEach(child => child.kill("SIGKILL")));
  }

  // Starts a process that ends with the test.
  start(program, args, log) {
    this.children.push(start(program, args, log));
    return this.children.at(-1);
  }

  // Lists a DNS server that drops every query before the server that works.
  async addSilentDnsServer() {
    await this.client("ip", "address", "add", `${SUBNET}.3/24`, "dev", "br0");
    filter(this.dns, [`ip daddr ${SUBNET}.3 drop`]);
    fs.writeFileSync(`${this.dir}/resolv.conf`, `nameserver ${SUBNET}.3\nnameserver ${SUBNET}.1\n`);
  }

  publish(names) {
    const lines = Object.entries(Object.assign(this.names, names)).flatMap(([name, ips]) => ips.map(ip => `${ip} ${name}\n`));
    fs.writeFileSync(`${this.dir}/hosts`, lines.join(""));
    this.dns.kill("SIGHUP");
  }

  client = (...command) => run("nsenter", ["--net", "--mount", "--target", this.dns.pid, ...command]);

  // Sends one request, and resolves to the response. As for a command, `status` is 0 on success,
  // and `text` describes the result.
  async call(address, code, fields, body = "", timeout = 5e3) {
    const relay = ["bash", "-ec", 'exec 3<>"/dev/tcp/${0/://}"; cat >&3; exec cat <&3', address];
    const child = spawn("nsenter", ["--net", "--mount", "--target", this.dns.pid, ...relay], { timeout });
    child.stdin.on("error", () => {}).end(encode(code, fields, body));
    const reply = await decode(child.stdout).catch(error => ({ code: null, remark: error.message }));
    child.kill();
    return { ...reply, status: reply.code, text: `code ${reply.code}: ${reply.remark ?? ""}` };
  }

  // Sends one message to queue 0, without the lookups of `quorumlog send`.
  send = (address, topic) => this.call(address, 310, { a: "shop", b: topic, c: "TBW102", d: 4, e: 0, f: 0, g: 0, h: 0, i: "" }, "body");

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
    const child = this.start("unshare", ["--net", "--mount", "sh", "-ec", script, "sh", ...variables, ...command], log);
    return {
      name, ip, log, link, pid: child.pid,
      filter: (...rules) => filter(child, rules),
      exec: (...args) => run("nsenter", ["--net", "--mount", "--target", child.pid, "env", "-i", ...variables, PROGRAM, ...args]),
      // Ends only the process. An open file keeps the namespace, which then refuses connections.
      kill: async signal => {
        fs.openSync(`/proc/${child.pid}/ns/net`);
        if (child.kill(signal)) await once(child, "exit");
      },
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

export const says = (attempt, pattern) => patiently(async () => assert.match((await attempt()).text, pattern));
export const succeeds = attempt => patiently(async () => {
  const { status, text } = await attempt();
  assert.equal(status, 0, text);
});
