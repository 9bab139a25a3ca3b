"""Rehearses a team's first year with one running application. tests/README.md has the method."""

import contextlib
import os
import signal
import time
from collections import namedtuple

import pytest

from clients import year_rocketmq
from clients.traffic import QUEUES, Program, after, log
from clients.year_events import KINDS, Events
from harness import admin, builds, pages
from harness.disk import Disk
from harness.hosts import SETTLE_SECONDS, Site
from harness.ledger import ACKNOWLEDGED, REFUSED, UNKNOWN, expect_none, longest_pause
from harness.network import GROUP_ADDRESS
from harness.processes import quorumlog, run
from harness.rocketmq import START_SECONDS
from harness.waiting import patiently, wait_for_text, wait_until

NEW_NAME = "broker-q"
MOUNT_POINT = "/var/lib/quorumlog"
WORKERS = 8
# Each step is a method of Year.
STEPS = {
    "move": "Move",
    "silence": "Silent machine",
    "disk": "Disk replacement",
    "majority": "Majority down",
    "recovery": "Majority lost",
    "backup": "Backup",
    "restart": "Rolling restart",
}
STEP_SECONDS_MAX = 900
ORDERED_PAUSE_SECONDS_MAX = 90
# This time includes a route refresh, a transaction check, and the expiry of a queue lock.
OUTAGE_SECONDS = 40
# The times are in seconds since the epoch.
Period = namedtuple("Period", "title begun ended")


def pauses(events, begun, ended):
    """Returns the longest pauses of the sends and of the deliveries in a period."""
    return [
        longest_pause([event.ended for event in series], begun, ended)
        for series in [events.sends[ACKNOWLEDGED], events.deliveries]
    ]


def table(heads, rows):
    lines = [heads, ["---"] * len(heads), *rows]
    return "".join(f"| {' | '.join(map(str, cells))} |\n" for cells in lines)


