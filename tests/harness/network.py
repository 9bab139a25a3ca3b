"""The places where servers run: ports on loopback, or machines in network namespaces."""

import contextlib
import itertools
import random
import signal
import socket
from collections import namedtuple

from . import ROOT, linux
from .processes import Server, run, shell

# The address of a test and its clients in a private network.
CLIENTS = "10.0.0.100"
# The addresses in the documents and in conf/haproxy.cfg.
NODES = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
OTHER_NODES = ["10.0.0.4", "10.0.0.5", "10.0.0.6"]
GROUP_IP = "10.0.0.10"
GROUP_ADDRESS = f"{GROUP_IP}:10911"
HAPROXY = ["haproxy", "-db", "-f", ROOT / "conf/haproxy.cfg"]

Ports = namedtuple("Ports", "broker ha grpc peer web names")
DEFAULT_PORTS = Ports(10911, 10912, 8081, 40911, 5557, 9876)
PORTS_PER_SERVER = 10
# The Rust tests use the ports from 12,000.
FIRST_PORTS = range(11_000, 12_000, PORTS_PER_SERVER)
reservations = contextlib.ExitStack()


def free_ports():
    """Reserves ports below the ephemeral range until `reservations` is closed."""
    for first in random.sample(FIRST_PORTS, len(FIRST_PORTS)):
        *ports, last = range(first, first + PORTS_PER_SERVER)
        with contextlib.suppress(OSError):
            # The last port stays open, so that parallel suites choose other ports.
            reservation = socket.create_server(("127.0.0.1", last))
            for port in ports:
                socket.create_server(("", port)).close()
            reservations.enter_context(reservation)
            # The VIP channel is two ports below the broker's port.
            return Ports(*ports[2:8])
    raise OSError(f"no block of ports is free in {FIRST_PORTS}")


def start_relay(address, targets, out):
    """Starts a load balancer that connects each client to the first target that accepts."""
    lines = [
        "listen relay",
        f"bind {address}",
        "timeout connect 1s",
        "timeout client 5m",
        "timeout server 5m",
    ]
    lines += ["balance first", "option redispatch 1"]
    lines += [f"server n{number} {target}" for number, target in enumerate(targets)]
    (out / "relay.cfg").write_text("\n".join(lines) + "\n")
    Server(["haproxy", "-db", "-f", out / "relay.cfg"], out / "relay.log", nice=-5).start()


class Loopback:
    """The address and the ports of one server on this machine."""

    inside = ()

    def __init__(self, ip="127.0.0.1", ports=None):
        self.ip = ip
        self.ports = ports or free_ports()


