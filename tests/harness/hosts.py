"""Machines with installed packages, on which the commands of a document run unchanged.

A host is a network and a mount namespace with its own /etc, /run, /var/lib and /var/log. The
folder host-commands replaces ssh and systemctl.
"""

import contextlib
import os
import subprocess

from . import ROOT, TESTS, admin, pages
from .network import GROUP_IP, NODES, Machine
from .processes import Server, run, shell
from .waiting import patiently, wait_for_text

# Every probe of conf/keepalived.conf notices a fault or its repair within this time.
SETTLE_SECONDS = 6
BOOT = """
    mount -t tmpfs -o mode=755 tmpfs /run
    mkdir /run/etc /run/work
    mount -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work overlay /etc
    for folder in /var/lib /var/log /var/backups; do
        mkdir -p "$DISK$folder"
        mount --bind "$DISK$folder" $folder
    done
    systemd-sysusers - <conf/packaging/debian/quorumlog.sysusers
    rm -rf /etc/quorumlog /etc/keepalived
    mkdir /etc/quorumlog /etc/keepalived
    cp conf/quorumlog.service /lib/systemd/system/keepalived.service /etc/systemd/system
    echo $$ >"$MACHINE/pid"
    exec sleep infinity
"""


class Host(Machine):
    """A machine for the node `name`. Its services log to `out`/`ip`."""

    def __init__(self, name, ip, out):
        super().__init__(ip)
        self.name = name
        self.folder = out / ip
        (self.folder / "home").mkdir(parents=True)
        command = [*self.inside, "unshare", "--mount", "sh", "-ec", BOOT]
        variables = dict(MACHINE=self.folder, DISK=out / "store" / ip)
        Server(command, self.folder / "boot.log", variables, cwd=ROOT).start()
        wait_for_text((self.folder / "pid").read_text, r"\d")

    def run(self, command, **options):
        return run("ssh", self.ip, command, **options)

    def starts(self, unit):
        return (self.folder / "starts").read_text().split().count(unit)

    @contextlib.contextmanager
    def killed(self):
        self.run("systemctl kill -s KILL quorumlog && systemctl stop quorumlog")
        yield
        self.run("systemctl start quorumlog")

    @contextlib.contextmanager
    def paused(self):
        self.run("systemctl kill -s STOP quorumlog")
        yield
        self.run("systemctl kill -s CONT quorumlog")


class Site:
    """Three hosts and the admin's machine, all with the program under test."""

    def __init__(self, network):
        self.out = network.out
        folder = self.out / "store/bin"
        shell(f"""install -D "$QUORUMLOG" '{folder}/quorumlog'
                  mount -t overlay -o 'lowerdir={folder}:/usr/local/bin' overlay /usr/local/bin""")
        path = f"{TESTS}/harness/host-commands:/usr/local/bin:{os.environ['PATH']}"
        os.environ.update(PATH=path, HOSTS=str(self.out))
        self.hosts = [Host(f"n{number}", ip, self.out) for number, ip in enumerate(NODES)]

    def execute(self, commands):
        """Runs commands on the admin's machine, and prints them with their output."""
        # The hosts share the root directory with the real machine.
        script = commands.replace(" /backup/", " /var/backups/")
        subprocess.check_call(["bash", "-exc", script], cwd=self.out, stdin=subprocess.DEVNULL)

    def on_all(self, command):
        for host in self.hosts:
            host.run(command)

    def log_in(self):
        """Makes all commands and clients use the admin and the address of the deployed group."""
        file = self.out / "prod/client.conf"
        pairs = (line.partition("=") for line in file.read_text().splitlines())
        keys = {key.strip(): value.strip() for key, _, value in pairs}
        os.environ.update(
            QUORUMLOG_CLIENT_CONFIG=str(file),
            CLIENT_TLS="true",
            QUORUMLOG_ACCESS_KEY=keys["accessKey"],
            QUORUMLOG_SECRET_KEY=keys["secretKey"],
            GRPC_USER=keys["accessKey"],
            GRPC_PASSWORD=keys["secretKey"],
            NAMESRV_ADDR=f"{GROUP_IP}:9876",
            GRPC_ADDR=f"{GROUP_IP}:8081",
        )

    def addresses(self, port):
        return ";".join(f"{host.ip}:{port}" for host in self.hosts)

    def others(self, *excluded):
        return [host for host in self.hosts if host not in excluded]

    def leader(self):
        """Waits until the group is healthy, and returns the leader's host."""

        def attempt():
            report = admin.report(f"{NODES[0]}:10911")
            assert report["health"]["state"] == "healthy", report["health"]["summary"]
            return self.hosts[int(report["leader"][1:])]

        return patiently(attempt)

    def holder(self):
        """Waits until exactly one host has the group address, and returns that host."""

        def attempt():
            holders = [host for host in self.hosts if host.has_group_address()]
            assert len(holders) == 1, f"{len(holders)} hosts have the group address"
            return holders[0]

        return patiently(attempt)

    def choose(self, target):
        """Moves the leadership so that a host fits `target`, and returns that host.

        The target is the "leader", the "holder", a host that is "both", or an "idle" host.
        """
        holder = self.holder()
        leader = self.leader()
        if (leader is holder) != (target == "both"):
            leader = holder if target == "both" else self.others(holder)[0]
            shell(f"quorumlog leader transfer {leader.name}")
            self.wait_for_clients()
        return {"leader": leader, "idle": self.others(leader, holder)[0]}.get(target, holder)

    def wait_for_clients(self):
        """Waits until the clients of a subclass make progress."""

    def restart_by_runbook(self, host):
        commands = pages.commands("runbooks", "Restart a group")
        self.execute(
            ". prod/admin.env\n" + commands.replace("n1", host.name).replace(NODES[1], host.ip)
        )
