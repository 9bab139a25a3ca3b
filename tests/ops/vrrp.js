// Tests both keepalived files against foreign advertisements, crashes and late networks. systemd runs
// keepalived's own unit, and all HTTP probes succeed. It needs root, dnsmasq, HAProxy and arping.
//
//   node --test tests/ops/vrrp.js

import assert from "node:assert/strict";
import fs from "node:fs";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { ROOT, patiently, read, run } from "./group.js";
import { Network, SUBNET, succeeds } from "./network.js";

const GROUP_IP = `${SUBNET}.10`;
const STRANGER = `${SUBNET}.1`;
const SYSTEMD = `${ROOT}/tests/ops/systemd`;
const PREVIOUS_RELEASE = read(".ci/run").match(/^previous_release=(.*)/m)[1];
// A standby that misses the advertisements takes the address within this time.
const TAKEOVER_MS = 4e3;
const PROBES = `frontend probes
  mode http
  timeout client 5s
  bind :5556-5557
  http-request return status 200
`;

class Machine {
  async boot(t, network, ip, peers) {
    Object.assign(this, { network, peers, dir: `${network.dir}/${ip}` });
    const dropIns = `${this.dir}/keepalived.service.d`;
    fs.mkdirSync(dropIns, { recursive: true });
    fs.copyFileSync("/lib/systemd/system/keepalived.service", `${this.dir}/keepalived.service`);
    fs.writeFileSync(`${dropIns}/quorumlog.conf`, read("conf/keepalived-restart.conf"));
    fs.writeFileSync(`${dropIns}/test.conf`, `[Service]
      # keepalived notifies only the system manager.
      Type=exec
      EnvironmentFile=
      Environment=DAEMON_ARGS=--log-console
      StandardOutput=append:${this.dir}.log`);
    fs.writeFileSync(`${this.dir}/probes.cfg`, PROBES);
    const env = { PATH: process.env.PATH, XDG_RUNTIME_DIR: "/run", SYSTEMD_UNIT_PATH: this.dir };
    const cgroup = `quorumlog-test-${crypto.randomUUID()}`;
    Object.assign(this, network.container(ip, ip, env, {}, [SYSTEMD, "start", cgroup]));
    t.after(() => succeeds(() => run("unshare", ["--mount", SYSTEMD, "clean", cgroup])));
    // An earlier command would run in the namespaces of the host.
    await patiently(() => assert.match(read(this.log), /systemd has started/));
    await this.shell(`mount --bind "${this.dir}" /etc/keepalived; haproxy -D -f /etc/keepalived/probes.cfg`);
    return this;
  }

  async shell(script) {
    const namespaces = ["--net", "--mount", `--pid=/proc/${this.pid}/ns/pid_for_children`, "--target", this.pid];
    const { status, text } = await run("nsenter", [...namespaces, "env", "XDG_RUNTIME_DIR=/run", "sh", "-ec", script]);
    assert.equal(status, 0, `${script}: ${text}`);
    return text;
  }

  configure(text) {
    const [first, second] = this.peers;
    const values = { GROUP_ADDRESS: GROUP_IP, OWN_ADDRESS: this.ip, OTHER_MACHINE: first, PEER_1: first, PEER_2: second };
    const edit = (line, name) => (values[name] ? `$${name}=${values[name]}` : line);
    fs.writeFileSync(`${this.dir}/keepalived.conf`, text.replace(/^\$(\w+)=.*/gm, edit));
  }

  systemctl = verb => this.shell(`systemctl --user ${verb} keepalived`);
  states = () => read(this.log).match(/(?<=Entering )\w+(?= STATE)|Starting Keepalived|Stopping/gi) ?? [];
  hasAddress = async () => (await this.shell("ip address show dev eth0")).includes(`${GROUP_IP}/`);
  addOwnAddress = () => this.shell(`ip address add ${this.ip}/24 dev eth0`);

  // Stops keepalived, and leaves the interface with only an address that no peer knows.
  async stopWithOtherAddress() {
    await this.systemctl("stop");
    await this.shell(`ip address flush dev eth0; ip address add ${SUBNET}.99/24 dev eth0`);
  }

  async addInterface() {
    await succeeds(() => this.network.client("ip", "link", "add", this.link, "up", "master", "br0", "type", "veth", "peer", "eth0", "netns", this.pid));
    await this.shell("echo 1 >/proc/sys/net/ipv4/conf/eth0/arp_notify; ip link set eth0 up");
  }
}

class Group {
  async start(t, name, text, size) {
    this.network = new Network(t, name);
    await this.network.ready;
    const ips = Array.from({ length: size }, (_, at) => `${SUBNET}.${21 + at}`);
    this.machines = await Promise.all(ips.map(ip => new Machine().boot(t, this.network, ip, ips.filter(peer => peer !== ip))));
    for (const machine of this.machines) {
      machine.configure(text);
      await machine.systemctl("start");
    }
    return this;
  }

  others = machine => this.machines.filter(other => other !== machine);

