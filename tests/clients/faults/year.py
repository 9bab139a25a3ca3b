"""Rehearses a team's first year with one running application. See docs/internals/first-year.md."""

import argparse
import contextlib
import os
import shlex
import signal
import sys
import time
from collections import namedtuple

import admin
import grpc_traffic
import hosts
import network
import production
import traffic
import year_rocketmq as rocketmq
from failover import NODES
from network import shell, wait_until
from year_ledger import KINDS, Ledger, describe, longest_pause

sys.path.append(str(hosts.ROOT / "tests/benches/reference"))
from disk import Disk

OUT = traffic.BUILD / "last-run/year"
PAGE = hosts.ROOT / "docs/internals/first-year.md"
RUNBOOKS = "docs/guides/runbooks.md"
NEW_NAME = "broker-q"
MOUNT_POINT = "/var/lib/quorumlog"
WORKERS = 8
# Each step is a method of Year.
STEPS = {"move": "Move", "silence": "Silent machine", "disk": "Disk replacement",
         "majority": "Majority down", "recovery": "Majority lost", "backup": "Backup",
         "restart": "Rolling restart"}
STEP_SECONDS_MAX = 900
ORDERED_PAUSE_SECONDS_MAX = 90
# This time includes a route refresh, a transaction check, and the expiry of a queue lock.
OUTAGE_SECONDS = 40
# The times are in seconds since the epoch.
Period = namedtuple("Period", "title begun ended")


def log(text):
    print(f"{time.strftime('%T')} {text}")


def table(heads, rows):
    lines = [heads, ["---"] * len(heads), *rows]
    return "".join(f"| {' | '.join(map(str, cells))} |\n" for cells in lines)


class CloudHost(hosts.Host):
    """A machine whose data is on a modelled cloud volume."""

    def __init__(self, address):
        super().__init__(address, OUT)
        self.volume = Disk()

    def replace_disk(self):
        """Stops the node, destroys its volume if it has one, and mounts an empty volume."""
        self.volume.close()
        self.volume.attach(OUT / "volumes")
        self.run(f"mkdir -p {MOUNT_POINT} && mount -o noatime {self.volume.device} {MOUNT_POINT}")
        self.volume.callback(self.run, f"systemctl stop quorumlog; umount --lazy {MOUNT_POINT}")
        self.run(f"chown quorumlog {MOUNT_POINT}")
        self.volume.throttle()


