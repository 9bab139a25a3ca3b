"""Machines with installed packages, on which the commands of a document run unchanged.

A machine is a network and a mount namespace with its own /etc, /run, /var/lib and /var/log. The
folder host-commands replaces ssh and systemctl. Call `network.enter` first.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

import network
from network import shell, wait_until

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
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


def install(binary, out):
    """Installs the program for the admin, and for the machines that are created afterwards."""
    folder = out / "store/bin"
    shell(f"""install -D '{binary}' '{folder}/quorumlog'
              mount -t overlay -o 'lowerdir={folder}:/usr/local/bin' overlay /usr/local/bin""")
    os.environ.update(PATH=f"{HERE}/host-commands:/usr/local/bin:{os.environ['PATH']}",
                      HOSTS=str(out))


def section(page, heading):
    """Returns the text of a section of a page, including its subsections."""
    _, level, rest = re.split(rf"\n(##+) {re.escape(heading)}\n", (ROOT / page).read_text())
    return re.split(rf"\n#{{2,{len(level)}}} ", rest)[0]


def runbook(heading):
    return section("docs/guides/runbooks.md", heading)


def commands_of(page, heading):
    """Returns the shell commands in a section of a page."""
    text = section(page, heading)
    blocks = re.findall(r"^ *```sh\n(.*?)^ *```", text, re.DOTALL | re.MULTILINE)
    if not blocks:
        sys.exit(f"error: {page} has no commands")
    return "".join(blocks)


def execute(commands, folder):
    """Runs commands on the admin's machine, and exits if one fails."""
    if subprocess.call(["bash", "-exc", commands], cwd=folder,
                       stdin=subprocess.DEVNULL):
        sys.exit("error: a documented command has failed")


class Host(network.Machine):
    """A machine. Its services log to `out`/`address`."""

    is_preferred = False

    def __init__(self, address, out):
        self.folder = out / address
        (self.folder / "home").mkdir(parents=True)
        command = ["unshare", "--mount", "env", f"--chdir={ROOT}", f"MACHINE={self.folder}",
                   f"DISK={out}/store/{address}", "sh", "-ec", BOOT]
        super().__init__(address, command, self.folder / "boot.log")
        wait_until(lambda: not (self.folder / "pid").read_text() and f"{address} has not booted")

    def run(self, command):
        return subprocess.check_output(["ssh", self.address, command], text=True)

    def starts(self, unit):
        return (self.folder / "starts").read_text().split().count(unit)

    def has_address(self, address):
        return f" {address}/" in shell(f"{self.inside} ip address show dev eth0")
