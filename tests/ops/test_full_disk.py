"""A disk that fills with unread messages, while no key says what to delete."""

import shutil
import time

import pytest

from harness import admin
from harness.processes import quorumlog, run
from harness.waiting import matches, patiently, wait_for_text

MIB = 1 << 20
DISK_MIB = 128
BODY = bytes(MIB // 4)
RELEASE = "group release forgotten --topic orders"


@pytest.fixture
def group(groups):
    """Starts a group on small disks, with a reader that never returns."""
    group = groups.prepare(mappedFileSizeCommitLog=MIB, diskReserveBytes=4 * MIB)
    for node in group.nodes:
        run("mount", "--mkdir", "-t", "tmpfs", "-o", f"size={DISK_MIB}m", "none", node.store)
    leader = group.start().roles()[0]
    group.create_topic("orders", 1)
    admin.send(leader.address, "orders")
    admin.consume(leader.address, "forgotten", "orders")
    return group


def fill(node):
    """Sends until the refusal for space, and checks that the unread messages are still there."""
    for sent in range(2 * DISK_MIB * MIB // len(BODY)):
        if error := admin.error_of(admin.send, node.address, "orders", BODY):
            matches(error, "code 14")
            assert admin.consume(node.address, "late", "orders", 1) == "2"
            quorumlog("group delete late --yes --broker", node.address)
            return sent
        # A burst would outrun a deletion that the test must notice.
        time.sleep(0.05 if shutil.disk_usage(node.store).free < DISK_MIB * MIB // 4 else 0)
    pytest.fail("twice the size of the disk was accepted, so unread messages were deleted")


def test_a_full_disk_refuses_sends_and_deletes_nothing(group):
    assert fill(group.leader()) * len(BODY) > DISK_MIB * MIB // 2


def test_a_forgotten_group_is_named_early_and_its_release_resumes_sends(group):
    leader, follower, _ = group.roles()
    names = group.addresses("names")
    quorumlog("config set fileReservedTime=0 --yes --broker", leader.address)
    for _ in range(DISK_MIB // 8):
        admin.send(follower.address, "orders", BODY)
    wait_for_text(lambda: quorumlog("status -n", names), RELEASE)

    fill(follower)
    wait_for_text(lambda: admin.error_of(admin.send, follower.address, "orders", BODY), RELEASE)
    quorumlog(f"{RELEASE} --yes -n", names)
    begun = time.monotonic()
    patiently(lambda: admin.send(follower.address, "orders", BODY), 10)
    print(f"sends resumed after {time.monotonic() - begun:.1f} s")
