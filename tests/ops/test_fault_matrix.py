"""Measures how many sends pass during a fault, on real TCP with default timers.

Each cell starts a group, applies one fault under a steady load, and takes about 30 s. The matrix
needs a release build, and ends with a table. `--table` also writes each row to a file. With such
files as `--baseline`, a cell fails if its share is below the best baseline by more than the noise:

    tests/run tests/ops/test_fault_matrix.py --binary=OLD --table=old.md
    tests/run tests/ops/test_fault_matrix.py --binary=NEW --baseline=old.md -k g1

The row `fault-matrix` compares with the previous release in this way.

A send passes if it is acknowledged within the timeout of RocketMQ's clients. Elections and
downgrades count from the fault. The other columns cover the time from 10 s after the fault.
"""

import contextlib
import math
import re
import time
from collections import Counter, namedtuple
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import cycle, pairwise, permutations
from statistics import median

import pytest

from harness import admin
from harness.disk import Disk
from harness.groups import NO_DISK_LIMITS, controller, dledger, master_slave
from harness.ledger import ACKNOWLEDGED, UNKNOWN
from harness.load import CLIENT_TIMEOUT, Producer, describe, number_of, sending
from harness.network import CLIENTS, DEFAULT_PORTS, NODES, OTHER_NODES, Loopback
from harness.processes import quorumlog, run
from harness.waiting import patiently, repeating, wait_for
from harness.zones import Link, PathFault, Zones

TOPIC = "orders"
KIB = 1024
WARM_UP_SECONDS = 2
# The time that a group has to react to a fault.
GRACE_SECONDS = 10
FAULT_SECONDS = 22
WINDOW_SECONDS = 6
# The share of sends that must pass if the mode can do without the faulty node.
NEARLY_ALL = 0.95
# The share of an overloaded group varies more between two runs than a share near 100 %.
NOISE = 0.05
NOISE_OF_OVERLOAD = 0.1
# The starts of the errors of sends that were stored, but that a slave has not confirmed.
SLAVE_NOT_AVAILABLE = "code 11:"
FLUSH_SLAVE_TIMEOUT = "code 12:"
SLOW_DISK_US = 100_000
BURST_SENDS = 64


@dataclass
class Mode:
    size: int = 3
    topology: Callable = dledger
    keys: dict = field(default_factory=dict)
    # The number of replicas that acknowledge a send in a healthy group.
    copies: int = 2
    has_witness: bool = False


SMALL_GAP = dict(haMaxGapNotInSync=262144)
ADAPTIVE = dict(totalReplicas=2, inSyncReplicas=2, minInSyncReplicas=1)
THREE_VOTERS = Mode()
FIVE_VOTERS = Mode(5, copies=3)
WITNESS = Mode(has_witness=True)
ALL_ACK = Mode(3, controller, dict(allAckInSyncStateSet=True, **SMALL_GAP), copies=3)
ADAPTIVE_PAIR = Mode(2, master_slave, dict(enableAutoInSyncReplicas=True, **ADAPTIVE, **SMALL_GAP))
SYNC_MASTER = Mode(2, master_slave, SMALL_GAP)


@dataclass
class Load:
    """Sends at a fixed total rate, over one connection to each node unless a number is given."""

    per_second: int
    size: int
    connections: int = 0

    def producers(self, nodes, delay=0):
        count = self.connections or len(nodes)
        return [
            Producer(
                node.address,
                TOPIC,
                self.size,
                gap=lambda: count / self.per_second,
                delay=delay + number / self.per_second,
            )
            for number, node in zip(range(count), cycle(nodes))
        ]


LIGHT = Load(100, 4 * KIB)
TWO_MB = Load(125, 16 * KIB)
# The sends of `TWO_MB` per second that TCP carries with an RTT of 20 ms and 1 % of loss.
LOSSY_CAPACITY = 55
# The same for a link of 8 Mbit/s.
ONE_MB_CAPACITY = 58

