"""The output of `mqadmin` for a master with a slave, and for a group without a majority."""

from clients.reports import KEYS, start_pair
from harness import admin
from harness.processes import quorumlog
from harness.waiting import patiently, wait_for_text

GET_CONSUME_STATS = 208


def rows(output, first):
    """Returns the other cells of each line whose first cell is `first`."""
    return [cells[1:] for cells in map(str.split, output.splitlines()) if cells[:1] == [first]]


def test_a_master_and_its_slave(groups, rocketmq):
    pair, names = start_pair(groups, "orders", 1)
    master, slave = pair.nodes
    patiently(lambda: admin.send(master.address, "orders"))
    listed = rows(rocketmq.mqadmin(f"clusterList -n {names}"), "DefaultCluster")
    assert sorted(cells[:3] for cells in listed) == [
        [pair.name, "0", master.address],
        [pair.name, "1", slave.address],
    ]
    status = rocketmq.mqadmin(f"brokerStatus -n {names} -b {master.address}")
    assert rows(status, "slaveFallBehind")[0][-1] == "0"
    assert rows(status, "inSyncReplicas")[0][-1] == "2"
    assert slave.ip in rocketmq.mqadmin(f"haStatus -n {names} -b {master.address}").stdout


def test_the_lag_without_a_majority(groups, rocketmq):
    group = groups.start(**KEYS)
    left, *others = group.roles()
    names = left.address_of("names")
    for words in ["topic create t", "send t a b c d e", "read t -g g --count 1"]:
        quorumlog(words, "--namesrv", names)
    group.create_topic("%RETRY%g", 1)
    group.kill(others)
    wait_for_text(
        lambda: str(admin.respond(left.address, GET_CONSUME_STATS, consumerGroup="g")[0]),
        "may be stale",
    )

    # `mqadmin` queries every broker of a route, and prints 0 if one of them is down.
    def connect_to_all():
        for addresses in admin.route(names, "t").values():
            for address in addresses.values():
                admin.connect(address).close()

    patiently(connect_to_all)
    assert rows(rocketmq.mqadmin(f"statsAll -t t -n {names}"), "t")[0][:2] == ["g", "4"]
    assert rows(rocketmq.mqadmin(f"consumerProgress -n {names}"), "g")[0][-1] == "4"
