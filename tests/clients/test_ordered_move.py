"""`migrate --ordered` under several producers with stale routes, and a consumer that lags."""

import os
import subprocess

import pytest

from clients.migration import PATIENCE, Migration, bodies
from clients.traffic import key_of
from harness.ledger import longest_pause

MOVE = "--from old --into broker-a --ordered steps --yes --timeout 3m"
UNDO = f"{MOVE} --undo"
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
        command = [os.environ["QUORUMLOG"], *self.words.split(), *options.split()]
        for step in steps:
            with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
                has_reached = any(step in line for line in process.stdout)
                process.kill()
            assert has_reached, f"{options}: the command ended before {step!r}"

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
    move.kill_at(MOVE, "has the topics", "has order=true", "for the clients", "consumers keep up")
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
    move.expect(UNDO, 0, "accepts sends again")
    move.wait_for_producers("old")

    before = len(move.clients.read())
    move.expect(MOVE, 0, "safe to shut it down")
    move.old.kill()
    move.wait_for_producers("broker-a")
    move.check_order()
    assert bodies(move.clients.rows, "mixed") == []
    for producer in PRODUCERS:
        times = [row["ms"] for row in move.clients.rows[before:] if row.get("producer") == producer]
        print(f"the last move paused a producer for {longest_pause(times)} ms")
        assert longest_pause(times) <= PAUSE_MAX_MS


def test_a_plain_drain_reorders_keys(move):
    move.check_order()
    move.kill_at("--from old --into broker-a --yes", "until it has drained")
    move.wait_for_producers("broker-a")
    assert move.steps(move.wait_for_all()).reordered(key_of)
    move.expect(MOVE, 1, "both groups accept")
