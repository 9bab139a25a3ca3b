"""Machines and broker groups in network namespaces.

A suite runs in private network, mount and process namespaces, so the addresses are always free and
nothing outlives the suite. The suite and its clients have the address CLIENTS.
"""

import atexit
import json
import os
import shutil
import subprocess
import sys
import time

import admin
import launcher

CLIENTS = "10.0.0.100"
GET_RUNTIME_INFO = 28
PATIENCE = 120


def shell(script):
    return subprocess.check_output(["sh", "-ec", script], text=True)


def enter(out):
    """Restarts this program in private namespaces, creates the network, and empties the folder `out`."""
    if os.getpid() != 1:
        if os.geteuid() != 0:
            sys.exit("error: this suite creates network namespaces: run it as root")
        os.execvp("unshare", ["unshare", "--net", "--pid", "--mount-proc", "--kill-child", sys.executable, "-u", *sys.argv])
    shutil.rmtree(out, ignore_errors=True)
    out.mkdir(parents=True)
    atexit.register(shutil.rmtree, out / "store", ignore_errors=True)
    shell(f"""mkdir -p /run/netns; mount -t tmpfs tmpfs /run/netns; ip link set lo up
              ip link add name switch address 02:00:00:00:00:01 type bridge
              ip address add {CLIENTS}/24 dev switch; ip link set switch up""")


def wait_until(missing):
    """Waits until `missing` returns nothing. Otherwise its result describes the failure.

    A request that fails with OSError is repeated.
    """
    deadline = time.monotonic() + PATIENCE
    while problem := admin.patiently(missing):
        if time.monotonic() > deadline:
            sys.exit(f"error: after {PATIENCE} s, {problem}")
        time.sleep(0.2)


def secure(binary, out):
    """Returns the settings that enforce TLS and authentication, and configures the clients for them."""
    subprocess.run([binary, "secret", out / "cluster.secret"], check=True, capture_output=True)
    os.environ.update(QUORUMLOG_ACCESS_KEY="root", QUORUMLOG_SECRET_KEY="password-of-root", CLIENT_TLS="true")
    return {"clusterSecretFile": out / "cluster.secret", "tls.server.mode": "enforcing", "authenticationEnabled": "true",
            "authorizationEnabled": "true", "initAuthenticationUser": '{"username":"root","password":"password-of-root"}'}


class Machine(launcher.Server):
    """A network namespace that runs one server."""

    # Whether the server gets more CPU time than other processes.
    is_preferred = True

    def __init__(self, address, command, log):
        self.address = address
        shell(f"""ip netns add {address}; ip link add name to-{address} type veth peer name eth0 netns {address}
                  ip link set to-{address} master switch up; ip -n {address} address add {address}/24 dev eth0
                  ip -n {address} link set eth0 up; ip -n {address} link set lo up""")
        self.inside = f"nsenter --net=/run/netns/{address}"
        # A JVM that is starting must not take the CPU from the servers. Linux may divide the
        # CPU between process sessions first, so each server has its own.
        priority = ["nice", "-n", "-5"] if self.is_preferred else []
        super().__init__([*priority, *self.inside.split(), *command], log,
                         start_new_session=self.is_preferred)

    def start(self):
        super().start()
        if self.is_preferred:
            # The nice value of a process counts only within its session.
            launcher.set_session_nice(self.process, -5)

    def drop_packets(self, peers):
        """Drops all packets from and to the addresses `peers`."""
        shell(f"""{self.inside} nft 'table ip fault {{
            chain in {{ type filter hook input priority 0; ip saddr {{ {", ".join(peers)} }} drop; }}
            chain out {{ type filter hook output priority 0; ip daddr {{ {", ".join(peers)} }} drop; }}; }}'""")

    def accept_packets(self):
        shell(f"{self.inside} nft delete table ip fault")

    def connections_to(self, node):
        """Returns the number of connections to the broker port of `node`."""
        return len(shell(f"{self.inside} ss -Htn state established dst {node.address}:10911").splitlines())


class Group:
    """Three nodes with default ports and timeouts. The data is in the folder `out`/store/`name`."""

    def __init__(self, binary, out, name, addresses, **settings):
        self.name, self.nodes = name, []
        peers = [f"{address}:40911" for address in addresses]
        for n, address in enumerate(addresses):
            keys = dict(brokerName=name, brokerIP1=address, storePathRootDir=out / "store" / name / f"n{n}",
                        **launcher.dledger_keys(name, peers, n),
                        adminWhitelist="10.0.0.0/24", **settings)
            file = out / f"{name}-n{n}.conf"
            command = launcher.prepare_node(binary, file, keys)
            self.nodes.append(Machine(address, command, file.with_suffix(".log")))

    def running(self):
        return [node for node in self.nodes if node.process.poll() is None]

    def leader(self):
        """Returns the leader, which the first running node names. Raises OSError without one."""
        name = self.report().get("leader")
        if not name or self.nodes[int(name[1:])] not in self.running():
            raise OSError(f"{self.name} has no leader")
        return self.nodes[int(name[1:])]

    def elect(self, candidates):
        """Restarts leaders until one of the nodes `candidates` is the leader."""
        while (leader := self.roles()[0]) not in candidates:
            leader.kill()
            admin.patiently(self.leader)
            leader.start()

    def report(self):
        """Returns the group's status from the first running node."""
        node = next(iter(self.running()), None)
        if not node:
            sys.exit(f"error: no node of {self.name} is running: see {self.nodes[0].log}")
        return json.loads(admin.call(f"{node.address}:10911", GET_RUNTIME_INFO, report="group"))

    def wait_for(self, state):
        """Waits for a health state, and returns the status."""
        report = {}

        def differs():
            report.update(self.report())
            return report["health"]["state"] != state and f"{self.name} is not {state}: {report['health']['summary']}"

        wait_until(differs)
        return report

    def roles(self):
        """Waits until the group is healthy, and returns the leader and the followers."""
        leader = self.nodes[int(self.wait_for("healthy")["leader"][1:])]
        return leader, [node for node in self.nodes if node is not leader]
