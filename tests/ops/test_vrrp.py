"""Tests both keepalived files against foreign advertisements, crashes and late networks.

systemd runs keepalived's own unit, and all HTTP probes succeed.
"""

import contextlib
import socket
import struct
import time
from functools import partial
from pathlib import Path

import pytest

from harness import ROOT
from harness.hosts import Host, Rack
from harness.network import CLIENTS as STRANGER
from harness.network import GROUP_IP, NODES
from harness.processes import run
from harness.waiting import in_parallel, wait_for
from ops.keepalived import roles, states, with_values

# The number of machines for each file.
SIZES = {"keepalived.conf": 3, "haproxy-keepalived.conf": 2}
# A standby that misses the advertisements takes the address within this time.
TAKEOVER_SECONDS = 4
PROBE_DELAYS = [-2, 0.3, 5]
VRRP = 112
ROUTER_ID = 109
PROBES = """frontend probes
  mode http
  timeout client 5s
  bind :5556-5557
  http-request return status 200 content-type text/plain string ok
"""

pytestmark = pytest.mark.parametrize("file", SIZES)


def packet(source, target, ttl=255, has_old_checksum=False):
    """Returns a VRRPv3 advertisement (RFC 5798) with priority 254 and the longest interval."""

    def advertisement(checksum):
        return struct.pack("!BBBBHH", 0x31, ROUTER_ID, 254, 1, 0xFFF, checksum) + socket.inet_aton(
            GROUP_IP
        )

    # Before 1.3.6, keepalived computed the checksum with the multicast address.
    covered = socket.inet_aton("224.0.0.18" if has_old_checksum else target)
    pseudo_header = (
        socket.inet_aton(source) + covered + struct.pack("!HH", VRRP, len(advertisement(0)))
    )
    checksum = -int.from_bytes(pseudo_header + advertisement(0), "big") % 0xFFFF
    # Linux fills in the length and the checksum of the IP header.
    header = struct.pack("!B7xBB2x4s4s", 0x45, ttl, VRRP, *map(socket.inet_aton, [source, target]))
    return header + advertisement(checksum)


def advertise(source, targets, count=1, **options):
    with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW) as sender:
        for _ in range(count):
            for target in targets:
                sender.sendto(packet(source, target.ip, **options), (target.ip, 0))
            time.sleep(0.05)


class Router(Host):
    """A machine with keepalived, and without a node."""

    def __init__(self, rack, ip, ips):
        super().__init__(ip, ip, rack)
        self.machine = self
        self.peers = [peer for peer in ips if peer != ip]
        drop_in = f"{self.root}/etc/systemd/system/keepalived.service.d/quorumlog.conf"
        run("cp", ROOT / "conf/keepalived-restart.conf", drop_in)
        self.run("systemctl daemon-reload")
        (self.folder / "probes.cfg").write_text(PROBES)
        self.start_probes()

    def start_probes(self):
        self.shell(f"cd '{self.folder}'; haproxy -D -p probes.pid -f probes.cfg")

    def stop_probes(self):
        self.shell(f"kill $(cat '{self.folder}/probes.pid')")

    def slow_down_first_run(self):
        """Lets the script own_address take 3.5 s, until its first run has ended."""
        wrapper = Path(self.root, "usr/local/sbin/ss")
        wrapper.write_text('#!/bin/sh\nsleep 3.5; rm -f "$0"; exec /usr/bin/ss "$@"\n')
        wrapper.chmod(0o755)

    def output(self):
        return self.run("journalctl --output cat _SYSTEMD_UNIT=keepalived.service")

    def systemctl(self, verb):
        self.run(f"systemctl {verb} keepalived")

    def restart_with(self, text):
        peers = dict(OTHER_MACHINE=self.peers[0], PEER_1=self.peers[0], PEER_2=self.peers[-1])
        Path(self.root, "etc/keepalived/keepalived.conf").write_text(
            with_values(text, OWN_ADDRESS=self.ip, **peers)
        )
        self.systemctl("restart")

    def add_own_address(self):
        self.shell(f"ip address add {self.ip}/24 dev eth0")

    def stop_with_other_address(self):
        """Stops keepalived, and leaves the interface with only an address that no peer knows."""
        self.systemctl("stop")
        self.shell("ip address flush dev eth0; ip address add 10.0.0.99/24 dev eth0")


