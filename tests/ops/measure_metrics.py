"""Measures the CPU cost of metrics at 64 connections x 16 in flight. It needs perf.

    tests/run tests/ops/measure_metrics.py --binary=target/dist/quorumlog

The nodes are scraped once in 15 s. CPU time per message varies by far more than 1 % between runs,
so the result comes from the profile: the share of samples in the code of the metrics. A busy
machine inflates the share, because it processes fewer messages per scrape.
"""

import re

import pytest

from harness import web
from harness.groups import slow_elections
from harness.processes import Server, quorumlog, run
from harness.waiting import repeating, wait_for

SECONDS = 15
OF_METRICS = re.compile(
    r"quorumlog_broker::(routing::stats|server::web|handlers::status)|prometheus::|hyper(_util)?::"
)


@pytest.mark.parametrize("exporter", ["DISABLE", "PROM"])
@pytest.mark.parametrize("topics", ["", "--topics-each 157"], ids=["1", "10048"])
def test_cost(exporter, topics, groups, out):
    groups.nice = None
    group = groups.start(metricsExporterType=exporter, **slow_elections())
    pids = ",".join(str(node.pid) for node in group.nodes)

    def load(seconds):
        words = f"bench produce --json --warm-up 0 --connections 64 -i 16 {topics} -d {seconds}s"
        return quorumlog(words, "--pids", pids, "--broker", group.leader().address).json()

    def scrape():
        for node in group.nodes if exporter == "PROM" else []:
            web.get(node.url("metrics"))

    # This load creates all topics.
    wait_for(lambda: load(3)["messages"] > 15_000)
    scrape()
    profile = out / "store/perf.data"
    record = f"perf record -N -e cpu-clock -F 997 -m 32M --call-graph dwarf -p {pids} -o".split()
    perf = Server([*record, profile, "sleep", SECONDS], out / "perf.log").start()
    with repeating(scrape, 0.6 * SECONDS):
        result = load(SECONDS)
    perf.wait()
    stacks = run("perf", "script", "--no-inline", "-F", "comm,ip,sym", "-i", profile).split("\n\n")
    ours = list(filter(OF_METRICS.search, stacks))
    (out / "stacks.txt").write_text("\n\n".join(ours))
    print(f"{result['messages_per_s']:.0f} msg/s, {result['cpu_us_per_message']:.1f} us a message")
    print(f"metrics are in {len(ours)} of {len(stacks)} samples: {len(ours) / len(stacks):.2%}")
    if exporter == "PROM":
        # A profile without such samples lacks symbols.
        assert 0 < len(ours) / len(stacks) <= 0.01
