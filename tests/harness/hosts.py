"""Machines with installed packages, on which the commands of a document run unchanged.

A host is a Debian system in a container, with systemd, sshd and sudo. `ssh HOST` logs in as the
user `operator`. A test needs the fixture `image`.
"""

import contextlib
import os
import signal
import subprocess
import tempfile

from . import admin, images, pages
from .network import GROUP_IP, NODES, Machine
from .processes import Server, run, shell
from .waiting import patiently

# Every probe of conf/keepalived.conf notices a fault or its repair within this time.
SETTLE_SECONDS = 6
CGROUPS = "/sys/fs/cgroup/quorumlog-tests"
INSTALL = """
    mkdir upper work root
    # `volatile` omits fsync. Otherwise the writes of other machines would fail `quorumlog doctor`.
    mount -t overlay -o "volatile,lowerdir=$IMAGE,upperdir=upper,workdir=work" overlay root
    cd root
    : >etc/machine-id
    echo "127.0.0.1 localhost $(cat etc/hostname)" >etc/hosts
    chroot . useradd --create-home --gid users operator
    echo 'operator ALL=(ALL) NOPASSWD: ALL' >etc/sudoers.d/operator
    for home in root home/operator; do install -D -m 644 "$KEY.pub" $home/.ssh/authorized_keys; done
    # As in processes.py, the clients must not take the CPU from the servers.
    for unit in quorumlog keepalived; do
        printf '[Service]\\nNice=-5\\nEnvironment=%s\\n' "$WORKERS" |
            install -D -m 644 /dev/stdin etc/systemd/system/$unit.service.d/test.conf
    done
"""
BOOT = """
    echo $$ >"$CGROUP/cgroup.procs"
    exec systemd-nspawn --quiet --boot --register=no --keep-unit --console=pipe --capability=all \\
        --resolv-conf=off --link-journal=no "$@"
"""
SSH_CONFIG = """
User operator
IdentityFile {key}
StrictHostKeyChecking no
UserKnownHostsFile /dev/null
LogLevel ERROR
"""
# The exit status by which systemd-nspawn requests the next boot.
REBOOTED = 133
PATH = "/usr/local/bin:/usr/sbin:/usr/bin"


class Host(Machine):
    """A machine for the node `name`. Read its log with `journalctl -D OUT/IP`."""

    def __init__(self, name, ip, site):
        super().__init__(ip)
        self.name = name
        self.site = site
        self.folder = site.out / ip
        self.folder.mkdir()
        self.reinstall()

    def reinstall(self):
        """Boots a new disk with the site's package. The machine must be off."""
        disk = tempfile.mkdtemp(prefix=f"{self.ip}-", dir=self.site.out / "store")
        workers = os.environ.get("TOKIO_WORKER_THREADS")
        variables = dict(
            IMAGE=str(images.IMAGE),
            KEY=str(self.site.key),
            WORKERS=f"TOKIO_WORKER_THREADS={workers}" if workers else "",
        )
        shell(INSTALL, cwd=disk, env=os.environ | variables)
        self.root = f"{disk}/root"
        self.site.equip(self)
        self.power_on()
        if self.site.package:
            self.install(self.site.package)

    def install(self, package):
        run("cp", package, f"{self.root}/root/package.deb")
        self.run("dpkg --install package.deb && rm package.deb")

    def power_on(self):
        shell(f"ip link set {self.link} master switch")
        options = [f"--directory={self.root}", f"--machine={self.link}"]
        options.append(f"--bind={self.folder}:/var/log/journal")
        command = [*self.inside, "sh", "-ec", BOOT, "boot", *options]
        variables = dict(CGROUP=tempfile.mkdtemp(dir=CGROUPS), SYSTEMD_NSPAWN_LOCK=0)
        self.container = Server(command, self.folder / "boot.log", variables).start()
        patiently(lambda: self.run("systemctl is-active multi-user.target"))

    def complete_reboot(self):
        """Boots the machine if it has shut down for a reboot."""
        if self.container.process.poll() == REBOOTED:
            self.power_on()

    def power_off(self):
        """Ends all processes, without a last packet."""
        shell(f"ip link set {self.link} nomaster")
        os.kill(self.init(), signal.SIGKILL)
        self.container.process.wait()
        self.shell("ss --kill --tcp --all; ip address flush dev eth0")
        self.shell(f"ip address add {self.ip}/24 dev eth0")

    def init(self):
        self.container.require_running()
        return int(run("pgrep", "--exact", "--parent", self.container.pid, "systemd"))

    def run(self, command, **options):
        """Runs a command as root. It needs no network."""
        enter = ["nsenter", "--all", "--target", self.init()]
        return run(
            *enter, "env", "-i", "-C", "/root", f"PATH={PATH}", "sh", "-c", command, **options
        )

    def starts(self, unit):
        log = self.run(f"journalctl --sync; journalctl --output cat _PID=1 UNIT={unit}.service")
        return log.count("Started ")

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


class Rack:
    """The common parts of hosts. Without a package, they have only the image's programs."""

    def __init__(self, network, package=None):
        self.out = network.out
        self.key = self.out / "store/key"
        self.package = package
        # The search removes the empty control groups of earlier runs. Another test may do so too.
        shell(f"""ssh-keygen -q -t ed25519 -N '' -f '{self.key}'
                  mkdir -p /run/systemd; mount -t tmpfs tmpfs /run/systemd
                  mount -t tmpfs tmpfs /sys/fs/cgroup; mount -t cgroup2 none /sys/fs/cgroup
                  mkdir -p {CGROUPS}; cd {CGROUPS}
                  for old in $(find . -mindepth 1 -maxdepth 1 -type d -mmin +10); do
                      grep -q 'populated 1' $old/cgroup.events || find $old -type d -delete
                  done || true""")
        network.replace_file("/etc/ssh/ssh_config", SSH_CONFIG.format(key=self.key))

    def equip(self, host):
        """Mounts the further disks of a subclass below the root of a new machine."""


class Site(Rack):
    """Three hosts and the admin's machine, all with the program under test."""

    def __init__(self, network, package=None):
        super().__init__(network, package or images.package(os.environ["QUORUMLOG"], network.out))
        folder = self.out / "store/bin"
        folder.mkdir()
        (folder / "quorumlog").symlink_to(os.environ["QUORUMLOG"])
        os.environ["PATH"] = f"{folder}:{os.environ['PATH']}"
        self.hosts = [Host(f"n{number}", ip, self) for number, ip in enumerate(NODES)]

    def execute(self, commands):
        """Runs commands on the admin's machine, and prints them with their output."""
        subprocess.check_call(["bash", "-exc", commands], cwd=self.out, stdin=subprocess.DEVNULL)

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
            report = admin.report(f"{self.hosts[0].ip}:10911")
            assert report["health"]["state"] == "healthy", report["health"]["summary"]
            return next(host for host in self.hosts if host.name == report["leader"])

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