@pytest.fixture
def booted(network, image, file):
    ips = NODES[: SIZES[file]]
    rack = Rack(network)
    return [Router(rack, ip, ips) for ip in ips]


@pytest.fixture
def routers(booted, file):
    """Returns machines that run keepalived, with the holder of the address first."""
    for router in booted:
        router.restart_with((ROOT / "conf" / file).read_text())
    return roles(booted)


@contextlib.contextmanager
def stable(routers):
    """Checks that no machine changes its state or reloads during or after the block."""

    def history():
        return [(states(router), router.output().count("Reloading .")) for router in routers]

    before = history()
    yield
    time.sleep(TAKEOVER_SECONDS)
    assert history() == before


def check_move(routers, target):
    """Checks that a machine can take the address, and that the others accept its advertisements."""
    others = [router for router in roles(routers) if router is not target]
    in_parallel(lambda router: router.systemctl("stop"), others)
    wait_for(target.has_group_address, seconds=60)
    in_parallel(lambda router: router.systemctl("start"), others)
    with stable(roles(routers)):
        assert roles(routers)[0] is target


def test_a_stranger_has_no_effect(routers):
    with stable(routers):
        advertise(STRANGER, routers)


def test_a_stream_of_rejected_advertisements_has_no_effect(routers):
    with stable(routers):
        advertise(STRANGER, routers[:1], count=80)


def test_the_old_checksum_has_no_effect(routers):
    with stable(routers):
        advertise(STRANGER, routers[1:], has_old_checksum=True)


def test_a_forged_source_behind_a_router_has_no_effect(routers):
    with stable(routers):
        advertise(routers[1].ip, routers[:1], ttl=254)


def test_a_forged_source_in_the_subnet_removes_the_address_until_a_restart(routers):
    """This documented limitation also proves that the packets of the other tests are valid."""
    in_parallel(lambda router: advertise(router.peers[0], [router], count=40), routers)
    time.sleep(TAKEOVER_SECONDS)
    assert not any(router.has_group_address() for router in routers)
    routers[0].systemctl("restart")
    roles(routers)


def test_a_killed_keepalived_restarts_and_leaves_no_address_behind(routers):
    holder = routers[0]
    seen = len(states(holder))
    # A child process that notices the death of its parent would remove the address.
    holder.systemctl("kill --signal STOP")
    holder.systemctl("kill --signal KILL")
    wait_for(lambda: len(states(holder)) > seen)
    check_move(routers, holder)


def test_all_machines_start_together(routers, options):
    """The probes begin to succeed during a slow first run of the scripts, or before or after it.

    `--rounds` spreads that many starts from 2 s before keepalived to 3 s after it.
    """

    def boot(router, delay):
        router.slow_down_first_run()
        steps = [lambda: router.systemctl("start --no-block"), router.start_probes]
        first, second = steps if delay > 0 else reversed(steps)
        first()
        time.sleep(abs(delay))
        second()

    rounds = options.rounds or 0
    for delay in [-2 + 5 * step / max(rounds - 1, 1) for step in range(rounds)] or PROBE_DELAYS:
        print(f"the probes succeed {delay:.2f} s after the start")
        in_parallel(lambda router: router.systemctl("stop"), routers)
        in_parallel(Router.stop_probes, routers)
        in_parallel(partial(boot, delay=delay), routers)
        holder, *others = roles(routers)
        holder.stop_probes()
        assert roles(others)
        holder.start_probes()


def test_the_own_address_is_the_second_and_appears_late(routers):
    late = routers[1]
    late.stop_with_other_address()
    late.systemctl("start")
    time.sleep(3)
    late.add_own_address()
    check_move(routers, late)
    check_move(routers, routers[0])


def test_the_interface_appears_late(routers):
    late = routers[1]
    late.systemctl("stop")
    late.remove_interface()
    late.systemctl("start --no-block")
    # By default, systemd gives up after five starts within this time.
    time.sleep(10)
    late.add_interface()
    late.add_own_address()
    check_move(routers, late)


def test_the_interface_is_created_again(routers):
    holder = routers[0]
    holder.remove_interface()
    holder.add_interface()
    time.sleep(3)
    holder.add_own_address()
    check_move(routers, holder)