# A fault takes a `Trial`, and returns a context that repairs the fault at its end.


def dead(trial):
    trial.group.kill(trial.faulty)
    return contextlib.nullcontext()


def frozen(trial):
    [node] = trial.faulty
    return node.paused()


def outgoing(**fields):
    """Returns a fault of the packets that the faulty nodes send."""

    def fault(trial):
        paths = permutations(trial.zones.machines, 2)
        senders = [node.machine for node in trial.faulty]
        chosen = [(sender, receiver) for sender, receiver in paths if sender in senders]
        return trial.zones.impaired(chosen, PathFault(**fields))

    return fault


def incoming(**fields):
    """Returns a fault of the packets that the faulty node receives."""

    def fault(trial):
        [node] = trial.faulty
        paths = [(other.machine, node.machine) for other in trial.group.others(node)]
        return trial.zones.impaired(paths, PathFault(**fields))

    return fault


@contextlib.contextmanager
def slow_disk(trial):
    for node in trial.faulty:
        trial.disks[node].throttle()
    yield
    for node in trial.faulty:
        trial.disks[node].throttle(False)


@contextlib.contextmanager
def flood(trial):
    """Offers twice as much as a leader with 50 Mbit/s can replicate to two followers."""
    producers = Load(400, 16 * KIB).producers([trial.leader])
    with sending(*producers):
        yield
    trial.other_results += results_of(producers)
    describe("flood", trial.other_results)


def intermittent(fault, seconds, pause):
    """Returns a fault that repeats `fault` for `seconds`, with `pause` seconds in between."""

    def repeated(trial):
        def once():
            with fault(trial):
                time.sleep(seconds)

        return repeating(once, pause)

    return repeated


@contextlib.contextmanager
def large_messages(trial):
    """Sends 1 MiB in each second, which a supported link carries in a fraction of that time."""
    producers = Load(1, 1024 * KIB).producers([trial.leader])
    with sending(*producers):
        yield
    trial.other_results += results_of(producers)
    describe("large messages", trial.other_results)


BAD_CABLE = outgoing(full_packet_loss=0.15)
LOSSY = outgoing(loss=0.01)
ONE_MB_TO_REPLICA = incoming(mbit=8)


def successor_dies(trial):
    """Kills the faulty node after the leader has given way to it, and has a good cable again."""
    paths = [(trial.leader.machine, node.machine) for node in trial.group.others(trial.leader)]
    [successor] = trial.faulty
    with trial.zones.impaired(paths, PathFault(full_packet_loss=0.15)):
        wait_for(lambda: successor.own_report()["role"], "leader")
    trial.group.wait_for("healthy")
    trial.before = successor.report()
    return dead(trial)


@contextlib.contextmanager
def narrow_link_and_pausing_witness(trial):
    with ONE_MB_TO_REPLICA(trial):
        # The leader first finds the link slow.
        time.sleep(6)

        def pause():
            with trial.group.nodes[-1].paused():
                time.sleep(2)

        with repeating(pause, 8):
            yield


def burst_after_pause(trial):
    with trial.leader.paused():
        time.sleep(2.9)
    trial.failed_in_burst = trial.send_burst(delay=1, count=320)
    return contextlib.nullcontext()


def only_its_links(trial):
    paths = permutations([node.machine for node in trial.faulty], 2)
    return trial.zones.impaired(list(paths), PathFault(loss=1))


# `HUB` is the follower with the highest id. It has no fault, and takes all sends.
LEADER, REPLICA, HUB, ALL = "leader", "replica", "hub", "all"


@dataclass
class Cell:
    name: str
    mode: Mode
    place: str
    fault: Callable
    load: Load
    rtt_ms: float = 2
    mbit: float = 0
    # The least share of sends that must pass.
    share_min: float = NEARLY_ALL
    # The sends per second that the links can carry, if the load exceeds them.
    capacity: int = 0
    # Whether the cell must cause no election, no downgrade and no report of missing replicas.
    is_harmless: bool = False
    # Whether an operator runs `leader transfer` a second after the fault.
    transfers: bool = False
    # Whether the cell must cause no election, although all links of the leader look bad at times.
    keeps_leader: bool = False
    # The longest time from the fault until a new send is acknowledged, in seconds.
    outage_max: float = math.inf


