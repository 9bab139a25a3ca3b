"""Both ways from a real RocketMQ to quorumlog, under load from the Java client."""

import pytest

from clients.migration import PATIENCE, PROGRESS, Migration, bodies, number_of
from harness import admin
from harness.groups import no_mode
from harness.ledger import Delivery
from harness.processes import quorumlog
from harness.waiting import wait_for

TOPICS = ["steps", "later"]
DRAIN = "--from old --into broker-a"
GET_CONFIG = 26
GET_TOPIC = 351
GET_GROUP = 352
RECALL = 370
REVIVE = "rmq_sys_REVIVE_LOG_DefaultCluster"


@pytest.fixture
def move(groups, rocketmq):
    return Migration(groups, rocketmq)


def test_a_dledger_group_is_imported_and_replaced_under_running_clients(move):
    new = move.new
    move.start_old([node.machine for node in new.nodes], brokerName=new.name, dLegerGroup=new.name)
    move.start_clients(TOPICS, "JavaMigrates", "ordered")
    files = ["--from", move.old.nodes[-1].file, "-c", new.nodes[0].file]
    files += [f"--from-dir={node.store}" for node in move.old.nodes]
    assert quorumlog("import --dry-run --json", *files).json()["obstacles"] == []
    assert "still list" in quorumlog("import", *files, status=1).stderr

    master = move.master(move.old)
    for node in sorted(move.old.nodes, key=lambda node: node.address == master):
        node.stop()
    report = quorumlog("import --json", *files).json()
    assert report["imported"] and report["obstacles"] == []
    print({kind: report[kind] for kind in ["messages", "delayed", "timers", "transactions"]})
    new.start()
    move.wait_for_progress()
    ledger = move.check_order()
    ledger.deliveries = [
        Delivery(number_of(message.body.decode()), message.queue, message.offset)
        for message in new.read("steps")
    ]
    ledger.check("stored steps", misplaced=ledger.misplaced())
    assert new.read("later")


def test_a_broker_is_drained_without_a_failed_send(move):
    master = move.start_both(1, mode=no_mode)
    admin.create_topic(master, "unread", 1)
    admin.send(master, "unread")
    move.start_clients(TOPICS, "JavaMigrates", "concurrent")

    move.expect("--from broker-a --into old --yes", 1, "is a quorumlog group")
    move.expect(DRAIN, 1, "not confirmed")
    move.expect(f"{DRAIN} --dry-run", 0, "order per key is not kept")
    move.expect(f"{DRAIN} --yes --timeout 0s", 1, "no consumer group")
    move.expect(f"{DRAIN} --dry-run --json", 0, '"backlog":[{')
    move.expect("--from old --undo", 0, "accepts sends again")
    # The last drain must have pending messages to wait for.
    move.clients.wait_for_more(
        6, lambda row: row.get("broker") == "old" and row["sent"].startswith("later"), PATIENCE
    )
    move.expect(f"{DRAIN} --yes --abandon unread --timeout 3m", 0, "safe to shut it down")
    move.old.kill()
    move.wait_for_progress()
    sent = move.wait_for_all()
    assert bodies(move.clients.rows, "failed") == []
    assert PROGRESS <= sum(row["broker"] == "old" for row in sent) < len(sent)


def test_a_drain_loses_only_what_the_operator_has_named(move):
    # The test takes the place of RocketMQ's revive service.
    master = move.start_both(1, mode=no_mode, reviveInterval=3_600_000)
    admin.create_topic(master, "t", 1)
    admin.send(master, "t", TIMER_DELAY_SEC=172_800)
    for tag in ["ck", "ack"]:
        admin.send(master, REVIVE, b"{}", TAGS=tag)

    def expect(options, status, part):
        move.expect(f"{DRAIN} --yes {options}", status, part)

    def go_consumer():
        return admin.join(master, "go", {"gophers": "t"}, header=dict(language="GO", version=317))

    accept = "--accept-send-back-loss gophers"
    abandon = f"{accept} --abandon rmq_sys_wheel_timer --assume-moved gophers,t"
    with go_consumer():
        expect("--timeout 0s", 1, accept)
        expect(f"{accept} --dry-run", 0, "accepts sends")
        expect(f"{accept} --consumer-wait 0s", 1, "--assume-moved gophers")
        expect(f"{accept} --assume-moved gophers --timeout 0s", 1, "rmq_sys_wheel_timer")
        expect(f"{abandon} --timeout 5s", 1, "due POP checkpoints")
        admin.create_group(master, "CID_RMQ_SYS_REVIVE_GROUP")
        admin.commit_offset(master, "CID_RMQ_SYS_REVIVE_GROUP", REVIVE, 0)
        expect(f"{abandon} --timeout 3m", 0, "safe to shut it")

    # The connected group has no offset, and another group with the topic's name has caught up.
    expect("--undo", 0, "accepts sends again")
    admin.send(master, "t")
    admin.create_group(master, "t")
    admin.commit_offset(master, "t", "t", 1)
    with go_consumer():
        abandon += " --timeout 20s --abandon"
        expect(f"{abandon} t", 1, "both a topic and a consumer group")
        expect(f"{abandon} Group:t", 1, "gophers")
        expect(f"{abandon} gophers", 0, "safe to shut it")


def test_attributes_follow_a_move_or_are_named(move):
    master = move.start_both(1, mode=no_mode)
    admin.create_topic(master, "jobs", 4, "+message.type=PRIORITY,+reserve.time=8760")
    admin.create_group(master, "workers", attributes={"+priority.factor": "80"})
    move.expect(f"{DRAIN} --dry-run", 0, "reserve.time can delete messages")
    move.expect(f"{DRAIN} --yes --timeout 1m", 0, "safe to shut it")
    new = move.master(move.new)
    assert admin.query(new, GET_TOPIC, topic="jobs")["attributes"] == {"message.type": "PRIORITY"}
    assert admin.query(new, GET_GROUP, group="workers")["attributes"] == {"priority.factor": "80"}
    assert admin.send(new, "jobs", _SYS_MSG_PRIORITY_=2)["queueId"] == "2"


def test_a_repeated_recall_hides_no_timer(move):
    master = move.start_both(1, mode=no_mode, recallMessageEnable=True)
    admin.create_topic(master, "t", 1)
    first, second = [admin.send(master, "t", TIMER_DELAY_SEC=3600, UNIQ_KEY=key) for key in "AB"]

    def recall(sent, remaining):
        admin.call(master, RECALL, producerGroup="p", topic="t", recallHandle=sent["recallHandle"])
        wait_for(lambda: move.old.nodes[0].info()["timerCongestNum"], str(remaining))

    recall(first, 1)
    recall(first, 0)
    move.expect(f"{DRAIN} --yes --timeout 10s --json", 1, '"messages":1,"name":"rmq_sys_wheel')
    move.expect("--from old --undo", 0, "accepts sends again")
    recall(second, -1)
    move.expect(f"{DRAIN} --yes --timeout 10s", 0, "safe to shut it")


def test_a_topic_from_the_last_wait_opens_before_the_old_group_closes(move):
    master = move.start_both(1, mode=no_mode)
    with move.reaching(f"{DRAIN} --yes --timeout 1m", "no longer offer") as process:
        admin.create_topic(master, "late", 1)
        assert any("find the queues" in line for line in process.stdout)
        assert b"brokerPermission=6" in admin.call(master, GET_CONFIG)
        assert "safe to shut it" in process.stdout.read()