  // Waits until one machine has the address and all others stand by. Returns the holder.
  holder = () => patiently(async () => {
    const states = this.machines.map(machine => machine.states().at(-1));
    assert.deepEqual(states.filter(state => state !== "BACKUP"), ["MASTER"]);
    const addresses = await Promise.all(this.machines.map(machine => machine.hasAddress()));
    assert.deepEqual(addresses, states.map(state => state === "MASTER"));
    return this.machines[states.indexOf("MASTER")];
  });

  // Checks that no machine changes its state or reloads during or after `action`.
  async isStable(action) {
    const holder = await this.holder();
    const history = () => this.machines.map(machine => [machine.states(), read(machine.log).match(/Reloading \.+/g)]);
    const before = history();
    await action?.(holder);
    await sleep(TAKEOVER_MS);
    assert.deepEqual(history(), before);
  }

  // Checks that `machine` can take the address, and that the others accept its advertisements.
  async movesTo(machine) {
    await this.holder();
    await Promise.all(this.others(machine).map(other => other.systemctl("stop")));
    await patiently(async () => assert.ok(await machine.hasAddress(), "the address has not moved"));
    await Promise.all(this.others(machine).map(other => other.systemctl("start")));
    await this.isStable();
    assert.equal((await this.holder()).ip, machine.ip);
  }

  advertise(source, targets, ...options) {
    const ips = targets.map(target => target.ip);
    return succeeds(() => this.network.client("python3", `${ROOT}/tests/ops/advertise.py`, GROUP_IP, source, ...ips, ...options));
  }
}

const CASES = {
  "a stranger's advertisement has no effect": group =>
    group.isStable(() => group.advertise(STRANGER, group.machines)),

  "a stream of rejected advertisements has no effect": group =>
    group.isStable(holder => group.advertise(STRANGER, [holder], "--count", 80)),

  "an advertisement with the old checksum has no effect": group =>
    group.isStable(holder => group.advertise(STRANGER, group.others(holder), "--old-checksum")),

  "a forged source behind a router has no effect": group =>
    group.isStable(holder => group.advertise(holder.peers[0], [holder], "--ttl", 254)),

  // This documented limitation also proves that the packets of the other cases are valid.
  async "a forged source in the subnet removes the address until a restart"(group) {
    const holder = await group.holder();
    await Promise.all(group.machines.map(machine => group.advertise(machine.peers[0], [machine], "--count", 40)));
    await sleep(TAKEOVER_MS);
    for (const machine of group.machines) assert.ok(!(await machine.hasAddress()));
    await holder.systemctl("restart");
    await group.holder();
  },

  async "a killed keepalived restarts, and leaves no address behind"(group) {
    const holder = await group.holder();
    const seen = holder.states().length;
    // A child process that notices the death of its parent would remove the address.
    await holder.systemctl("kill --signal STOP");
    await holder.systemctl("kill --signal KILL");
    await patiently(() => assert.ok(holder.states().length > seen, "keepalived has not restarted"));
    await group.movesTo(holder);
  },

  async "the machine's address is the second of its interface, and appears late"(group) {
    const [machine] = group.others(await group.holder());
    await machine.stopWithOtherAddress();
    await machine.systemctl("start");
    await sleep(3e3);
    await machine.addOwnAddress();
    await group.movesTo(machine);
    await group.movesTo(group.others(machine)[0]);
  },

  async "the interface appears late"(group) {
    const [machine] = group.others(await group.holder());
    await machine.systemctl("stop");
    await machine.shell("ip link delete eth0");
    await machine.systemctl("start --no-block");
    // By default, systemd gives up after five starts within this time.
    await sleep(10e3);
    await machine.addInterface();
    await machine.addOwnAddress();
    await group.movesTo(machine);
  },

  async "the interface is created again"(group) {
    const machine = await group.holder();
    await machine.shell("ip link delete eth0");
    await machine.addInterface();
    await sleep(3e3);
    await machine.addOwnAddress();
    await group.movesTo(machine);
  },
};

for (const [file, size] of [["keepalived.conf", 3], ["haproxy-keepalived.conf", 2]]) {
  describe(file, { concurrency: 3 }, () => {
    const text = read(`conf/${file}`);
    for (const [at, [name, check]] of Object.entries(CASES).entries()) {
      test(name, async t => check(await new Group().start(t, `vrrp/${file}-${at}`, text, size)));
    }

    test("the file replaces that of the previous release on one machine at a time", async t => {
      const previous = await run("git", ["-C", ROOT, "show", `${PREVIOUS_RELEASE}:conf/${file}`]);
      assert.equal(previous.status, 0, previous.text);
      const group = await new Group().start(t, `vrrp/${file}-upgrade`, previous.text, size);
      // The changelog starts with the machine whose address is the second of its interface.
      await group.machines[0].stopWithOtherAddress();
      await group.machines[0].addOwnAddress();
      for (const machine of group.machines) {
        machine.configure(text);
        await machine.systemctl("restart");
        await group.movesTo(machine);
        await group.movesTo(group.machines.at(-1));
      }
    });
  });
}
