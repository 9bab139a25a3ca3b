"""Machines in distant zones, connected by the relay of zones.c.

Only the packets between these machines pass the relay. Clients use the switch, which has no delay.
"""

import contextlib
import subprocess
from dataclasses import dataclass
from pathlib import Path

from .builds import CC
from .processes import Server, run


@dataclass
class Link:
    """The network between any two zones."""

    rtt_ms: float = 0
    # The greatest deviation of the delay in each direction.
    jitter_ms: float = 0
    # The rate at which a machine can send to all other machines together. 0 means no limit.
    mbit: float = 0
    # The size of a machine's drop-tail queue, as the time to transmit it at that rate.
    queue_ms: float = 50
    # The congestion control of TCP, such as cubic or bbr. Most distributions use cubic.
    congestion: str = "cubic"

    def queue_bytes(self, mbit):
        return mbit * self.queue_ms * 1000 / 8

    def override(self, lines):
        """Replaces fields by lines KEY=VALUE."""
        for key, text in (line.split("=", 1) for line in lines):
            assert key in vars(self), f"{key} is not a field of {self}"
            setattr(self, key, text if key == "congestion" else float(text))


@dataclass
class PathFault:
    """A fault of the packets from one machine to another. The default is no fault."""

    extra_delay_ms: float = 0
    # The rate of this path alone. 0 means no limit. Its queue has the link's `queue_ms`.
    mbit: float = 0
    # The share of lost packets.
    loss: float = 0
    # The share of lost packets of 1,500 bytes. Smaller packets are lost in proportion to their
    # size, as through a bad cable.
    full_packet_loss: float = 0


class Zones:
    """Routes the packets between `machines` over `link`. Create it before their servers start."""

    def __init__(self, machines, link, out):
        self.machines = machines
        self.link = link
        program = out / "relay"
        run(*CC, "-o", program, Path(__file__).with_suffix(".c"), "-lm")
        queue_bytes = link.queue_bytes(link.mbit)
        command = [program, link.rtt_ms * 1000 / 2, link.jitter_ms * 1000, link.mbit, queue_bytes]
        for machine in machines:
            command += [f"/run/netns/{machine.link}", machine.ip]
        self.relay = Server(command, out / "relay.log", nice=-20, stdout=subprocess.PIPE, bufsize=0)
        self.relay.start()
        self.read_line()
        for machine in machines:
            # With the default length, the device would drop a burst before the relay reads it.
            machine.shell("ip link set zone txqueuelen 10000 up")
            route = f"dev zone src {machine.ip} congctl {link.congestion}"
            for peer in machines:
                if peer is not machine:
                    machine.shell(f"ip route add {peer.ip} {route}")

    def read_line(self):
        line = self.relay.process.stdout.readline()
        assert line, f"the relay has ended:\n{self.relay.output()}"
        return line

    def command(self, *words):
        self.relay.process.stdin.write(f"{' '.join(map(str, words))}\n".encode())
        return self.read_line()

    def set_fault(self, sender, receiver, fault):
        self.command(
            self.machines.index(sender),
            self.machines.index(receiver),
            fault.extra_delay_ms * 1000,
            fault.mbit,
            self.link.queue_bytes(fault.mbit),
            fault.loss,
            fault.full_packet_loss,
        )

    @contextlib.contextmanager
    def impaired(self, paths, fault):
        """Applies a fault to a list of (sender, receiver) pairs of machines during the block."""
        for sender, receiver in paths:
            self.set_fault(sender, receiver, fault)
        yield
        for sender, receiver in paths:
            self.set_fault(sender, receiver, PathFault())

    def summary(self):
        """Describes the link and the relay. A late relay has added its lateness to the delay."""
        lateness, drops = self.command().split()
        return (
            f"{self.link}: the relay was at most {float(lateness) * 1000:.1f} ms late,"
            f" and dropped {int(drops)} packets"
        )
