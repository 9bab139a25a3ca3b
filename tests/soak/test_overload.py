"""Delivery, memory and recovery at 150 % of the highest rate."""

import math
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.processes import quorumlog
from soak.table import head, row


def bench(node, options):
    output = quorumlog(
        f"bench latency --json --broker {node.address} {options}", status=None, timeout=None
    )
    assert output.stdout, output
    return output.json()


def highest_rate(node, options, seconds):
    """Returns the highest rate that is delivered in full, within 5 %."""
    options += f" --warm-up {seconds / 60:.3f}s -d {seconds / 6:.3f}s --drain 2s"

    def is_delivered(rate):
        result = bench(node, f"{options} --rate {rate}")
        row(
            rate,
            round(result["acknowledged_per_s"]),
            round(result["delivered_per_s"]),
            "; ".join(result["problems"]),
        )
        return not result["problems"]

    head("offered/s", "acknowledged/s", "delivered/s", "problems")
    good = 0
    bad = math.inf
    rate = round(bench(node, f"{options} -i 64")["achieved_per_s"])
    while bad > 1.05 * good:
        assert rate >= 100, "no rate is delivered in full"
        # A rate must fail twice, because one stall of the disk would make the overload too light.
        if is_delivered(rate) or is_delivered(rate):
            good = rate
        else:
            bad = rate
        rate = round(1.2 * good if bad == math.inf else max((good + bad) / 2, bad / 1.2))
    return good


def check_delivery(require, flood, rate, memory):
    each_second = flood["delivered_each_second"]
    starts = range(len(memory) - 4)
    delivered = [statistics.mean(each_second[start : start + 5]) for start in starts]
    head("from second", "delivered/s", "MiB")
    for start in starts[::5]:
        row(start, round(delivered[start]), max(memory[start : start + 5]))
    print(f"\n{flood['rate']}/s offered, {flood['acknowledged_per_s']:.0f}/s acknowledged")
    print(flood["problems"], flood["errors"])
    require(
        min(delivered) > 0.7 * rate,
        f"delivery is {min(delivered) / rate:.0%} of {rate}/s in the worst 5 s, "
        f"{flood['delivered_per_s'] / rate:.0%} overall, "
        f"and {min(each_second) / rate:.0%} in the worst second",
    )
    require(not any("connection to" in error for error in flood["errors"]), "no connection fails")


def check_recovery(require, normal, after):
    for kind in filter(normal.get, ["ack", "end_to_end", "consumed"]):
        for rank, noise_ms in [("p50_ms", 5), ("p99_ms", 50)]:
            before, now = (result[kind][rank] or math.inf for result in (normal, after))
            require(
                now <= max(2 * before, noise_ms) < math.inf,
                f"{kind} {rank} is {now:.1f} from 5 s after the load, and was {before:.1f}",
            )


@pytest.mark.parametrize("consumer", ["", "--pop"], ids=["pull", "pop"])
def test_overload(consumer, groups, options, require):
    """A light probe on its own topic measures the latency. It runs throughout the overload."""
    seconds = round(60 * (options.minutes or 1))
    # Retention must not delete the consumer's backlog.
    group = groups.start(fileReservedBytes=4 << 30)
    leader = group.leader()
    heavy = f"--connections 16 {consumer}"
    light = f"--topic Probe --rate 200 -d 3s {consumer}"
    normal = bench(leader, light)
    term = leader.info()["raftTerm"]
    rate = highest_rate(leader, heavy, seconds)

    memory = []
    with ThreadPoolExecutor(2) as pool:
        probe = pool.submit(bench, leader, f"{light} --warm-up {seconds + 5}s")
        time.sleep(0.5)
        flood = pool.submit(
            bench,
            leader,
            f"{heavy} --rate {math.ceil(1.5 * rate)} --warm-up 0 -d {seconds}s --drain 4s",
        )
        for _ in range(seconds):
            time.sleep(1)
            memory.append(max(node.mib() for node in group.nodes))

    check_delivery(require, flood.result(), rate, memory)
    require(all(node.info().get("raftTerm") == term for node in group.nodes), "no election")
    first = max(memory[: seconds // 2])
    last = max(memory[seconds // 2 :])
    peak = max(node.mib("VmHWM") for node in group.nodes)
    require(
        last <= 1.2 * first and peak <= 400,
        f"{first} MiB in the first half, {last} in the second, peak {peak}",
    )
    delay = (probe.result()["start_ms"] - flood.result()["start_ms"]) / 1000 - seconds
    require(delay <= 5, f"the probe measures from {delay:.1f} s after the load")
    check_recovery(require, normal, probe.result())