class Machine:
    """A network namespace on the switch. The prefix `inside` runs a command in it."""

    ports = DEFAULT_PORTS
    numbers = itertools.count()

    def __init__(self, ip):
        self.ip = ip
        self.link = f"machine{next(self.numbers)}"
        self.gateway = f"{ip.rpartition('.')[0]}.100"
        self.inside = ["nsenter", f"--net=/run/netns/{self.link}"]
        shell(f"ip netns add {self.link}; ip address replace {self.gateway}/24 dev switch")
        self.add_interface()
        # With a rate limit, some rejected packets would only be dropped.
        self.shell(f"""ip link set lo up; ip address add {ip}/24 dev eth0
                       echo 0 >/proc/sys/net/ipv4/icmp_ratemask""")

    def add_interface(self):
        """Creates eth0 without an IP address. As in Docker, the MAC address follows from `ip`."""
        mac = f"02:00:{socket.inet_aton(self.ip).hex(':')}"
        shell(f"""ip link add {self.link} type veth peer name eth0 address {mac} netns {self.link}
                  ip link set {self.link} master switch up; ip -n {self.link} link set eth0 up""")

    def remove_interface(self):
        run("ip", "link", "delete", self.link)

    def shell(self, script, **options):
        return run(*self.inside, "bash", "-ec", script, **options)

    def entered(self):
        """Returns a context in which this thread connects from the machine."""
        return linux.in_network(f"/run/netns/{self.link}")

    def filter(self, *rules, output=()):
        """Replaces the nftables rules for incoming and for outgoing packets."""
        lines = ["table ip fault", "delete table ip fault", "table ip fault {"]
        for hook, chain in [("input", rules), ("output", output)]:
            lines += [f"chain {hook} {{", f"type filter hook {hook} priority 0;", *chain, "}"]
        run(*self.inside, "nft", "\n".join([*lines, "}"]))

    @contextlib.contextmanager
    def cut_off(self, peers=("0.0.0.0/0",)):
        """Drops all IP packets from and to the other addresses in `peers` during the block."""
        others = ", ".join(peer for peer in peers if peer != self.ip)
        self.filter(
            f"ip saddr {{ {others} }} counter drop",
            output=[f"ip daddr {{ {others} }} counter drop"],
        )
        yield
        self.filter()

    @contextlib.contextmanager
    def silent(self):
        """Drops every frame during the block, including ARP. The machine's link stays up."""
        shell(f"ip link set {self.link} nomaster")
        yield
        shell(f"ip link set {self.link} master switch")

    @contextlib.contextmanager
    def throttled(self, mbit, burst_kb):
        """Limits the incoming traffic during the block."""
        shell(
            f"tc qdisc add dev {self.link} root tbf rate {mbit}mbit burst {burst_kb}kb latency 20ms"
        )
        yield
        shell(f"tc qdisc del dev {self.link} root")

    def has_group_address(self):
        return f" {GROUP_IP}/" in run(*self.inside, "ip", "address")

    def connections_to(self, address):
        return len(self.shell(f"ss -Htn state established dst {address}").splitlines())


class Network:
    """A switch. The thread must be in private namespaces."""

    def __init__(self, out):
        self.out = out
        self.names = {}
        self.dns = None
        # Without its own MAC address, a bridge would change it when a machine comes or goes.
        shell(f"""mkdir -p /run/netns; mount -t tmpfs tmpfs /run/netns
                  ip link add name switch address 02:00:00:00:00:01 type bridge
                  ip address add {CLIENTS}/24 dev switch; ip link set switch up""")

    def machines(self, ips=NODES):
        return [Machine(ip) for ip in ips]

    def start_haproxy(self, machine, nodes=(), *options):
        """Runs conf/haproxy.cfg and conf/haproxy.nft. `nodes` replaces the file's addresses."""
        run(*machine.inside, "nft", "-f", ROOT / "conf/haproxy.nft")
        backends = {f"NODE{number}": node.ip for number, node in enumerate(nodes)}
        log = self.out / f"haproxy-{machine.ip}.log"
        return Server([*machine.inside, *HAPROXY, *options], log, backends, nice=-5).start()

    def replace_file(self, path, text):
        """Replaces a file of the system, for this network only."""
        copy = self.out / path.strip("/").replace("/", "-")
        is_mounted = copy.exists()
        copy.write_text(text)
        if not is_mounted:
            run("mount", "--bind", copy, path)

    def publish(self, names):
        """Sets the addresses of some DNS names. The first call starts the DNS server."""
        self.names |= names
        file = self.out / "names"
        file.write_text("".join(f"{ip} {name}\n" for name, ips in self.names.items() for ip in ips))
        if not self.dns:
            options = "--no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/#/"
            command = ["dnsmasq", *options.split(), f"--addn-hosts={file}"]
            self.dns = Server(command, self.out / "dns.log").start()
            self.dns.wait_for_output("read .*names")
            self.replace_file("/etc/resolv.conf", f"nameserver {CLIENTS}\n")
        self.dns.signal(signal.SIGHUP)

    def add_silent_dns_server(self):
        """Lists a DNS server that drops every query before the server that works."""
        machine = Machine("10.0.0.53")
        machine.filter("drop")
        self.replace_file("/etc/resolv.conf", f"nameserver {machine.ip}\nnameserver {CLIENTS}\n")