class Year(production.Group):
    """The machines and the application. `periods` lists the completed steps."""

    def __init__(self, machines):
        super().__init__(machines)
        self.old_brokers = []
        self.application = None
        self.periods = []
        self.problems = []

    def ledger(self, kind):
        succeeded = self.application.read()
        return Ledger(kind, succeeded[f"{kind}-send"], self.application.failed[f"{kind}-send"],
                      succeeded[f"{kind}-receive"])

    def wait_for_each_kind(self, missing):
        """Waits until `missing` returns nothing for the ledger of each kind of message."""
        def problems():
            # Building the ledgers takes CPU time from the nodes.
            time.sleep(1)
            return "; ".join(filter(None, (missing(self.ledger(kind)) for kind in KINDS)))

        wait_until(problems)

    def wait_for_clients(self):
        """Waits for a new send of each kind, and for a new delivery from each queue."""
        since = time.time()

        def stalled(ledger):
            if not any(send.begun > since for send in ledger.acknowledged):
                return f"no {ledger.kind} send succeeds"
            queues = {event.detail for event in ledger.deliveries if event.ended > since}
            return len(queues) < rocketmq.QUEUES and (
                f"{ledger.kind} messages arrive only from the queues {sorted(queues)}")

        self.wait_for_each_kind(stalled)

    def wait_for_deliveries(self):
        until = time.time()
        self.wait_for_each_kind(lambda ledger: "".join(ledger.losses(until)))

    def wait_for_refusals(self):
        """Keeps an outage up until every kind of send has been refused for the lack of a quorum."""
        since = time.time()
        time.sleep(OUTAGE_SECONDS)

        def unrefused(ledger):
            if any(send.begun > since for send in ledger.acknowledged):
                sys.exit(f"error: {ledger.kind} sends were acknowledged without a majority")
            is_refused = any(send.begun > since and "in-sync replicas not enough" in send.detail
                             for send in ledger.refused)
            return not is_refused and f"no {ledger.kind} send has received the refusal"

        self.wait_for_each_kind(unrefused)

    def begin(self, on_rocketmq):
        """Starts the name servers, the application's first broker group, and the application."""
        log("Starting the name servers and the first broker group")
        rocketmq.write_files(OUT)
        rocketmq.start_name_servers(OUT)
        if on_rocketmq:
            self.old_brokers = rocketmq.start_brokers(OUT)
        else:
            self.deploy()

        def create_topics():
            leader = admin.master()[1] if on_rocketmq else production.BROKER
            for kind in KINDS:
                rocketmq.create_topic(leader, f"shop-{kind}")

        admin.patiently(create_topics, network.PATIENCE)
        for address in rocketmq.BROKERS if on_rocketmq else [production.GROUP_ADDRESS]:
            rocketmq.create_account(f"{address}:10911")
        log("Starting the application")
        command = traffic.java("spring", OUT / "application", main="year.Application")
        self.application = traffic.Program("application", command, OUT)
        self.wait_for_clients()

    def step(self, title, action):
        log(f"=== {title}")
        signal.alarm(STEP_SECONDS_MAX)
        begun = self.periods[-1].ended if self.periods else time.time()
        action()
        self.wait_for_clients()
        self.periods.append(Period(title, begun, time.time()))
        if self.violations():
            sys.exit(f"error: the ledger has found a violation after the step '{title}'")

    def deploy(self):
        hosts.execute(hosts.commands_of(production.PAGE, "Deploy beside RocketMQ"), OUT)
        for host in self.machines:
            environment = host.run("cat /proc/$(cat /run/quorumlog.main)/environ").split("\0")
            if f"TOKIO_WORKER_THREADS={WORKERS}" not in environment:
                sys.exit(f"error: {self.name(host)} does not have {WORKERS} workers")

    def move(self):
        begun = time.time()
        hosts.execute(f"quorumlog migrate --from {rocketmq.NAME} --into {NEW_NAME} "
                      "--ordered shop-ordered --yes", OUT)
        log("Shutting the DLedger group down")
        for broker in self.old_brokers:
            broker.kill()
        self.wait_for_deliveries()
        ledger = self.ledger("ordered")
        pause = max(longest_pause(events, begun, time.time())
                    for events in [ledger.acknowledged, ledger.deliveries])
        if pause > ORDERED_PAUSE_SECONDS_MAX:
            self.problems.append(f"the move paused the ordered topic for {pause:.0f} s, but the "
                                 f"limit is {ORDERED_PAUSE_SECONDS_MAX} s")

    def silence(self):
        host = self.choose("both")
        log(f"{self.name(host)} leads, has the group address, and falls silent")
        with production.silent(host):
            time.sleep(OUTAGE_SECONDS)
            self.wait_for_clients()
        self.wait_until_healthy()

    def disk(self):
        host = self.leader()
        log(f"The leader {self.name(host)} gets a new disk")
        host.replace_disk()
        host.run("systemctl start quorumlog")
        self.wait_until_healthy()

    def majority(self):
        leader = self.choose("leader")
        holder = self.holder()
        log(f"Killing the leader {self.name(leader)} and the holder {self.name(holder)}")
        with production.killed(leader), production.killed(holder):
            self.wait_for_refusals()
        self.wait_until_healthy()

    def recovery(self):
        # A follower may lack acknowledged messages, and the runbook accepts their loss.
        survivor = self.leader()
        first, second = self.others(survivor)
        command = hosts.commands_of(RUNBOOKS, "Recover from the last surviving node").strip()
        log(f"Only the leader {self.name(survivor)} keeps its data")
        with production.killed(first), production.killed(second):
            self.wait_for_refusals()
            survivor.run("systemctl stop quorumlog")
            print(survivor.run(f"runuser -u quorumlog -- {command} --yes"))
            first.replace_disk()
            second.replace_disk()
            survivor.run("systemctl start quorumlog")
        self.wait_until_healthy()

    def backup(self):
        commands = hosts.commands_of(production.PAGE, "Back up the group")
        # The machines share the root directory with the real machine.
        hosts.execute(commands.replace(" /backup/", " /var/backups/"), OUT)

    def restart(self):
        holder = self.holder()
        for host in [*self.others(holder), holder]:
            self.restart_by_runbook(host, OUT)

    def end(self):
        # A refused timer or half message would appear only after its delay or its check.
        time.sleep(OUTAGE_SECONDS)
        self.wait_until_healthy()

    def wait_until_healthy(self):
        time.sleep(production.SETTLE_SECONDS)
        log(f"{self.name(self.leader())} leads, and {self.name(self.holder())} has the address")
        wait_until(lambda: not (text := status()).startswith("healthy") and f"status is: {text}")

    def violations(self):
        return [problem for kind in KINDS for problem in self.ledger(kind).violations()]

    def timeline(self):
        """Returns the tables of the page, for the completed steps."""
        ledgers = [self.ledger(kind) for kind in KINDS]
        rows = []
        for title, begun, ended in self.periods:
            start = time.strftime("%M:%S", time.gmtime(begun - self.periods[0].begun))
            counts = [sum(begun <= send.ended < ended
                          for ledger in ledgers for send in getattr(ledger, result))
                      for result in ["acknowledged", "refused", "unknown"]]
            pauses = [f"{longest_pause(ledger.acknowledged, begun, ended):.1f} / "
                      f"{longest_pause(ledger.deliveries, begun, ended):.1f}" for ledger in ledgers]
            rows.append([start, title, *(f"{count:,}" for count in counts), *pauses])
        heads = ["Start", "Step", "Acknowledged", "Refused", "Unknown", *map(str.title, KINDS)]
        end = self.periods[-1].ended
        totals = [[ledger.kind.title(), *(f"{count:,}" for count in ledger.totals(end))]
                  for ledger in ledgers]
        total_heads = ["Messages", "Acknowledged", "Of these, delivered", "Refused",
                       "Of these, delivered", "Duplicates"]
        return f"{table(heads, rows)}\n{table(total_heads, totals)}"

    def print_diagnosis(self):
        log(f"The run has failed. The logs and application.events are in {OUT}")
        if (OUT / "prod").exists():
            print(status("--broker", production.all_nodes(10911)))
        if self.application and self.application.process.poll() is None:
            print(*self.violations(), sep="\n")
            for role, sends in self.application.failed.items():
                if sends:
                    print(f"{role} has {len(sends)} failures. The last is {describe(sends[-1])}")
            if self.periods:
                print(self.timeline())