OVERLOAD = dict(rtt_ms=20, share_min=0, capacity=LOSSY_CAPACITY)
HARMLESS = dict(is_harmless=True)
CELLS = [
    Cell("g1-bad-cable-leader", THREE_VOTERS, LEADER, BAD_CABLE, LIGHT),
    Cell("g1-bad-cable-transfer", THREE_VOTERS, LEADER, BAD_CABLE, LIGHT, transfers=True),
    Cell("g2-lossy-leader", THREE_VOTERS, LEADER, LOSSY, TWO_MB, rtt_ms=20),
    Cell("g3-lossy-everywhere", THREE_VOTERS, ALL, LOSSY, TWO_MB, **OVERLOAD),
    Cell(
        "g3-lossy-200-connections", THREE_VOTERS, ALL, LOSSY, Load(125, 16 * KIB, 200), **OVERLOAD
    ),
    Cell("g4-narrow-slave-adaptive", ADAPTIVE_PAIR, REPLICA, ONE_MB_TO_REPLICA, TWO_MB),
    Cell("g4-narrow-replica-all-ack", ALL_ACK, REPLICA, ONE_MB_TO_REPLICA, TWO_MB),
    Cell(
        "g4-narrow-slave-sync-master",
        SYNC_MASTER,
        REPLICA,
        ONE_MB_TO_REPLICA,
        TWO_MB,
        capacity=ONE_MB_CAPACITY,
    ),
    Cell("slow-disk-slave-sync-master", SYNC_MASTER, REPLICA, slow_disk, Load(20, 4 * KIB)),
    Cell("dead-leader-witness", WITNESS, LEADER, dead, LIGHT),
    Cell("dead-slave-adaptive", ADAPTIVE_PAIR, REPLICA, dead, LIGHT),
    Cell("frozen-leader-five-voters", FIVE_VOTERS, LEADER, frozen, LIGHT),
    Cell("frozen-replica-all-ack", ALL_ACK, REPLICA, frozen, LIGHT),
    Cell("narrow-leader-five-voters", FIVE_VOTERS, LEADER, outgoing(mbit=2), LIGHT),
    Cell("narrow-replica-three-voters", THREE_VOTERS, REPLICA, ONE_MB_TO_REPLICA, TWO_MB),
    Cell("bad-cable-leader-witness", WITNESS, LEADER, BAD_CABLE, LIGHT),
    Cell("slow-disk-leader", THREE_VOTERS, LEADER, slow_disk, LIGHT, share_min=0),
    Cell("slow-disk-replica-all-ack", ALL_ACK, REPLICA, slow_disk, LIGHT),
    Cell(
        "slow-disks-adaptive", ADAPTIVE_PAIR, ALL, slow_disk, LIGHT, share_min=0, is_harmless=True
    ),
    Cell(
        "longer-round-trip-everywhere",
        THREE_VOTERS,
        ALL,
        outgoing(extra_delay_ms=24),
        TWO_MB,
        is_harmless=True,
    ),
    Cell("flood-all-ack", ALL_ACK, ALL, flood, Load(50, 100), mbit=50, is_harmless=True),
    # Healthy groups that resemble a slow node or an overload.
    # The default timers do not support this distance, so only the baselines bound the share.
    Cell("distant-everywhere", THREE_VOTERS, ALL, outgoing(extra_delay_ms=110), LIGHT, share_min=0),
    Cell("distant-slave", ADAPTIVE_PAIR, ALL, outgoing(extra_delay_ms=110), LIGHT, **HARMLESS),
    Cell(
        "pausing-slave", ADAPTIVE_PAIR, REPLICA, intermittent(frozen, 0.6, 1.5), LIGHT, **HARMLESS
    ),
    Cell("rare-loss-all-ack", ALL_ACK, ALL, outgoing(loss=0.001), LIGHT, rtt_ms=20, **HARMLESS),
    Cell("large-messages-all-ack", ALL_ACK, ALL, large_messages, LIGHT, 20, mbit=50, **HARMLESS),
    Cell(
        "many-senders-far-apart",
        THREE_VOTERS,
        ALL,
        intermittent(outgoing(extra_delay_ms=50), 2, 2),
        Load(500, 4 * KIB, 200),
        rtt_ms=50,
        **HARMLESS,
    ),
    # Faults that the allowances for those groups could hide.
    Cell("bad-cable-at-times", THREE_VOTERS, LEADER, intermittent(BAD_CABLE, 2, 2), LIGHT),
    Cell("bad-cable-far-apart", THREE_VOTERS, LEADER, BAD_CABLE, LIGHT, rtt_ms=100),
    Cell(
        "bad-cable-into-leader",
        THREE_VOTERS,
        LEADER,
        incoming(full_packet_loss=0.15),
        LIGHT,
        share_min=0,
    ),
    Cell("distant-leader", THREE_VOTERS, LEADER, outgoing(extra_delay_ms=300), LIGHT),
    Cell(
        "narrow-slave-at-times",
        ADAPTIVE_PAIR,
        REPLICA,
        intermittent(incoming(mbit=2), 2, 2),
        TWO_MB,
    ),
    # Faults in which an earlier judgement could outlast its reason.
    Cell("successor-dies-witness", WITNESS, REPLICA, successor_dies, LIGHT, outage_max=2),
    Cell(
        "narrow-replica-pausing-witness",
        WITNESS,
        REPLICA,
        narrow_link_and_pausing_witness,
        TWO_MB,
        share_min=0,
        keeps_leader=True,
    ),
    Cell("burst-after-paused-master", SYNC_MASTER, ALL, burst_after_pause, LIGHT),
    Cell("hub-five-voters", FIVE_VOTERS, HUB, only_its_links, LIGHT, rtt_ms=50, outage_max=3),
]

