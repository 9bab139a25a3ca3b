"""Finds the highest rate of sends at which the Java client's consumer gains on its backlog."""

import ctypes
import json
import os
import subprocess
import sys
import time
from functools import partial
from pathlib import Path
from statistics import median

from harness import admin, builds
from harness.disk import evict

QUEUES = 5
WARM_UP_SECONDS = 15
# The steps of the search, and those of them that only approach the result.
STEPS = 9
FIRST_STEPS = 2
# A suspended consumer checks its queues again after this time.
RESUME_SECONDS = 1.2
FIRST_RATE = 10_000
IDLE_RATE = 10
# The half seconds without progress after which a backlog counts as deleted.
STALLS_MAX = 60
# Linux's constants, which are the same on amd64 and arm64.
SYS_PROCESS_MADVISE = 440
MADV_PAGEOUT = 21


def is_sustained(result, rate):
    return result["stored"]["per_s"] >= 0.95 * rate and not result["failed"]


class Load:
    def __init__(self, process, seconds, cpu_seconds):
        self.cpu_seconds = cpu_seconds
        self.process = process
        self.seconds = seconds
        self.backlog = 0
        self.failed = 0

    def run(self, rate, seconds, consumes=True):
        print(int(rate), int(1000 * seconds), consumes, file=self.process.stdin, flush=True)
        line = next((line for line in self.process.stdout if line.startswith("{")), None)
        if line is None:
            raise OSError("the Java client has ended")
        result = json.loads(line)
        self.backlog = result["backlog"]
        self.failed += result["failed"] if consumes else 0
        return result

    def drain(self):
        """Fails if messages are missing, which retention causes after a very long lag."""
        stalls = 0
        while (result := self.run(IDLE_RATE, 0.5))["backlog"] >= IDLE_RATE:
            stalls = 0 if result["received"]["per_s"] > 2 * IDLE_RATE else stalls + 1
            if stalls == STALLS_MAX:
                raise OSError("the consumer does not receive its backlog")

    def highest_send_rate(self):
        """The client queues sends without a limit, so the rate rises in steps."""
        rate = FIRST_RATE
        misses = 0
        while misses < 2:
            result = self.run(rate, 1.5, consumes=False)
            rate, misses = (1.3 * rate, 0) if is_sustained(result, rate) else (rate, misses + 1)
        self.run(IDLE_RATE, 2, consumes=False)
        return max(result["stored"]["per_s"], rate / 1.3)

    def step(self, rate, peak, cool):
        """Returns the mean of both rates, and the servers' CPU time for each message in µs.

        Faster sends slow the consumer down, so the mean is closer than `rate` to the point at which
        the backlog stays constant. A bisection would not recover from one noisy step.
        """
        while self.backlog < max(rate, peak - rate) * (self.seconds + RESUME_SECONDS):
            if not self.run(0.8 * peak, 0.5, consumes=False)["stored"]["per_s"]:
                raise OSError("no send succeeds")
        self.run(IDLE_RATE, 0.5, consumes=False)
        cool()
        self.run(rate, RESUME_SECONDS)
        before = self.cpu_seconds()
        result = self.run(rate, self.seconds)
        stored, received = (result[key]["per_s"] for key in ["stored", "received"])
        print(f"         {rate:,.0f} offered, {stored:,} sent, {received:,} read", file=sys.stderr)
        mean = (stored + received) / 2 if is_sustained(result, rate) else min(stored, received)
        mean = max(mean, IDLE_RATE)
        return mean, 1e6 * (self.cpu_seconds() - before) / self.seconds / mean

    def measure(self, cool):
        self.run(FIRST_RATE, WARM_UP_SECONDS)
        self.drain()
        peak = self.highest_send_rate()
        steps = [self.step(peak / 2, peak, cool)]
        while len(steps) < STEPS:
            steps.append(self.step(steps[-1][0], peak, cool))
        rate, cpu_us = map(median, zip(*steps[FIRST_STEPS:]))
        self.drain()
        result = self.run(rate / 2, self.seconds)
        return dict(
            achieved_per_s=rate,
            cpu_us_per_message=cpu_us,
            highest_send_per_s=peak,
            ack=result["stored"],
            consumed=result["received"],
            problems=[f"failed sends: {self.failed}"] if self.failed else [],
        )


def page_out(pid, directory):
    """Unmaps the pages of a process's files in `directory`. `evict` skips mapped pages."""
    syscall = ctypes.CDLL(None, use_errno=True).syscall
    with open(os.pidfd_open(pid)) as process:
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            if f" {directory}/" not in line:
                continue
            start, end = (int(address, 16) for address in line.split()[0].split("-"))
            iovec = (ctypes.c_size_t * 2)(start, end - start)
            if syscall(SYS_PROCESS_MADVISE, process.fileno(), iovec, 1, MADV_PAGEOUT, 0) == -1:
                raise OSError(ctypes.get_errno(), f"cannot page out {line}")


def drop_cache(system):
    for volume in set(system.volumes):
        for process in system.processes.values():
            page_out(process.pid, volume)
        evict(volume)


def measure(system, row, seconds):
    """Returns a result in the shape of `quorumlog bench latency`. Raises OSError."""
    builds.prepare("java-5")
    topic = f"BenchJava{time.monotonic_ns()}"
    admin.create_topic(system.address("broker", system.leader()), topic, QUEUES)
    java = builds.java("java-5", system.out, jvm=["-Xms1g", "-Xmx1g"])
    arguments = [topic, row.in_flight, row.size, row.kind == "java-batch"]
    command = [*java, "clients.KeepUp", *map(str, arguments)]
    variables = os.environ | dict(NAMESRV_ADDR=system.target[1])
    cool = partial(drop_cache, system) if row.kind == "java-cold" else lambda: None
    pipes = dict(stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    with subprocess.Popen(command, env=variables, **pipes) as process:
        return Load(process, seconds, system.cpu_seconds).measure(cool)