def status(*options):
    return shell(f"quorumlog status {shlex.join(options)} 2>&1 || true")


def rehearse(year, steps):
    year.begin(on_rocketmq="move" in steps)
    if "move" in steps:
        year.step("On RocketMQ", year.wait_for_deliveries)
        year.step("Deployment", year.deploy)
    for name, title in STEPS.items():
        if name in steps:
            year.step(title, getattr(year, name))
    year.step("No fault", year.end)
    year.wait_for_deliveries()
    year.problems += year.violations()


def publish(year, is_complete):
    """Prints the timeline. With UPDATE_DOCS, a complete run that has passed updates the page."""
    version = shell("quorumlog --version").splitlines()[0]
    verdict = "failed" if year.problems else "passed"
    text = (f"This run {verdict} on {time.strftime('%F')}, on {os.cpu_count()} cores, with "
            f"`{version}`.\n\n{year.timeline()}")
    print(text)
    (OUT / "timeline.md").write_text(text)
    if "UPDATE_DOCS" in os.environ and is_complete and not year.problems:
        introduction, heading, _ = PAGE.read_text().partition("\n### The last run\n\n")
        PAGE.write_text(introduction + heading + text)


def arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--steps", nargs="*", choices=list(STEPS), default=list(STEPS),
                        help="without move, the application starts at the new group (default: all)")
    return parser.parse_args()


def main():
    args = arguments()
    if not os.path.exists("/usr/include/fuse3"):
        sys.exit("error: the model of the cloud volumes needs FUSE: install libfuse3-dev")
    rocketmq.class_path()
    network.enter(OUT)
    os.environ.update(rocketmq.ENVIRONMENT, TOKIO_WORKER_THREADS=str(WORKERS))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    signal.signal(signal.SIGALRM,
                  lambda *_: sys.exit(f"error: the step has exceeded {STEP_SECONDS_MAX} s"))
    hosts.install(args.binary, OUT)
    year = Year([CloudHost(address) for address in NODES])
    shell(f"mkdir '{OUT}/volumes'; mount -t tmpfs tmpfs '{OUT}/volumes'")
    with contextlib.ExitStack() as volumes:
        for host in year.machines:
            volumes.enter_context(host.volume)
            host.replace_disk()
        try:
            rehearse(year, args.steps)
        except (Exception, SystemExit):
            year.print_diagnosis()
            raise
        publish(year, is_complete=set(args.steps) == set(STEPS))
    return grpc_traffic.exit_status(year.problems)


if __name__ == "__main__":
    sys.exit(main())
