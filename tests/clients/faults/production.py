"""Sets up three machines by the production page, and measures what clients notice of faults."""

import argparse
import contextlib
import json
import os
import sys
import time
from itertools import pairwise

import admin
import failover
import grpc_traffic
import hosts
import network
from failover import NODES
from network import shell, wait_until
from traffic import BUILD, Program, Traffic, order_problems

OUT = BUILD / "last-run/production"
GROUP_ADDRESS = "10.0.0.10"
BROKER = f"{GROUP_ADDRESS}:10911"
PAGE = "docs/guides/deployment.md"
CLIENTS = ["java-5", "java-4", "go", "grpc-java"]
# Each sending role, and the role that receives its messages.
REMOTING_FLOWS = {"producer": "push-consumer", "ordered-producer": "orderly-consumer",
                  "async-producer": "async-consumer"}
GRPC_FLOWS = {"plain-send": "plain-receive", "ordered-send": "ordered-receive"}
# The holder has the group address. "both" is a holder that leads, and "idle" has neither role.
TARGETS = ["leader", "holder", "both", "idle"]
# Every probe of conf/keepalived.conf notices a fault or its repair within this time.
SETTLE_SECONDS = 6
BACKLOG_MIB = 30
# A producer has one send in flight. Its next connection can still reach the old holder, or a
# machine that loses the VRRP election.
FAILURES_PER_MOVE = 3


@contextlib.contextmanager
def killed(host):
    host.run("systemctl kill -s KILL quorumlog && systemctl stop quorumlog")
    yield
    host.run("systemctl start quorumlog")


@contextlib.contextmanager
def paused(host):
    host.run("systemctl kill -s STOP quorumlog")
    yield
    host.run("systemctl kill -s CONT quorumlog")


@contextlib.contextmanager
def silent(host):
    """Drops every frame, including ARP. The machine's link stays up."""
    shell(f"ip link set to-{host.address} nomaster")
    yield
    shell(f"ip link set to-{host.address} master switch")


@contextlib.contextmanager
def cut_off(host):
    """Drops all IP packets between a machine and its peers, including VRRP. Clients reach it."""
    host.drop_packets([address for address in NODES if address != host.address])
    yield
    host.accept_packets()


FAULTS = {"kill": killed, "pause": paused, "silence": silent, "cut": cut_off}
STEPS = [*(f"{fault}:{target}" for target in TARGETS for fault in FAULTS),
         "majority:kill", "majority:silence", "catch-up", "restart"]


def set_up(machines, client_names):
    """Executes the production page, and gives the admin's credentials to later commands."""
    commands = hosts.commands_of(PAGE, "Deploy three nodes")
    if "go" in client_names:
        # The page prescribes this option for Go v2.1.2, which has no TLS.
        commands = commands.replace("quorumlog init ",
                                    "quorumlog init --set tls.server.mode=permissive ")
    # The machines share the root directory with the real machine.
    hosts.execute(commands.replace(" /backup/", " /var/backups/"), OUT)
    starts = sorted(host.starts("quorumlog") for host in machines)
    if starts != [1, 1, 2]:
        sys.exit(f"error: only the drill may restart a node, but the starts were {starts}")
    log_in(OUT / "prod/client.conf")


def all_nodes(port):
    return ";".join(f"{address}:{port}" for address in NODES)


def remove_group_address(machines):
    for host in machines:
        host.run("sed -i /^brokerGroupAddress/d /etc/quorumlog/broker.conf")
        host.run("systemctl restart quorumlog")
    os.environ.update(NAMESRV_ADDR=all_nodes(9876), GRPC_ADDR=all_nodes(8081))


def log_in(file):
    """Makes all commands and clients use the user in a client configuration."""
    pairs = (line.partition("=") for line in file.read_text().splitlines())
    keys = {key.strip(): value.strip() for key, _, value in pairs}
    os.environ.update(
        QUORUMLOG_CLIENT_CONFIG=str(file), CLIENT_TLS="true",
        QUORUMLOG_ACCESS_KEY=keys["accessKey"], QUORUMLOG_SECRET_KEY=keys["secretKey"],
        GRPC_USER=keys["accessKey"], GRPC_PASSWORD=keys["secretKey"],
        NAMESRV_ADDR=f"{GROUP_ADDRESS}:9876", GRPC_ADDR=f"{GROUP_ADDRESS}:8081")


