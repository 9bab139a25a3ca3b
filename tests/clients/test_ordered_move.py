"""`migrate --ordered` under several producers with stale routes, and a consumer that lags."""

from collections import defaultdict

import pytest

from clients import reports
from clients.migration import PATIENCE, Migration, bodies
from clients.traffic import key_of
from harness import admin
from harness.groups import no_mode, slow_elections
from harness.ledger import longest_pause
from harness.processes import quorumlog
from harness.rocketmq import SMALL

MOVE = "--from old --into broker-a --ordered steps --yes --timeout 3m"
UNDO = f"{MOVE} --undo"
GET_OFFSETS, PUT_ENTRY, DELETE_ENTRY = 43, 100, 102
PRODUCERS = range(3)
PAUSE_MAX_MS = 90_000


class OrderedMove(Migration):
    def lag_behind(self, broker):
        """Makes the consumer lag behind one group, so that the other messages could overtake."""
        for file in self.out.glob("slow-*"):
            file.unlink()
        (self.out / f"slow-{broker}").touch()

    def kill_at(self, options, *steps):
        """For each step, runs the command until it prints that step, and kills it."""
        for step in steps:
            with self.reaching(options, step) as process:
                process.kill()

    def check_pauses(self, first_row):
        """Checks the longest time without an acknowledgement, for each producer and key."""
        times = defaultdict(list)
        for row in self.clients.read()[first_row:]:
            if "sent" in row:
                times[row["producer"], row["sent"].split()[0]].append(row["ms"])
        pause = max(map(longest_pause, times.values()))
        print(f"the move paused a key for at most {pause} ms")
        assert pause <= PAUSE_MAX_MS

    def wait_for_producers(self, broker):
        for producer in PRODUCERS:
            wanted = dict(broker=broker, producer=producer).items()
            self.clients.wait_for_more(1, lambda row: wanted <= row.items(), PATIENCE)


@pytest.fixture
def move(groups, rocketmq):
    move = OrderedMove(groups, rocketmq)
    move.start_both(3)
    move.lag_behind("old")
    move.start_clients(["steps"], "JavaKeepsOrder")
    return move


def test_a_move_and_its_undo_keep_the_order_when_killed_at_each_step(move):
    move.expect(f"{MOVE} --ordered typo", 1, "typo")
    move.kill_at(MOVE, "find the queues", "takes sends", "has order=true", "consumers keep up")
    move.expect(f"{MOVE} --max-lag 1s", 1, "was not started")
    move.wait_for_producers("old")
    move.kill_at(MOVE, "pause begins", "last messages", "pause ends", "until it has drained")
    move.expect(MOVE, 0, "safe to shut it down")
    move.wait_for_producers("broker-a")

    move.lag_behind("broker-a")
    move.expect("--from old --undo", 1, "--ordered steps")
    move.kill_at(UNDO, "consumers keep up", "pause begins", "last messages")
    move.expect(UNDO, 0, "accepts sends again")
    move.wait_for_producers("old")

    # The way back also starts in the middle of the pause.
    move.lag_behind("old")
    move.kill_at(MOVE, "pause begins")
    admin.create_group(move.master(move.new), "late")
    admin.commit_offset(move.master(move.new), "late", "steps", 0)
    move.expect(f"{UNDO} --abandon late", 0, "accepts sends again")
    assert "steps@late" in admin.query(move.master(move.old), GET_OFFSETS)["offsetTable"]
    move.wait_for_producers("old")

    before = len(move.clients.read())
    move.expect(f"{MOVE} --abandon late", 0, "safe to shut it down")
    move.old.kill()
    move.wait_for_producers("broker-a")
    move.check_order()
    assert bodies(move.clients.rows, "mixed") == []
    move.check_pauses(before)


def test_a_plain_drain_reorders_keys(move):
    move.check_order()
    move.kill_at("--from old --into broker-a --yes", "until it has drained")
    move.wait_for_producers("broker-a")
    assert move.steps(move.wait_for_all()).reordered(key_of)
    move.expect(MOVE, 1, "both groups accept")


def register_go_producer(connection):
    heartbeat = dict(clientID="go", producerDataSet=[dict(groupName="gophers")])
    admin.exchange(connection, admin.HEARTBEAT, heartbeat, header=dict(language="GO"))


def check_refusals(move, first, options):
    """Checks the obstacles to the move of one of several groups."""
    move.expect(options.replace("old-q", "second-q"), 1, "does not sort")
    move.expect(options.replace("--only-java-producers", ""), 1, "--only-java-producers")
    with admin.connect(first) as connection:
        register_go_producer(connection)
        move.expect(options, 1, "--unrelated-producers gophers")
    entry = dict(namespace="ORDER_TOPIC_CONFIG", key="second-q")
    admin.call(move.names, PUT_ENTRY, value="gone:1", **entry)
    move.expect(options, 1, "would activate")
    admin.call(move.names, DELETE_ENTRY, **entry)
    assert set(admin.route(move.names, "steps")) == {"old", "second"}


def check_go_producer(move, first, options):
    """Connects an unsuitable producer after the first check, and before a repetition."""
    with move.reaching(options, "find the queues") as process, admin.connect(first) as connection:
        register_go_producer(connection)
        assert "--unrelated-producers gophers" in process.stdout.read()
        move.expect(options, 1, "--unrelated-producers gophers")


@pytest.mark.parametrize("rocketmq", ["4.9.7", "5.5.1"], indirect=True)
def test_a_topic_in_two_groups_moves_one_group_at_a_time(groups, rocketmq):
    move = OrderedMove(groups, rocketmq)
    move.start_old(1, mode=no_mode)
    second = rocketmq.start(1, "second", no_mode, namesrvAddr=move.names, **SMALL)
    admin.create_topic(move.master(second), "steps")
    for name in ["old-q", "second-q"]:
        move.master(
            groups.start(3, name, namesrvAddr=move.names, **reports.KEYS, **slow_elections())
        )
    move.lag_behind("old")
    move.start_clients(["steps"], "JavaKeepsOrder")
    common = "--ordered steps --only-java-producers --yes --timeout 3m"
    first_move = f"--from old --into old-q {common}"
    second_move = f"--from second --into second-q {common}"
    check_refusals(move, move.master(move.old), first_move)

    move.kill_at(first_move, "find the queues", "has old:4;second:4")
    check_go_producer(move, move.master(move.old), first_move)
    move.kill_at(first_move, "pause begins", "has old-q:4;second:4")
    move.wait_for_producers("second")
    backlog = quorumlog(f"broker-group backlog old --settle 1s -n {move.names}", status=1)
    assert "no other group takes its sends" in backlog
    move.kill_at(first_move, "pause ends")
    move.wait_for_producers("old-q")
    move.lag_behind("old-q")
    move.kill_at(f"{first_move} --undo", "pause begins", "has old:4;second:4")
    move.expect(f"{first_move} --undo", 0, "accepts sends again")
    move.wait_for_producers("old")

    move.lag_behind("none")
    before = len(move.clients.read())
    for options, old, new in [(first_move, move.old, "old-q"), (second_move, second, "second-q")]:
        move.expect(options, 0, "safe to shut it down")
        move.wait_for_producers(new)
        old.kill()
    move.check_pauses(before)
    move.lag_behind("old-q")
    rocketmq.mqadmin(f"updateOrderConf -n {move.names} -m delete -t steps")
    assert not admin.query(move.names, admin.GET_ROUTE, topic="steps").get("orderTopicConf")
    for _ in range(3):
        move.wait_for_progress()
    move.check_order()