# `seconds` is the time since the fault, and `report` is the group's status.
Sample = namedtuple("Sample", "seconds report")


def results_of(producers):
    return [result for producer in producers for result in producer.results]


def outcome_of(result):
    """Returns the outcome for the ledger, which must find every send that the leader has stored."""
    is_stored = result.error.startswith((SLAVE_NOT_AVAILABLE, FLUSH_SLAVE_TIMEOUT))
    return ACKNOWLEDGED if is_stored else result.outcome


class Trial:
    """One run of a cell on a healthy group."""

    def __init__(self, cell, group, zones, disks):
        self.cell = cell
        self.group = group
        self.zones = zones
        self.disks = disks
        self.leader, *followers = group.roles()
        self.faulty = {
            LEADER: [self.leader],
            REPLICA: followers[:1],
            HUB: group.others(followers[-1]),
            ALL: group.nodes,
        }[cell.place]
        # The producers and `status` use the data nodes that have no fault of their own.
        nodes = group.nodes if cell.place == ALL else group.others(*self.faulty)
        self.targets = [node for node in nodes if not node.keys.get("witness")]
        if cell.mode.topology is master_slave:
            self.targets = [self.leader]
        self.observers = cycle(self.targets)
        self.before = self.leader.report()
        self.fault_time = None
        self.samples = []
        # The results of the steady load, and those of all other producers.
        self.results = []
        self.other_results = []
        self.transfer = None
        self.failed_in_burst = []

    def run(self):
        producers = self.cell.load.producers(self.targets)
        with contextlib.ExitStack() as fault, sending(*producers):
            time.sleep(WARM_UP_SECONDS)
            fault.enter_context(self.cell.fault(self))
            self.fault_time = time.monotonic()
            with repeating(self.sample, 1, ignored=OSError):
                if self.cell.transfers:
                    time.sleep(1)
                    address = self.targets[0].address
                    self.transfer = quorumlog("leader transfer --broker", address, status=None)
                    print(f"leader transfer, until {self.elapsed():.1f} s: {self.transfer}")
                time.sleep(max(FAULT_SECONDS - self.elapsed(), 0))
        self.results = results_of(producers)
        print(f"the first new send was acknowledged after {self.outage():.2f} s")
        describe("before the fault", self.sends(-WARM_UP_SECONDS, 0))
        describe("after the fault", self.sends(0, GRACE_SECONDS))
        describe(f"from {GRACE_SECONDS} s after the fault", self.sends())

    def elapsed(self):
        return time.monotonic() - self.fault_time

    def sample(self):
        node = next(self.observers)
        report = node.report()
        self.samples.append(Sample(self.elapsed(), report))
        health = report["health"]
        print(f"{self.elapsed():4.1f} s, at {node.name}: {health['state']}: {health['summary']}")

    def send_burst(self, delay=5, count=BURST_SENDS):
        """Starts many sends at once, after `delay` seconds. Returns the sends that fail."""
        time.sleep(delay)
        address = self.group.leader().address
        size = self.cell.load.size
        producer = Producer(address, TOPIC, size, in_flight=count, pause=60)
        with sending(producer):
            time.sleep(0.5)
        describe("burst", producer.results)
        self.other_results += producer.results
        return [result for result in producer.results if result.error]

    def sends(self, start=GRACE_SECONDS, end=FAULT_SECONDS):
        """Returns the results of the sends that began in a period, in seconds since the fault."""
        return [result for result in self.results if start <= result.begun - self.fault_time < end]

    def has_passed(self, result):
        return not result.error and result.seconds <= CLIENT_TIMEOUT

    def share(self, *period):
        sends = self.sends(*period)
        return sum(map(self.has_passed, sends)) / len(sends)

    def outage(self):
        """Returns the seconds from the fault until the first acknowledgement of a later send."""
        ends = [send.begun + send.seconds for send in self.sends(0.1) if not send.error]
        return min(ends, default=self.fault_time + FAULT_SECONDS) - self.fault_time

    def worst_share(self):
        starts = range(GRACE_SECONDS, FAULT_SECONDS - WINDOW_SECONDS + 1)
        return min(self.share(start, start + WINDOW_SECONDS) for start in starts)

    def unknown_share(self):
        sends = self.sends()
        return sum(outcome_of(result) == UNKNOWN for result in sends) / len(sends)

    def node_reports(self):
        reports = [self.before, *(sample.report for sample in self.samples)]
        members = [member for report in reports for member in report["members"]]
        return [member["report"] for member in members if member["report"]]

    def elections(self):
        """Returns the growth of the term. Each election raises it, even if no candidate wins."""
        terms = [report["term"] for report in self.node_reports()]
        return max(terms) - min(terms)

    def downgrades(self):
        """Counts the changes of the in-sync set after which fewer replicas acknowledge a send."""
        earlier = {
            change
            for member in self.before["members"]
            for change in member["report"]["in_sync_changes"]
        }
        changes = {
            change: None for report in self.node_reports() for change in report["in_sync_changes"]
        }
        copies = [self.cell.mode.copies]
        for change in (change for change in changes if change not in earlier):
            if match := re.search(r"acknowledged by (\d+)", change):
                copies.append(int(match[1]))
            elif "writes: stored" in change:
                copies.append(1)
        return sum(after < before for before, after in pairwise(copies))

    def late_samples(self):
        return [sample for sample in self.samples if sample.seconds >= GRACE_SECONDS]

    def findings(self, sample):
        """Yields each clause of a sample's summary that names nodes, with the set of the nodes."""
        nodes = {node.address: node for node in self.group.nodes}
        for clause in sample.report["health"]["summary"].split("; "):
            # The first clause names the leader without blaming it.
            clause = re.sub(r"^.*? (leads|accepts writes), \d+ of \d+ in sync", "", clause)
            named = {
                nodes[member["address"]]
                for member in sample.report["members"]
                if member["address"] in nodes
                and re.search(rf"\b({member['name']}|{re.escape(member['label'])})\b", clause)
            }
            if named:
                yield clause, named

    def false_blames(self):
        """Finds the clauses that blame a healthy node. A link to the faulty node has two ends."""
        return [
            clause
            for sample in self.late_samples()
            for clause, named in self.findings(sample)
            if named.difference(self.faulty)
            and not (named.intersection(self.faulty) and re.search("link|connect", clause))
        ]

    def false_healths(self):
        """Finds the times at which the verdict was `healthy`, while sends had failed for 3 s."""
        return [
            round(sample.seconds)
            for sample in self.late_samples()
            if sample.report["health"]["state"] == "healthy"
            and sample.seconds < FAULT_SECONDS
            and self.share(sample.seconds - 3, sample.seconds) < 0.9
        ]

    def row(self):
        seconds = [result.seconds for result in self.sends() if self.has_passed(result)]
        samples = self.late_samples()
        states = Counter(sample.report["health"]["state"] for sample in samples)
        blamed = {
            node for sample in samples for _, named in self.findings(sample) for node in named
        }
        names = [
            f"{node.name} ({'faulty' if node in self.faulty else 'healthy'})" for node in blamed
        ]
        return [
            self.cell.name,
            *(f"{share:.0%}" for share in [self.share(), self.worst_share(), self.unknown_share()]),
            f"{median(seconds) * 1000:.0f} ms" if seconds else "-",
            self.elections(),
            self.downgrades(),
            ", ".join(f"{count} {state}" for state, count in states.most_common()) or "no response",
            ", ".join(sorted(names)) or "-",
        ]

    def violations(self):
        """Returns whether the trial breaks each bound that applies to its cell."""
        cell = self.cell
        found = {"share": self.share() < cell.share_min, "no status": not self.late_samples()}
        found["outage"] = self.outage() > cell.outage_max and f"{self.outage():.1f} s"
        found["burst"] = self.failed_in_burst
        found["election"] = cell.keeps_leader and self.elections()
        if cell.place != ALL:
            found["false health"] = self.false_healths()
            found["false blame"] = not cell.keeps_leader and self.false_blames()
        if cell.capacity:
            possible = cell.capacity / cell.load.per_second
            found["share"] = self.share() < 0.6 * possible
            found["worst 6 s"] = self.worst_share() < 0.3 * possible
            found["unknown"] = self.unknown_share() >= 0.1
        if cell.is_harmless:
            results = self.results + self.other_results
            found["election"] = self.elections()
            found["downgrade"] = self.downgrades()
            found["false refusal"] = any(admin.NO_MAJORITY in result.error for result in results)
        if cell.transfers:
            leaders = {sample.report["leader"] for sample in self.late_samples()}
            found["transfer"] = self.transfer.status != 0 or self.leader.name in leaders
        return found

    def check_ledger(self, ledger):
        for result in self.results + self.other_results:
            ledger.send(result.number, outcome_of(result))

        def read():
            ledger.deliveries.clear()
            for message in self.group.read(TOPIC, queues=1):
                ledger.deliver(number_of(message.body))
            assert not ledger.lost()

        # After the repair, the leader may need a moment to serve its whole log.
        with contextlib.suppress(AssertionError):
            patiently(read, 15)
        ledger.check(self.cell.name)


