"""Prints the throughput and the latency of the Java clients. See README.md#speed."""

import subprocess
import time

from clients.test_libraries import connect, connect_through_proxy, each_of
from harness import admin, builds
from harness.waiting import patiently


def measure(name, out):
    topic = patiently(lambda: admin.make(f"clients-{time.time_ns()}"))
    subprocess.check_call([*builds.java(name, out, jvm=[]), "clients.Speed", topic])


@each_of("java-5", "grpc-java")
def test_speed(name, groups, options, out):
    groups.nice = None
    connect(groups, options, slaveReadEnable=True)
    measure(name, out)


@each_of("grpc-java")
def test_proxy(name, groups, options, rocketmq, out):
    groups.nice = None
    rocketmq.jvm = ["-Xmx{heap}"]
    connect(groups, options, slaveReadEnable=True)
    connect_through_proxy(rocketmq)
    measure(name, out)
