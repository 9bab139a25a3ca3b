"""`apply` and `restore` on a sick cluster. The tests run only the commands that the errors name."""

import itertools
import re
import shutil
import time

from harness import admin
from harness.hosts import Host, Site
from harness.ledger import ACKNOWLEDGED, REFUSED, UNKNOWN, Ledger
from harness.network import GROUP_ADDRESS, GROUP_IP, NODES
from harness.processes import quorumlog, run, shell
from harness.waiting import matches, patiently, repeating, wait_for_text, wait_until

DATA = "/var/lib/quorumlog"
KEYS = "keys: {diskReserveBytes: 16777216, mappedFileSizeCommitLog: 4194304}"
RESTIC = "{node: n1, repository: /backup}"
COPIES = "{node: n1, directory: /backup}"
# The producer ignores routes, so it would keep using a node in maintenance.
QUICKLY = "--yes --ignore-clients"


class Night(Site):
    """Three machines with data disks of 1 GiB, shared storage for backups, and one producer."""

    def __init__(self, network, backup, prepare=lambda site: None):
        self.storage = network.out / "store/backups"
        self.storage.mkdir(mode=0o755)
        super().__init__(network)
        self.ledger = Ledger()
        self.numbers = itertools.count()
        self.execute(f"""quorumlog init prod {" ".join(NODES)} --group-address {GROUP_IP}
                         mkdir prod/restic; echo password >prod/restic/password""")
        self.description = self.out / "prod/cluster.yaml"
        self.edit("groups:", f"{KEYS}\ngroups:")
        self.edit("  nodes:", f"  backup: {backup}\n  nodes:")
        prepare(self)
        self.deploy()
        self.log_in()
        patiently(lambda: admin.create_topic(GROUP_ADDRESS, "orders", 1))

    def equip(self, host):
        shell(
            f"""truncate -s 1G ../data; mkfs.ext4 -q -m 0 ../data; mkdir -p .{DATA} backup
                mount -o loop,nobarrier ../data .{DATA}; mount --bind {self.storage} backup""",
            cwd=host.root,
        )

    def edit(self, old, new):
        text = self.description.read_text()
        assert old in text, text
        self.description.write_text(text.replace(old, new, 1))

    def command(self, words, *prefix, fails=""):
        """Runs a command that succeeds, or whose error matches the pattern `fails`."""
        words = f"quorumlog {words} {QUICKLY}".split()
        output = run(*prefix, *words, cwd=self.out, status=int(bool(fails)), timeout=900)
        print(time.strftime("%T"), *words, f"\n{output}")
        return matches(output, fails)

    def deploy(self, options="", *prefix, fails=""):
        return self.command(f"apply prod {options}", *prefix, fails=fails)

    def send(self):
        body = f"order-{next(self.numbers)}".encode()
        error = admin.error_of(admin.send, GROUP_ADDRESS, "orders", body, timeout=5)
        failure = REFUSED if "[REFUSED]" in error else UNKNOWN
        self.ledger.send(body, failure if error else ACKNOWLEDGED)
        return error

    def back_up(self):
        # A backup is named after its second.
        self.hosts[1].run("sleep 1; systemctl start quorumlog-backup")

    def stored(self):
        messages = admin.read_topic(f"{self.leader().ip}:10911", "orders", 1, gaps=True)
        return [message.body for message in messages]

    def check_ledger(self):
        wait_until(self.send)
        self.ledger.deliveries.clear()
        for body in self.stored():
            self.ledger.deliver(body)
        self.ledger.check("orders")

    def let_certificate_expire(self):
        """Replaces the certificate by one whose two years end in a moment."""
        run(
            "faketime",
            "-f",
            f"-{730 * 86400 - 10}",
            "quorumlog",
            "secure",
            "renew",
            self.out / "prod",
        )
        for host in self.hosts:
            shutil.copyfile(self.out / "prod/node/server.pem", f"{host.root}/root/server.pem")
            host.run("""cd /etc/quorumlog; cat /root/server.pem >security/server.pem
                        sha256sum $PWD/security/server.pem >installed/server.pem""")
        wait_for_text(lambda: quorumlog("status", status=None), "(?i)expired")

    def fill_disks(self, percent):
        for host in self.hosts:
            usage = shutil.disk_usage(host.root + DATA)
            size = (usage.used + usage.free) * percent // 100 - usage.used
            run("fallocate", "--length", size, f"{host.root}{DATA}/ballast")