class Year(Site):
    """The hosts and the application. `periods` lists the completed steps."""

    def __init__(self, network, old):
        super().__init__(network)
        self.old = old
        self.volumes = {host: Disk() for host in self.hosts}
        self.application = None
        self.periods = []
        self.problems = []

    def replace_disk(self, host):
        """Stops a node, destroys its volume if it has one, and mounts an empty cloud volume."""
        volume = self.volumes[host]
        volume.close()
        volume.attach(self.out / "volumes")
        run(
            "cp",
            "--archive",
            "--remove-destination",
            volume.device,
            f"/proc/{host.init()}/root/dev/",
        )
        host.run(f"mkdir -p {MOUNT_POINT} && mount -o noatime {volume.device} {MOUNT_POINT}")
        volume.callback(host.run, f"systemctl stop quorumlog; umount --lazy {MOUNT_POINT}")
        host.run(f"chown quorumlog {MOUNT_POINT}")
        volume.throttle()

    def events(self, kind):
        succeeded = self.application.read()
        failed = self.application.failed[f"{kind}-send"]
        return Events(kind, succeeded[f"{kind}-send"], failed, succeeded[f"{kind}-receive"])

    def wait_for_each_kind(self, missing):
        """Waits until `missing` returns nothing for the events of each kind of message."""

        def problems():
            # Building the ledgers takes CPU time from the nodes.
            time.sleep(1)
            return "; ".join(filter(None, (missing(self.events(kind)) for kind in KINDS)))

        wait_until(problems)

    def wait_for_clients(self):
        """Waits for a new send of each kind, and for a new delivery from each queue."""
        since = time.time()

        def stalled(events):
            if not any(send.begun > since for send in events.sends[ACKNOWLEDGED]):
                return f"no {events.kind} send succeeds"
            queues = {event.detail for event in after(events.deliveries, since)}
            return len(queues) < QUEUES and f"{events.kind} messages arrive only from {queues}"

        self.wait_for_each_kind(stalled)

    def wait_for_deliveries(self):
        until = time.time()

        def lost(events):
            numbers = events.ledger(until).lost()
            return numbers and f"{len(numbers)} {events.kind} messages are lost: {numbers[:10]}"

        self.wait_for_each_kind(lost)

    def wait_for_refusals(self):
        """Keeps an outage up until every kind of send has been refused for the lack of a quorum."""
        since = time.time()
        time.sleep(OUTAGE_SECONDS)

        def unrefused(events):
            if any(send.begun > since for send in events.sends[ACKNOWLEDGED]):
                pytest.fail(f"{events.kind} sends were acknowledged without a majority")
            is_refused = any(
                send.begun > since and admin.NO_MAJORITY in send.detail
                for send in events.sends[REFUSED]
            )
            return not is_refused and f"no {events.kind} send has received the refusal"

        self.wait_for_each_kind(unrefused)

    def begin(self, on_rocketmq):
        """Starts the application's first broker group, and the application."""
        log("Starting the first broker group")
        if on_rocketmq:
            for node in self.old.start().nodes:
                node.wait_for_output("boot success", START_SECONDS)
        else:
            self.deploy()

        def create_topics():
            leader = admin.master()[1] if on_rocketmq else GROUP_ADDRESS
            for kind in KINDS:
                year_rocketmq.create_topic(leader, f"shop-{kind}")

        patiently(create_topics)
        for address in [node.address for node in self.old.running()] or [GROUP_ADDRESS]:
            year_rocketmq.create_account(address)
        log("Starting the application")
        command = [*builds.java("spring", self.out / "application"), "year.Application"]
        self.application = Program("application", command, self.out)
        self.wait_for_clients()

    def step(self, title, action):
        log(f"=== {title}")
        signal.alarm(STEP_SECONDS_MAX)
        begun = self.periods[-1].ended if self.periods else time.time()
        action()
        self.wait_for_clients()
        self.periods.append(Period(title, begun, time.time()))
        self.check_ledgers()

    def deploy(self):
        self.execute(pages.commands("deployment", "Deploy beside RocketMQ"))
        for host in self.hosts:
            environment = host.run("cat /proc/$(pidof quorumlog)/environ").split("\0")
            assert f"TOKIO_WORKER_THREADS={WORKERS}" in environment

    def move(self):
        begun = time.time()
        self.execute(
            f"quorumlog migrate --from {self.old.name} --into {NEW_NAME} "
            "--ordered shop-ordered --yes"
        )
        log("Shutting the DLedger group down")
        self.old.kill()
        self.wait_for_deliveries()
        pause = max(pauses(self.events("ordered"), begun, time.time()))
        if pause > ORDERED_PAUSE_SECONDS_MAX:
            self.problems.append(
                f"the move paused the ordered topic for {pause:.0f} s, but the "
                f"limit is {ORDERED_PAUSE_SECONDS_MAX} s"
            )

    def silence(self):
        host = self.choose("both")
        log(f"{host.name} leads, has the group address, and falls silent")
        with host.silent():
            time.sleep(OUTAGE_SECONDS)
            self.wait_for_clients()
        self.wait_until_healthy()

    def disk(self):
        host = self.leader()
        log(f"The leader {host.name} gets a new disk")
        self.replace_disk(host)
        host.run("systemctl start quorumlog")
        self.wait_until_healthy()

    def majority(self):
        leader = self.choose("leader")
        holder = self.holder()
        log(f"Killing the leader {leader.name} and the holder {holder.name}")
        with leader.killed(), holder.killed():
            self.wait_for_refusals()
        self.wait_until_healthy()

    def recovery(self):
        # A follower may lack acknowledged messages, and the runbook accepts their loss.
        survivor = self.leader()
        first, second = self.others(survivor)
        command = pages.commands("runbooks", "Recover from the last surviving node").strip()
        log(f"Only the leader {survivor.name} keeps its data")
        with first.killed(), second.killed():
            self.wait_for_refusals()
            survivor.run("systemctl stop quorumlog")
            print(survivor.run(f"runuser -u quorumlog -- {command} --yes"))
            self.replace_disk(first)
            self.replace_disk(second)
            survivor.run("systemctl start quorumlog")
        self.wait_until_healthy()

    def backup(self):
        self.hosts[1].run("mkdir -p /backup/quorumlog")
        self.execute("""sed -i 's/^  nodes:/  backup: {node: n1}\\n&/' prod/cluster.yaml
                        prod/deploy --yes; ssh 10.0.0.2 sudo systemctl start quorumlog-backup""")

    def restart(self):
        holder = self.holder()
        for host in [*self.others(holder), holder]:
            self.restart_by_runbook(host)

    def end(self):
        # A refused timer or half message would appear only after its delay or its check.
        time.sleep(OUTAGE_SECONDS)
        self.wait_until_healthy()

    def wait_until_healthy(self):
        time.sleep(SETTLE_SECONDS)
        log(f"{self.leader().name} leads, and {self.holder().name} has the address")
        wait_for_text(status, "^healthy")

    def check_ledgers(self):
        for kind in KINDS:
            expect_none(kind, **self.events(kind).violations())

    def timeline(self):
        """Returns the tables of the page, for the completed steps."""
        kinds = [self.events(kind) for kind in KINDS]
        rows = []
        for title, begun, ended in self.periods:
            start = time.strftime("%M:%S", time.gmtime(begun - self.periods[0].begun))
            counts = [
                sum(
                    begun <= send.ended < ended
                    for events in kinds
                    for send in events.sends[outcome]
                )
                for outcome in [ACKNOWLEDGED, REFUSED, UNKNOWN]
            ]
            cells = ["{:.1f} / {:.1f}".format(*pauses(events, begun, ended)) for events in kinds]
            rows.append([start, title, *(f"{count:,}" for count in counts), *cells])
        heads = ["Start", "Step", "Acknowledged", "Refused", "Unknown", *map(str.title, KINDS)]
        end = self.periods[-1].ended
        totals = [
            [events.kind.title(), *(f"{count:,}" for count in events.totals(end))]
            for events in kinds
        ]
        total_heads = [
            "Messages",
            "Acknowledged",
            "Of these, delivered",
            "Refused",
            "Of these, delivered",
            "Duplicates",
        ]
        return f"{table(heads, rows)}\n{table(total_heads, totals)}"

    def print_diagnosis(self):
        if (self.out / "prod").exists():
            print(status("--broker", self.addresses(10911)))
        if self.application and self.application.is_running():
            for role, sends in self.application.failed.items():
                if sends:
                    print(f"{role} has {len(sends)} failures. The last is {sends[-1]}")
            if self.periods:
                print(self.timeline())