COLUMNS = [
    "Cell",
    "Passed",
    "Worst 6 s",
    "Unknown",
    "Median",
    "Elections",
    "Downgrades",
    "Status samples",
    "Blamed",
    "Broken bounds",
]


def format_table(rows):
    ordered = [rows[cell.name] for cell in CELLS if cell.name in rows]
    lines = [COLUMNS, ["---"] * len(COLUMNS), *ordered]
    return "".join(f"| {' | '.join(map(str, line))} |\n" for line in lines)


def read_table(file):
    """Returns the rows of a Markdown table by their first column."""
    rows = [line.strip("| ").split(" | ") for line in file.read_text().splitlines()]
    return {row[0]: row for row in rows}


def share_to_reach(cell, baselines):
    """Returns the best share of a cell in the tables `baselines`, less the noise."""
    rows = [table[cell.name] for table in map(read_table, baselines) if cell.name in table]
    best = max((int(row[1].rstrip("%")) / 100 for row in rows), default=0)
    return best - (NOISE if best >= NEARLY_ALL else NOISE_OF_OVERLOAD)


@pytest.fixture(scope="module")
def record(pytestconfig):
    """Returns a function that records a row. A row replaces the same cell's row in `--table`."""
    file = pytestconfig.option.table
    rows = {}

    def add(row):
        rows[row[0]] = row
        if file:
            earlier = read_table(file) if file.exists() else {}
            file.write_text(format_table(earlier | rows))

    yield add
    print(f"\n\n{pytestconfig.option.binary}:\n\n{format_table(rows)}")