def start_client(name):
    if name == "grpc-java":
        admin.make(f"{name}-plain", "NORMAL", '{"retryMaxTimes": 16}')
        admin.make(f"{name}-ordered", "FIFO", '{"retryMaxTimes": 16}')
        command = [*grpc_traffic.LIBRARIES["java"].command, name, "plain:1:50", "ordered:1:50"]
        return Program(name, command, OUT, cwd=OUT)
    for topic in ["plain", "ordered", "async"]:
        admin.create_topic(BROKER, f"{name}-{topic}")
        admin.create_group(BROKER, f"{name}-{topic}")
    if name == "go":
        return Program(name, ["env", "-u", "CLIENT_TLS", BUILD / "go.traffic", name, "sends"], OUT)
    return Traffic(name, "sends", OUT)


def flows(client):
    return GRPC_FLOWS if client.name == "grpc-java" else REMOTING_FLOWS


def roles(client):
    return [*flows(client), *flows(client).values()]


def longest_pause(client, role, since):
    return max(after - max(before, since) for times in failover.streams(client, role)
               for before, after in pairwise(times) if after > since)


def failures(client, role, since):
    return [event for event in client.failed[role] if event.ended > since]


class Group:
    """The machines of a deployed group. A subclass defines `wait_for_clients`."""

    def __init__(self, machines):
        self.machines = machines

    def name(self, host):
        return f"n{self.machines.index(host)}"

    def others(self, *excluded):
        return [host for host in self.machines if host not in excluded]

    def leader(self):
        """Waits until the group is healthy, and returns the leader's machine."""
        def attempt():
            body = admin.call(f"{NODES[0]}:10911", network.GET_RUNTIME_INFO, report="group")
            report = json.loads(body)
            if report["health"]["state"] != "healthy":
                raise OSError(report["health"]["summary"])
            return self.machines[int(report["leader"][1:])]

        return admin.patiently(attempt, network.PATIENCE)

    def holder(self):
        """Waits until exactly one machine has the group address, and returns that machine."""
        def attempt():
            holders = [host for host in self.machines if host.has_address(GROUP_ADDRESS)]
            if len(holders) != 1:
                raise OSError(f"{len(holders)} machines have the group address")
            return holders[0]

        return admin.patiently(attempt)

    def choose(self, target):
        """Moves the leadership so that a machine fits `target`, and returns that machine."""
        holder = self.holder()
        leader = self.leader()
        if (leader is holder) != (target == "both"):
            leader = holder if target == "both" else self.others(holder)[0]
            shell(f"quorumlog leader transfer {self.name(leader)}")
            self.wait_for_clients()
        return {"leader": leader, "idle": self.others(leader, holder)[0]}.get(target, holder)

    def restart_by_runbook(self, host, out):
        commands = hosts.commands_of("docs/guides/runbooks.md", "Restart a group")
        script = commands.replace("n1", self.name(host)).replace(NODES[1], host.address)
        hosts.execute(f". prod/admin.env\n{script}", out)


