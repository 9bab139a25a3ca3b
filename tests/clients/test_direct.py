"""Counts the failed sends of default clients without a group address while nodes fail."""

import os
import time

import pytest

from clients.traffic import ASYNC, ORDERED, PLAIN, STREAM, Traffic, after
from harness.groups import Node, slow_elections
from harness.waiting import wait_until

pytestmark = pytest.mark.clients("java-5", "java-47", "go", "spring")

# The least number of sends during a fault. They select every queue of every write front twice.
SENDS = 32
# The default interval of the route refresh, with a margin.
REFRESH_SECONDS = 35
FAULTS = {
    "kill-follower": Node.killed,
    "pause-follower": Node.paused,
    "silence-follower": lambda node: node.machine.cut_off(),
    "kill-leader": Node.killed,
}


def flows_of(name):
    return [PLAIN, ASYNC, ORDERED] + ([STREAM] if name == "spring" else [])


def may_fail(fault, has_fronts, client, flow):
    """Returns whether a fault may fail the sends of a flow until the route refresh."""
    if fault == "kill-leader":
        return True
    if not has_fronts or flow.is_ordered:
        return False
    # A timeout leaves no time for a retry. Go v2.1.2 can retry at the broker name that has failed.
    return fault != "kill-follower" or flow is ASYNC or client.name == "go"


def wait_for_attempts(client, flow, since):
    def too_few():
        attempts = after(client.attempts(flow.sender), since)
        return len(attempts) < SENDS and f"{client.name} {flow.sender} hangs"

    wait_until(too_few)


def started(name, out):
    client = Traffic(name, "sends", out)
    wait_until(lambda: not client.attempts(PLAIN.sender) and f"{name} has not begun to send")
    return client


class Run:
    """A group with running clients. The topics of ordered flows are declared ordered."""

    def __init__(self, group, names, has_fronts, out):
        self.group = group
        self.has_fronts = has_fronts
        # From this time on, no client has a route from the previous fault.
        self.refreshed = 0
        os.environ["NAMESRV_ADDR"] = group.addresses("names")
        for name in names:
            for flow in flows_of(name):
                group.create_topic(f"{name}-{flow.topic}", ordered=flow.is_ordered)
        # Spring comes first, because the nodes leave little CPU time for its start under load.
        names = sorted(names, key=lambda name: name != "spring")
        clients = [started(name, out) for name in names]
        self.flows = [(client, flow) for client in clients for flow in flows_of(client.name)]
        self.wait_for_recovery()

    def wait_for_recovery(self):
        """Waits for SENDS successes in a row of each producer, and checks all deliveries."""
        since = time.time()
        for client, flow in self.flows:

            def still_fails():
                succeeded = client.read()[flow.sender]
                failed = client.failed[flow.sender][-1:]
                in_a_row = after(succeeded, max([since, *(event.ended for event in failed)]))
                return len(in_a_row) < SENDS and f"{client.name} {flow.sender} stalls: {failed}"

            wait_until(still_fails)
            client.verify(flow)

    def inject(self, fault):
        """Injects a fault into the leader, or into each follower in turn. Yields the problems."""
        leader, *followers = self.group.roles()
        for node in [leader] if fault == "kill-leader" else followers:
            # Such a route has two fronts at one node, and Java 4.7.1 can retry only at those two.
            time.sleep(max(self.refreshed - time.time(), 0))
            print(f"{fault} at {node.name}:")
            begun = time.time()
            with FAULTS[fault](node):
                for client, flow in self.flows:
                    wait_for_attempts(client, flow, begun)
                if node is leader:
                    self.wait_for_recovery()
            self.group.wait_for("healthy")
            if self.has_fronts:
                self.refreshed = time.time() + REFRESH_SECONDS
            self.wait_for_recovery()
            yield from self.failures(fault, begun)

    def failures(self, fault, since):
        """Prints the counts since the time `since`, and yields the unexpected failures."""
        for client, flow in self.flows:
            succeeded = after(client.read()[flow.sender], since)
            failed = after(client.failed[flow.sender], since)
            print(f"  {client.name:8}{flow.sender:17}{len(succeeded):5} ok{len(failed):5} failed")
            if failed and not may_fail(fault, self.has_fronts, client, flow):
                yield f"{fault}: {client.name} {flow.sender} failed: {failed[0].detail}"


@pytest.fixture
def survive(network, groups, clients, options, out):
    def run_faults(*faults, has_fronts=True):
        # With one follower left, a busy machine must not cost the leader its lease.
        keys = slow_elections() | ({} if has_fronts else dict(writeFronts=False))
        run = Run(groups.start(network.machines(), **keys), clients, has_fronts, out)
        assert not [problem for fault in options.steps or faults for problem in run.inject(fault)]
        if "spring" in clients:
            # The binder logs these texts for a route with other queues than its partitions.
            for text in ["The partition count", "startup failure"]:
                assert text not in (out / "spring.lines").read_text()

    return run_faults


def test_follower_kills(survive):
    survive("kill-follower")


def test_other_faults(survive):
    survive("silence-follower", "kill-leader")


def test_no_fronts(survive):
    survive("kill-follower", "pause-follower", "silence-follower", has_fronts=False)