def status(*options):
    return quorumlog("status", *options, status=None)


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
    year.check_ledgers()


def report(year):
    """Prints the timeline, and writes it into the test's folder."""
    version = quorumlog("--version").splitlines()[0]
    verdict = "failed" if year.problems else "passed"
    text = (
        f"This run {verdict} on {time.strftime('%F')}, on {os.cpu_count()} cores, with "
        f"`{version}`.\n\n{year.timeline()}"
    )
    print(text)
    (year.out / "timeline.md").write_text(text)


@pytest.mark.clients(also=["spring"])
def test_first_year(network, image, rocketmq, options, out):
    """Without the step `move`, the application starts at the new group."""
    steps = set(options.steps or STEPS)
    assert steps <= set(STEPS)
    assert os.path.exists("/usr/include/fuse3"), "the cloud volumes need libfuse3-dev"
    os.environ["TOKIO_WORKER_THREADS"] = str(WORKERS)
    signal.signal(signal.SIGALRM, lambda *_: pytest.fail(f"a step exceeded {STEP_SECONDS_MAX} s"))
    year = Year(network, year_rocketmq.prepare(rocketmq, network))
    run("mount", "--mkdir", "-t", "tmpfs", "tmpfs", out / "volumes")
    with contextlib.ExitStack() as stack:
        for host in year.hosts:
            stack.enter_context(year.volumes[host])
            year.replace_disk(host)
        stack.callback(signal.alarm, 0)
        try:
            rehearse(year, steps)
        except BaseException:
            year.print_diagnosis()
            raise
        report(year)
    assert not year.problems