class Run(Group):
    """A deployed group with running clients. `problems` collects the failed checks."""

    def __init__(self, machines, client_names):
        super().__init__(machines)
        self.problems = []
        self.leader()
        self.holder()
        admin.patiently(lambda: admin.create_topic(BROKER, "probe"))
        self.clients = [start_client(name) for name in client_names]
        self.wait_for_clients()

    def wait_for_clients(self):
        """Waits until every role has made progress."""
        since = time.time() + 0.5

        def stalled():
            names = []
            for client in self.clients:
                client.read()
                for role in roles(client):
                    streams = failover.streams(client, role)
                    if any(not times or times[-1] < since for times in streams):
                        names.append(f"{client.name} {role}")
            return names and f"these clients make no progress: {', '.join(names)}"

        time.sleep(1)
        wait_until(stalled)

    def settle(self):
        time.sleep(SETTLE_SECONDS)
        self.wait_for_clients()

    @contextlib.contextmanager
    def measuring(self, title, failures_max=None):
        """Surrounds a fault and its repair, and prints each role's pause and failed sends."""
        holder = self.holder()
        print(f"{time.strftime('%T')} {title}: {self.name(self.leader())} leads, and "
              f"{self.name(holder)} has the address")
        since = time.time()
        yield
        self.leader()
        self.settle()
        print(f"  afterwards, {self.name(self.holder())} has the address")
        for client in self.clients:
            cells = []
            for role in roles(client):
                failed = failures(client, role, since)
                suffix = f" ({len(failed)} failed)" if failed else ""
                cells.append(f"{role} {longest_pause(client, role, since):.1f} s{suffix}")
                if failures_max is not None and len(failed) > failures_max:
                    self.problems.append(f"{title}: {client.name} {role}{suffix}: {failed[0]}")
            print(f"  {client.name:10}{', '.join(cells)}")

    def single_fault(self, fault, target):
        host = self.choose(target)
        with self.measuring(f"{fault}:{target}", 0 if target == "idle" else None):
            with FAULTS[fault](host):
                self.settle()

    def majority(self, fault):
        """Takes the holder and the leader away. The last node must refuse sends at the address."""
        leader = self.choose("leader")
        holder = self.holder()

        def unrefused():
            since = time.time() - SETTLE_SECONDS
            for client in self.clients:
                client.read()
                errors = [event.detail for event in failures(client, roles(client)[0], since)]
                if not any("in-sync replicas not enough" in error for error in errors):
                    return f"{client.name} does not receive the refusal: {errors[-1:]}"
            return None

        with self.measuring(f"majority:{fault}"), FAULTS[fault](leader), FAULTS[fault](holder):
            time.sleep(2 * SETTLE_SECONDS)
            wait_until(unrefused)

    def catch_up(self):
        """Stops the holder's keepalived during a refill. The third machine must take over."""
        wiped = self.choose("idle")
        holder = self.holder()
        [successor] = self.others(wiped, holder)
        with self.measuring("catch-up"):
            with killed(wiped):
                wiped.run("rm -r /var/lib/quorumlog/store")
                for _ in range(BACKLOG_MIB):
                    admin.send(BROKER, "probe", os.urandom(1 << 20))
                shell(f"tc qdisc add dev to-{wiped.address} root "
                      "tbf rate 8mbit burst 64kb latency 20ms")
            time.sleep(SETTLE_SECONDS)
            holder.run("systemctl stop keepalived")
            for _ in range(10 * SETTLE_SECONDS):
                if wiped.has_address(GROUP_ADDRESS):
                    sys.exit("error: a node has taken the address during its catch-up")
                time.sleep(0.1)
            if self.holder() is not successor:
                sys.exit("error: the ready node has not taken the address")
            status = wiped.run("curl -so /dev/null -w '%{http_code}' 127.0.0.1:5557/readyz")
            if status != "503":
                sys.exit("error: the refill has ended too early: raise BACKLOG_MIB")
            holder.run("systemctl start keepalived")
            shell(f"tc qdisc del dev to-{wiped.address} root")

    def restart(self, has_group_address):
        """Executes the runbook. Only the sends in flight while the address moves may fail."""
        holder = self.holder()
        for host in [*self.others(holder), holder]:
            failures_max = FAILURES_PER_MOVE if has_group_address and host is holder else 0
            with self.measuring(f"restart of {self.name(host)}", failures_max):
                self.restart_by_runbook(host, OUT)

    def check_deliveries(self, client):
        """Waits until every acknowledged message has been consumed, and checks the order."""
        for sender, receiver in flows(client).items():
            count = client.wait_for_delivery(sender, receiver)
            print(f"{client.name} {receiver} has received all {count} acknowledged messages")
        if flows(client) is REMOTING_FLOWS:
            self.problems += order_problems(client)


def arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--steps", nargs="*", choices=[*STEPS, "all"],
                        default=["kill:both", "cut:holder", "cut:idle", "majority:silence"])
    parser.add_argument("--clients", nargs="+", choices=CLIENTS, default=CLIENTS)
    parser.add_argument("--write-fronts", action="store_true",
                        help="give the routes write fronts instead of the group address")
    return parser.parse_args()


def main():
    args = arguments()
    network.enter(OUT)
    hosts.install(args.binary, OUT)
    machines = [hosts.Host(address, OUT) for address in NODES]
    set_up(machines, args.clients)
    if args.write_fronts:
        remove_group_address(machines)
    run = Run(machines, args.clients)
    for step in STEPS if "all" in args.steps else args.steps:
        match step.split(":"):
            case ["catch-up"]:
                run.catch_up()
            case ["restart"]:
                run.restart(has_group_address=not args.write_fronts)
            case ["majority", fault]:
                run.majority(fault)
            case [fault, target]:
                run.single_fault(fault, target)
    for client in run.clients:
        run.check_deliveries(client)
    return grpc_traffic.exit_status(run.problems)


if __name__ == "__main__":
    sys.exit(main())
