"""Replacements, rehearsals and lost files, on machines with systemd."""

import re
import shutil
import subprocess
import time

import pytest

from clients.test_outages import COPIES, DATA, QUICKLY, RESTIC, Night
from harness import admin, pages
from harness.hosts import SETTLE_SECONDS, Host
from harness.ledger import ACKNOWLEDGED
from harness.network import GROUP_ADDRESS, NODES, OTHER_NODES
from harness.processes import quorumlog, run, shell
from harness.waiting import matches, patiently, repeating, wait_for, wait_for_text, wait_until

SPARE = "10.0.0.9"


def follow(site, script):
    """Runs commands of the guide, and confirms their plans."""
    script = re.sub(r"(?m)^ *((prod/deploy|quorumlog restore) .*)", rf"\1 {QUICKLY}", script)
    output = shell(script, cwd=site.out, timeout=900)
    print(time.strftime("%T"), script, output)
    return output


def send_and_back_up(site):
    for _ in range(5):
        wait_until(site.send)
    # A follower stores the last message a moment after the majority.
    time.sleep(1)
    site.back_up()


def contents(folder):
    return shell("find . -type f | sort | xargs sha1sum", cwd=folder)


def newest_backup(site):
    return re.findall(r", id (\w+),", site.command("restore prod --list").string)[-1]


def power_off(hosts):
    for host in hosts:
        host.power_off()


def move_to(site, hosts):
    """Puts other machines into the description."""
    for old, new in zip(site.hosts, hosts):
        site.edit(f"host: {old.ip}\n", f"host: {new.ip}\n")
    site.hosts = hosts


def new_hosts(site, ips):
    return [Host(f"n{number}", ip, site) for number, ip in enumerate(ips)]


def assert_stopped(hosts):
    time.sleep(SETTLE_SECONDS)
    for host in hosts:
        host.run(f"test -e {DATA}/store/fenced")
        assert not host.has_group_address()
        assert "refused" in admin.error_of(admin.connect, f"{host.ip}:10911")


def assert_fences(site, ips):
    for host in site.hosts:
        listed = host.run(f"cat {DATA}/store/fence-list 2>/dev/null || true")
        assert listed.split() == sorted(f"{ip}:40911" for ip in ips)
        host.run(f"test ! -e {DATA}/store/fenced")
    status = wait_for_text(lambda: quorumlog("status"), "^healthy").string
    assert all(f"{ip}:40911" in status for ip in ips), status


def test_a_replacement_fences_the_old_machines(network, image):
    site = Night(network, RESTIC)
    send_and_back_up(site)
    first = site.hosts
    move_to(site, new_hosts(site, OTHER_NODES))
    site.command("restore prod --replace-group", fails="use --rehearse")
    power_off(first)
    script = pages.commands("changes", "Restore a backup").split("prod/deploy")[0]
    follow(site, script)
    site.check_ledger()

    # The other nodes must fence without the restored one.
    with repeating(site.send, 0.1), site.hosts[1].killed():
        wait_for_text(lambda: quorumlog("status"), "10.0.0.5 takes the backups|^(?!.*old member)")
        for host in first:
            host.power_on()
        assert_stopped(first)
    site.check_ledger()
    matches(quorumlog("status"), "earlier generation broker-a ran at 10.0.0.1:40911")
    assert_fences(site, NODES)
    # Nothing stops the old nodes but their own markers.
    with site.hosts[0].cut_off(NODES), site.hosts[1].cut_off(NODES), site.hosts[2].cut_off(NODES):
        power_off(first)
        for host in first:
            host.power_on()
        assert_stopped(first)

    send_and_back_up(site)
    site.command("restore prod --replace-group --discard", fails="several histories")
    site.command(f"restore prod --replace-group --discard --backup {newest_backup(site)}")
    assert_fences(site, NODES)
    site.check_ledger()

    send_and_back_up(site)
    second = site.hosts
    power_off(second)
    move_to(site, first)
    site.command(f"restore prod --replace-group --discard --backup {newest_backup(site)}")
    for host in second:
        host.power_on()
    assert_stopped(second)
    assert_fences(site, OTHER_NODES)
    site.check_ledger()
    site.deploy(" ".join(f"--dismiss {ip}:40911" for ip in OTHER_NODES))
    assert_fences(site, [])
    assert "nothing to change" in site.deploy().string