def test_a_bad_night(network, image):
    site = Night(network, RESTIC)
    with repeating(site.send, 0.1):
        site.deploy("--renew-certificate", "faketime", "-f", "+2d", fails="Correct the clocks")

        dead = site.hosts.pop()
        dead.power_off()
        skip = site.deploy("--renew-certificate", fails=r"--skip [\d.]*\d")[0]
        site.deploy(f"--renew-certificate {skip}")

        site.let_certificate_expire()
        site.deploy(skip, fails="pass --renew-certificate")
        site.hosts.append(Host("n3", "10.0.0.4", site))
        site.edit(f"n2:\n      host: {dead.ip}", "n3: {host: 10.0.0.4}")
        site.deploy(site.deploy(fails=r"--remove [\d.]*\d")[0])
        wait_until(site.send)

        site.fill_disks(92)
        wait_for_text(site.send, "code 14")
        site.edit("keys: {", "keys: {diskSpaceWarningLevelRatio: 95, ")
        site.deploy(site.deploy(fails="--force-restart")[0])
    site.check_ledger()
    assert site.ledger.messages(REFUSED)
    # A node keeps no links for a backup on a nearly full disk.
    for host in site.hosts:
        host.run(f"rm {DATA}/ballast")
    site.back_up()

    for host in site.hosts:
        host.power_off()
    for host in site.hosts:
        host.reinstall()
    site.deploy(fails="`quorumlog restore --replace-group`")
    site.command("restore prod --replace-group")
    site.check_ledger()
    assert "nothing to change" in site.deploy().string


def test_the_other_remedies(network, image):
    site = Night(network, COPIES)
    first, second, third = site.hosts
    yesterday = site.description.read_text()

    site.edit("keys: {", "keys: {fileReservedTime: 1, ")
    flag = site.deploy(fails="--allow-deletion")[0]
    boots = [host.run("cat /proc/sys/kernel/random/boot_id") for host in site.hosts]
    with repeating(site.send, 0.1):
        with repeating(lambda: [host.complete_reboot() for host in site.hosts], 0.5):
            site.deploy(f"{flag} --reboot")
    for host, boot in zip(site.hosts, boots):
        assert host.run("cat /proc/sys/kernel/random/boot_id") != boot

    today = site.description.read_text()
    site.description.write_text(yesterday)
    fetch = site.deploy("--renew-certificate", fails="`(ssh .*?)`")[1]
    site.description.write_text(shell(fetch))
    assert "nothing to change" in site.deploy().string
    site.description.write_text(today)

    second.shell("ip address add 10.0.0.9/24 dev eth0")
    site.edit("    n2:", "    n3: {host: 10.0.0.9}\n    n2:")
    site.deploy(fails="10.0.0.9 and 10.0.0.2 are the same machine")
    site.description.write_text(today)

    client = site.out / "prod/client.conf"
    login = client.read_text()
    client.write_text(re.sub("secretKey *=.*", "secretKey=forgotten", login))
    site.deploy(fails="If the password has changed")
    client.write_text(login)

    site.back_up()
    admin.send(GROUP_ADDRESS, "orders", b"after the backup")
    flag = site.command("restore prod --replace-group", fails="--discard")[0]
    site.command(f"restore prod --replace-group {flag}")
    assert b"after the backup" not in site.stored()
    for host in site.hosts:
        host.run(f"ls {DATA}/store.before-restore-*/node.id")

    shutil.copy(revised(site.package, site.out), site.out / "prod/quorumlog.deb")
    site.edit("groups:", "package: quorumlog.deb\ngroups:")
    third.run("apt-mark hold quorumlog")
    shell(site.deploy(fails="`(ssh .*?)`")[1])
    first.run("systemctl stop quorumlog")
    site.deploy()
    assert "nothing to change" in site.deploy().string
    site.check_ledger()


def test_the_remedies_of_a_restore(network, image):
    site = Night(network, COPIES)
    wait_until(site.send)
    for _ in range(2):
        site.back_up()
    backups = sorted(site.storage.glob("*/backup-*"))
    [segment] = [path for path in backups[-1].glob("log/*.seg") if b"order-" in path.read_bytes()]
    segment.write_bytes(segment.read_bytes().replace(b"order-", b"broken"))
    listing = site.command("restore prod --replace-group --discard", fails="--backup").string
    shell("\n".join(re.findall("ssh .*", site.deploy(fails="has not ended").string)))
    site.deploy()
    site.check_ledger()

    # The ledger has a message that this backup lacks.
    site.ledger = Ledger()
    skipped = site.hosts[2]
    skipped.run("systemctl stop quorumlog")
    site.hosts[1].run("systemctl stop quorumlog-backup")
    backups = sorted(site.storage.glob("*/backup-*"))
    oldest = matches(listing, r"backup\(s\)\s+(\S+Z)")[1]
    site.command(f"restore prod --replace-group --discard --backup {oldest} --skip {skipped.ip}")
    wait_until(site.send)
    skipped.run("systemctl start quorumlog || true")
    patiently(lambda: skipped.run(f"test -e {DATA}/store/fenced"))
    remedy = site.deploy(fails="`(ssh .*?)`, and pass (--replace [\\d.]+)")
    shell(remedy[1])
    site.deploy(remedy[2])
    site.check_ledger()
    assert sorted(site.storage.glob("*/backup-*")) == backups


def revised(package, out):
    """Returns a copy of a package with the Debian revision 2."""
    shell(
        f"""dpkg-deb --raw-extract {package} revised
            sed -i '/^Version:/s/$/-2/' revised/DEBIAN/control
            dpkg-deb -Znone --build revised""",
        cwd=out / "store",
    )
    return out / "store/revised.deb"