@pytest.fixture
def trial(cell, network, groups, out):
    """Starts the group of a cell, with one node in each zone and its data in memory."""
    mode = cell.mode
    machines = network.machines([*NODES, *OTHER_NODES][: mode.size])
    zones = Zones(machines, Link(rtt_ms=cell.rtt_ms, mbit=cell.mbit), out)
    run("mount", "-t", "tmpfs", "tmpfs", out / "store")
    keys = dict(clusterSecretFile=groups.secret(), **NO_DISK_LIMITS, **mode.keys)
    if mode.topology is master_slave:
        names = groups.name_server(
            Loopback(CLIENTS, DEFAULT_PORTS), clusterSecretFile=groups.secret()
        )
        keys["namesrvAddr"] = names.address
    group = groups.prepare(machines, mode=mode.topology, **keys)
    if mode.has_witness:
        group.nodes[-1].configure(witness=True)
    disks = {}
    with contextlib.ExitStack() as cleanup:
        if cell.fault is slow_disk:
            for node in group.nodes:
                disks[node] = cleanup.enter_context(Disk(SLOW_DISK_US))
                disks[node].mount(out / "store")
                node.configure(storePathRootDir=disks[node].path / "store")
        # A disk can be unmounted only after the end of its node.
        cleanup.callback(group.kill)
        group.start()
        patiently(lambda: require_complete(group))
        patiently(lambda: admin.create_topic(group.leader().address, TOPIC, queues=1))
        trial = Trial(cell, group, zones, disks)
        for node in trial.targets:
            patiently(lambda: admin.send(node.address, TOPIC, b"0", timeout=5), 30)
        yield trial
        print(f"\n{zones.summary()}")


def require_complete(group):
    """A master is healthy before its slave has joined, so this function also counts the members."""
    report = group.report()
    assert report["health"]["state"] == "healthy", report["health"]["summary"]
    assert len(report["members"]) == len(group.nodes)


@pytest.mark.parametrize("cell", CELLS, ids=lambda cell: cell.name)
def test_cell(cell, trial, record, ledger, options):
    print(f"\n{trial.leader.name} leads. Faulty: {', '.join(node.name for node in trial.faulty)}")
    trial.run()
    violations = trial.violations()
    violations["baseline"] = trial.share() < share_to_reach(cell, options.baseline)
    # The row must show a failure of the next steps too.
    violations["ledger"] = "not checked"
    try:
        if cell.capacity:
            violations["burst"] = trial.send_burst()
        trial.check_ledger(ledger)
        del violations["ledger"]
    finally:
        broken = [bound for bound, evidence in violations.items() if evidence]
        record([*trial.row(), ", ".join(broken) or "-"])
    evidence = [f"{bound}: {str(violations[bound])[:200]}" for bound in broken]
    assert not broken, "\n".join([f"{trial.share():.0%} of the sends passed", *evidence])