@pytest.mark.parametrize("backup", [RESTIC, COPIES], ids=["restic", "copies"])
def test_a_rehearsal_changes_nothing(backup, network, image):
    site = Night(network, backup)
    send_and_back_up(site)
    count = len(site.ledger.messages(ACKNOWLEDGED))
    spare = Host("spare", SPARE, site)
    site.command(f"restore prod --rehearse {NODES[0]}", fails="Name a spare machine")
    before = [contents(site.storage), contents(site.out / "prod")]
    script = pages.commands("changes", "Rehearse a restore")
    with repeating(site.send, 0.1):
        matches(follow(site, script), rf"newest message stored at.*\norders .* {count} ")
        with spare.cut_off(NODES):
            output = follow(site, script)
        matches(output, rf"\norders .* {count} ")
        client = f"--client-config {DATA}/rehearsal/client.conf -n {SPARE}:9876"
        spare.run(f"quorumlog send orders trial {client}")
    assert [contents(site.storage), contents(site.out / "prod")] == before
    spare.run("! systemctl is-active keepalived quorumlog quorumlog-backup.timer")
    spare.run(f"test ! -e /etc/quorumlog/backup && test ! -e {DATA}/rehearsal/backup")
    site.check_ledger()
    assert "warning" not in quorumlog("status")

    send_and_back_up(site)
    site.command("restore prod --replace-group --discard")
    site.check_ledger()
    spare.run(f"quorumlog read orders {client} | grep trial")
    shell(matches(output, "ssh [^\n]*")[0])
    spare.run(f"! pgrep -x quorumlog && test ! -e {DATA}/rehearsal")


def interrupt(site, words, step):
    """Kills a command when it has shown the `step`."""
    command = f"quorumlog {words} {QUICKLY}".split()
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=site.out) as process:
        assert any(re.match(rf"\[.*{step}", line) for line in process.stdout)
        process.kill()
    patiently(lambda: site.command("restore prod --list"))


def a_wrong_password_changes_no_host(site):
    password = site.out / "prod/restic/password"
    password.write_text("wrong\n")
    site.deploy(fails="wrong password.*Nothing was changed")
    assert site.hosts[1].run("cat /etc/quorumlog/backup/password") == "password\n"
    password.write_text("password\n")


def an_interrupted_restore_has_two_ways_out(site):
    words = "restore prod --replace-group --discard"
    interrupt(site, words, "n2 .*rename")
    shell("\n".join(re.findall("ssh .*", site.deploy(fails="has not ended").string)))
    site.deploy()
    site.check_ledger()

    send_and_back_up(site)
    interrupt(site, words, "n1 .*enable and start")
    wait_until(site.send)
    assert "only finishes it" in site.command(words).string
    site.check_ledger()


def a_reboot_without_the_disk_stops_at_the_first_machine(site):
    unmounted = []

    def boot():
        for host in site.hosts:
            if host.container.process.poll() is not None:
                run("umount", host.root + DATA)
                unmounted.append(host)
                host.power_on()

    with repeating(boot, 0.5):
        site.deploy("--reboot", fails="is not mounted after the reboot")
    [host] = unmounted
    host.run(f"test ! -e {DATA}/store")
    site.deploy(fails="Mount its disk")
    host.power_off()
    shell(f"mount -o loop,nobarrier ../data .{DATA}", cwd=host.root)
    host.power_on()
    site.deploy()
    site.check_ledger()


def test_mistakes_and_interruptions(network, image):
    site = Night(network, RESTIC)
    send_and_back_up(site)
    a_wrong_password_changes_no_host(site)
    site.fill_disks(90)
    site.command("restore prod --replace-group --discard", fails="refuse sends.*To make room")
    site.on_all(f"rm {DATA}/ballast")
    an_interrupted_restore_has_two_ways_out(site)
    a_reboot_without_the_disk_stops_at_the_first_machine(site)


def test_lost_files(network, image):
    def prepare(site):
        Host("storage", SPARE, site)
        shutil.copy(site.key, site.out / "prod/restic/ssh_key")
        shell(f"ssh-keyscan {SPARE} >prod/restic/known_hosts", cwd=site.out)
        shell(f"ssh {SPARE} sudo install -d -o operator /srv/backups")

    def lose_folder():
        shell("rm -rf saved; mkdir saved; mv prod/{cluster.yaml,restic} saved; rm -r prod", cwd=out)

    site = Night(
        network, f"{{node: n1, repository: 'sftp:operator@{SPARE}:/srv/backups'}}", prepare
    )
    out = site.out
    send_and_back_up(site)
    folder, login, secrets, restart = pages.blocks("changes", "Lost files")

    lose_folder()
    follow(site, f"{folder}{login}{secrets}{restart}prod/deploy --renew-certificate")
    site.log_in()
    site.check_ledger()

    shell("sed -i s/^secretKey=.*/secretKey=forgotten/ prod/client.conf", cwd=out)
    site.deploy(fails="changes.md#lost-files")
    follow(site, f"{login}{restart}")
    site.deploy()
    site.log_in()
    quorumlog("user delete admin --yes")
    send_and_back_up(site)

    lose_folder()
    power_off(site.hosts)
    for host in site.hosts:
        host.reinstall()
    follow(site, f"{folder}{login}quorumlog restore prod --replace-group")
    site.log_in()
    site.check_ledger()
    wait_for(lambda: admin.report(GROUP_ADDRESS)["health"]["state"], "healthy")
