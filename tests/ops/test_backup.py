"""The scheduled backup with restic and SeaweedFS, and the cost of a restore.

The tests run the file `backup/run` that `quorumlog apply` renders, without systemd. test_deploy.py
covers its installation.
"""

import base64
import contextlib
import hashlib
import json
import os
import random
import re
import shutil
import signal
import socket
import socketserver
import threading
import time
from pathlib import Path

import psutil
import pytest

from harness import ROOT, TARGET, admin
from harness.groups import NO_DISK_LIMITS, Groups, no_mode, slow_elections
from harness.load import Producer, describe, sending
from harness.processes import Server, quorumlog, run, shell
from harness.waiting import in_parallel, patiently, wait_for, wait_for_text
from harness.zones import Link, Zones

MIB = 1 << 20
SMALL_SEGMENTS = dict(mappedFileSizeCommitLog=4 * MIB, **NO_DISK_LIMITS)
SEAWEEDFS = "seaweedfs=4.18"
PASSWORD = "planted-password-of-restic"
S3_KEYS = dict(AWS_ACCESS_KEY_ID="planted-key-id", AWS_SECRET_ACCESS_KEY="planted/secret+key")
STEPS = ["open", "link", "upload", "check", "tag", "prune"]


class Schedule:
    """The rendered backup script, with the paths and the address of `node`."""

    def __init__(self, out, node, **fields):
        self.node = node
        self.out = out
        self.repository = f"{fields.get('repository')}/broker-a"
        self.directory = fields.get("directory") and Path(fields["directory"])
        self.script = out / "etc/backup/run"
        describe_backup(out / "prod", fields)
        self.install(os.environ["QUORUMLOG"])
        (out / "etc/broker.conf").symlink_to(node.file)
        for name in ("cache", "bin"):
            (out / name).mkdir(exist_ok=True)
        self.use(os.environ["QUORUMLOG"])
        os.environ["PATH"] = f"{out}/bin:{os.environ['PATH']}"

    def install(self, program):
        """Installs the script that `program` renders."""
        out, node = self.out, self.node
        run(program, "apply", "--render-only", out / "prod")
        shutil.copytree(out / "prod/hosts/10.9.0.1/backup", self.script.parent, dirs_exist_ok=True)
        text = self.script.read_text().replace("10.9.0.1:5557", node.address_of("web"))
        for name, path in dict(store=node.store, config=out / "etc", cache=out / "cache").items():
            text = re.sub(f"(?m)^{name}=.*", f"{name}={path}", text)
        self.script.write_text(text)

    def use(self, program):
        (self.out / "bin/quorumlog").unlink(missing_ok=True)
        (self.out / "bin/quorumlog").symlink_to(program)

    def take(self, *prefix, status=0):
        return run(*prefix, "sh", self.script, status=status)

    @contextlib.contextmanager
    def running(self, step):
        """Starts a backup, and waits for its `step`. Kills all of its processes afterwards."""
        (self.node.store / "backup-status").unlink(missing_ok=True)
        script = Server(["sh", self.script], self.out / "backup.log", nice=0).start()
        while script.is_running() and self.state().get("step") not in STEPS[STEPS.index(step) :]:
            time.sleep(0.002)
        yield script
        with contextlib.suppress(ProcessLookupError):
            os.killpg(script.pid, signal.SIGKILL)
        script.process.wait()
        # restic takes the lock of an orphan for a live one until the orphan is reaped.
        with contextlib.suppress(ChildProcessError):
            while True:
                os.waitpid(-script.pid, 0)

    def finish(self):
        run("sh", self.script, "finish")

    def state(self):
        file = self.node.store / "backup-status"
        return json.loads(file.read_text()) if file.exists() else {}

    def restic(self, *words):
        secrets = dict(RESTIC_PASSWORD=PASSWORD, **S3_KEYS)
        options = ["--no-cache", "--no-lock", "--repo", self.repository]
        return run("restic", *options, *words, env=os.environ | secrets)

    def verified(self):
        """Returns the ids of the snapshots that count as good, by the start of their backup."""
        snapshots = self.restic("snapshots", "--json", "--tag", "verified").json()
        return {int(re.search(r"run-(\d+)", str(one["tags"]))[1]): one["id"] for one in snapshots}

    def ids(self):
        """Returns the ids by which `quorumlog restore` names the backups."""
        if self.directory:
            return {path.name[len("backup-") :] for path in self.directory.glob("*/backup-*")}
        if not Path(self.repository, "config").exists():
            return set()
        return {one["short_id"] for one in self.restic("snapshots", "--json").json()}

    def listing(self):
        """Returns the start, the size, the record and the voters of each backup, by its id."""
        lines = [line.split(" ") for line in run("sh", self.script, "list-as-user").splitlines()]
        return {
            name: (int(begun), int(size), json.loads(base64.b64decode(record)), voters)
            for _, name, begun, size, record, voters in lines
        }

    def restore(self, node, snapshot):
        """Restores a snapshot, and returns the result of `recover`."""
        self.restic("restore", snapshot, "--target", node.store)
        return quorumlog("recover --yes --json -c", node.file).json()

    def await_status(self, pattern):
        names = self.node.address_of("names")
        return wait_for_text(lambda: quorumlog("status -n", names, status=None), pattern).string


def runbook(title, **places):
    """Returns the shell commands of a runbook, with the `places` of a test for its paths."""
    section = (ROOT / "docs/guides/runbooks.md").read_text().split(f"### {title}\n")[1]
    script = "".join(re.findall(r"(?s)```sh\n(.*?)```", section.split("\n#")[0]))
    examples = dict(
        store="/var/lib/quorumlog/store",
        linked="/var/lib/quorumlog/linked",
    )
    for name, place in places.items():
        assert examples[name] in script
        script = script.replace(examples[name], str(place))
    return script.replace("quorumlog ", "$QUORUMLOG ")


def describe_backup(folder, fields):
    """Creates a deployment with the `fields` of a backup."""
    quorumlog("init --group-address 10.9.0.77", folder, "10.9.0.1", "10.9.0.2", "10.9.0.3")
    description = folder / "cluster.yaml"
    backup = json.dumps(dict(node="n0", **fields))
    description.write_text(f"{description.read_text()}  backup: {backup}\n")
    if "repository" in fields:
        assert "restic/password" in quorumlog("apply --render-only", folder, status=1)
        (folder / "restic").mkdir()
        (folder / "restic/password").write_text(f"{PASSWORD}\n")
        settings = "".join(f"{name}={value}\n" for name, value in S3_KEYS.items())
        (folder / "restic/environment").write_text(f"# S3\n{settings}")


class Meter(socketserver.ThreadingTCPServer):
    """A relay that counts the bytes which its clients send to the port `target`."""

    daemon_threads = True

    def __init__(self, target):
        super().__init__(("127.0.0.1", 0), None)
        self.target = target
        self.lengths = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, client, _):
        with socket.create_connection(("127.0.0.1", self.target)) as server:
            threading.Thread(target=self.relay, args=(server, client, []), daemon=True).start()
            self.relay(client, server, self.lengths)

    @staticmethod
    def relay(source, sink, lengths):
        with contextlib.suppress(OSError):
            while data := source.recv(MIB):
                lengths.append(len(data))
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)


@pytest.fixture(scope="session")
def weed():
    """Installs SeaweedFS, before the test leaves the real network."""
    prefix = TARGET / SEAWEEDFS.replace("=", "-")
    if not (prefix / "bin/weed").exists():
        options = "--yes --quiet --override-channels --channel conda-forge".split()
        run("micromamba", "create", *options, "--prefix", prefix, SEAWEEDFS)
    return prefix / "bin/weed"


@pytest.fixture
def s3(weed, network, out):
    """Starts an S3 server that requires S3_KEYS, and returns a `Meter` in front of it."""
    data = out / "store/s3"
    data.mkdir()
    options = "-s3 -ip=127.0.0.1 -master.volumeSizeLimitMB=1024 -volume.max=32".split()
    command = [weed, "server", f"-dir={data}", "-master.telemetry=false", *options]
    server = Server(command, out / "s3.log", S3_KEYS).start()
    patiently(lambda: server.require_running() or admin.connect("127.0.0.1:8333").close())
    with Meter(8333) as meter:
        yield meter
        meter.shutdown()


def start_broker(groups, **keys):
    group = groups.start(1, mode=no_mode, **SMALL_SEGMENTS | keys)
    group.create_topic("orders", 1)
    return group.nodes[0]


def empty_group(binary, out, *arguments, **keys):
    """Prepares the group that replaces a lost one."""
    folder = out / "store/restored"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    return Groups(binary, folder).prepare(*arguments, **keys)


def send(node, mib):
    """Sends incompressible messages of 1 MiB, and returns their hashes."""
    hashes = []
    for _ in range(mib):
        body = os.urandom(MIB)
        admin.send(node.address, "orders", body)
        hashes.append(hashlib.sha1(body).digest())
    return hashes


def bodies(group, topic):
    messages = admin.read_topic(group.leader().address, topic, 1, gaps=True)
    return [message.body for message in messages]


def stored(group):
    return [hashlib.sha1(body).digest() for body in bodies(group, "orders")]


def test_a_second_backup_sends_only_new_data_and_survives_the_group(s3, groups, options, out):
    """--rounds replaces the size of the first backup in MiB."""
    keys = groups.secure(tls=False) | NO_DISK_LIMITS | slow_elections(5000)
    group = groups.start(**keys)
    for topic in ("orders", "timers"):
        group.create_topic(topic, 1)
    leader, node, _ = group.roles()
    schedule = Schedule(out, node, repository=f"s3:http://127.0.0.1:{s3.server_address[1]}/backups")
    sent = send(leader, options.rounds or 2048)
    group.wait_for("healthy")
    wait_for(lambda: len(node.segments()), len(leader.segments()))
    sealed = {path.name for path in node.segments()[:-1]}
    # The commit reaches the header of the newest segment with a later write.
    for _ in range(3):
        time.sleep(1)
        sent += send(leader, 1)
    schedule.take()
    first = sum(s3.lengths)
    assert first > len(sent) * MIB

    sent += send(leader, 64)
    user = admin.User("billing", "planted-password-of-billing")
    account = dict(userType="Super", password=user.password)
    admin.call(leader.address, admin.CREATE_USER, account, username=user.username)
    admin.create_group(leader.address, "billing")
    admin.commit_offset(leader.address, "billing", "orders", 7)
    due = time.time() + 120
    admin.send(leader.address, "timers", b"timer", TIMER_DELIVER_MS=int(due * 1000))
    ends = [member["report"]["end_position"] for member in leader.report()["members"]]
    wait_for(
        lambda: all(m["report"]["durable_position"] >= max(ends) for m in node.report()["members"])
    )
    trace = out / "calls.log"
    schedule.take("strace", "--seccomp-bpf", "-fs999", "-etrace=openat,execve", f"-o{trace}")
    second = sum(s3.lengths) - first
    opened = set(re.findall(r"\d{20}\.seg", trace.read_text()))
    print(f"uploaded {first // MIB} and {second // MIB} MiB, and opened {len(opened)} segments")
    assert 64 * MIB < second < 200 * MIB
    assert sealed and opened and not sealed & opened
    status = schedule.await_status(f"the last good backup of {node.name} began 0 h")
    assert "planted" not in status + trace.read_text() + (out / "prod/cluster.yaml").read_text()

    assert not bodies(group, "timers"), "the timer was delivered before the backup"
    group.kill()
    shutil.rmtree(node.store.parent)
    group = empty_group(options.binary, out, **keys)
    schedule.restore(group.nodes[0], max(schedule.verified().items())[1])
    group.start()
    patiently(lambda: group.wait_for("healthy"), 900)
    assert stored(group) == sent
    address = group.leader().address
    assert admin.consumer_offset(address, "billing", "orders") == 7
    admin.send(address, "orders", user=user)
    wait_for(lambda: bodies(group, "timers"), [b"timer"], 200)


def test_kills_leave_no_good_snapshot_that_cannot_be_restored(groups, options, out):
    seed = os.getenv("TEST_SEED", "1")
    print(f"TEST_SEED={seed}")
    chance = random.Random(seed)
    node = start_broker(groups)
    schedule = Schedule(out, node, repository=str(out / "store"), keep=2)
    count = len(send(node, 10))
    # The number of acknowledged messages at the start of each attempt, and the tested snapshots.
    attempts, tested = {}, set()

    def restore_new_snapshots():
        verified = schedule.verified()
        assert schedule.state()["good_seconds"] in verified
        attempts[schedule.state()["begun_seconds"]] = count
        for begun, snapshot in verified.items():
            if snapshot not in tested:
                restored = empty_group(
                    options.binary, out, 1, mode=no_mode, **SMALL_SEGMENTS
                ).nodes[0]
                queues = schedule.restore(restored, snapshot)["queues"]
                assert dict(topic="orders", queue=0, last_offset=attempts[begun] - 1) in queues
                tested.add(snapshot)

    schedule.take()
    restore_new_snapshots()
    kills = 0
    while kills < (options.rounds or 20):
        count += len(send(node, 3))
        step = STEPS[kills % len(STEPS)]
        with schedule.running(step) as script:
            time.sleep(chance.uniform(0, 1) ** 2 * (0.1 if step == "link" else 1.5))
        assert script.process.returncode in (0, -signal.SIGKILL), script.output()
        kills += script.process.returncode != 0
        print(f"after the step {step}: {schedule.state()}")
        # Without this cleanup of systemd, the kill stands for a crash of the machine.
        if chance.random() < 0.5:
            schedule.finish()
            assert schedule.state()["result"] != "running"
            assert not (node.store / "linked-backup").exists()
        restore_new_snapshots()
    schedule.take()
    restore_new_snapshots()
    assert len(schedule.restic("snapshots", "--json").json()) == 2
    shutil.rmtree(out / "store/restored")
    schedule.restic("check", "--read-data")


def test_a_change_during_the_upload_and_damage_fail_the_backup(groups, out):
    node = start_broker(groups)
    schedule = Schedule(out, node, repository=str(out / "store"), upload_kib_per_second=4096)
    send(node, 20)
    with schedule.running("upload") as script, open(node.segments()[0], "r+b") as segment:
        os.pwrite(segment.fileno(), b"damage", MIB)
        assert script.process.wait() == 1
    assert "has changed or disappeared" in script.output()
    schedule.await_status("failed in the step check.*no scheduled backup has succeeded")

    node.stop()
    before = shell(f"sha1sum {node.store}/log/* {node.store}/checkpoint/*")
    assert "is damaged" in quorumlog(
        "backup --link -c", node.file, node.store, out / "store/linked", status=1
    )
    assert shell(f"sha1sum {node.store}/log/* {node.store}/checkpoint/*") == before
    assert not (out / "store/linked").exists() and not schedule.verified()


def test_the_runbooks_copy_of_a_partly_read_backup_restores(groups, options, out):
    node = start_broker(groups)
    linked, copy = out / "store/linked", out / "store/copy"
    sent = send(node, 20)
    assert "is a verified backup" in quorumlog("backup --link", node.store, linked)
    run("rsync", "-a", "--delete", f"{linked}/", copy)
    shutil.rmtree(linked)
    # Damage in the medium does not change the modification time.
    first = node.segments()[0]
    before = first.stat()
    with open(first, "r+b") as segment:
        os.pwrite(segment.fileno(), b"damage", MIB)
    os.utime(first, ns=(before.st_atime_ns, before.st_mtime_ns))
    sent += send(node, 10)
    text = quorumlog("backup --link --earlier-links", copy / "links", node.store, linked)
    assert "partly verified" in text and "were not read again" in text
    run("rsync", "-a", "--delete", f"{linked}/", copy)
    node.kill()
    group = empty_group(options.binary, out, 1, mode=no_mode, **SMALL_SEGMENTS)
    quorumlog("recover --yes -c", group.nodes[0].file, "--from", copy)
    assert stored(group.start()) == sent


def test_later_damage_reaches_no_snapshot_after_a_change_of_the_host_name(groups, options, out):
    node = start_broker(groups)
    schedule = Schedule(out, node, repository=str(out / "store"), keep=1)
    send(node, 14)
    schedule.take()
    # Like bit rot, this damage keeps the modification time.
    segment = node.segments()[0]
    before = segment.stat()
    with open(segment, "r+b") as file:
        os.pwrite(file.fileno(), b"damage", MIB)
    os.utime(segment, ns=(before.st_atime_ns, before.st_mtime_ns))
    schedule.take("unshare", "--uts", "sh", "-ec", 'hostname renamed; exec "$@"', "-")
    [snapshot] = schedule.verified().values()
    restored = empty_group(options.binary, out, 1, mode=no_mode, **SMALL_SEGMENTS).nodes[0]
    schedule.restore(restored, snapshot)


def test_a_hung_upload_costs_no_message(network, groups, out):
    disk = out / "store/broker-a"
    disk.mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=256m", "disk", disk)
    retained = 140
    node = start_broker(
        groups,
        cleanFileForciblyEnable=True,
        diskSpaceWarningLevelRatio=90,
        diskReserveBytes=8 * MIB,
        fileReservedBytes=retained * MIB,
        cleanResourceInterval=200,
    )
    (out / "store/repository").mkdir()
    schedule = Schedule(out, node, repository=f"{out}/store/repository", upload_kib_per_second=1)
    send(node, retained)
    with schedule.running("upload") as script:
        schedule.await_status("has not finished the step upload")
        # The links and the retained messages together need more than the disk.
        for _ in range(retained // 4 + 1):
            send(node, 4)
            # Three messages fill a segment.
            wait_for(lambda: len(node.segments()) < retained // 3 + 4)
            assert len(node.segments()) > retained // 3
        script.require_running()
    assert "exceeds diskSpaceCleanForciblyRatio" not in node.output()
    schedule.finish()
    schedule.await_status("the node needed the disk space of its links")
    assert re.search(r"quorumlog_last_backup_failed\S* 1", run("curl", "-s", node.url("metrics")))


@pytest.mark.parametrize("kind", ["copy", "sftp"])
def test_each_storage_keeps_the_newest_backups_and_reports_a_failure(kind, groups, out):
    storage = out / "store/storage"
    (storage / "broker-a").mkdir(parents=True)
    fields = dict(
        copy=dict(directory=str(storage)), sftp=dict(repository=f"sftp:me@host:{storage}")
    )
    node = start_broker(groups)
    schedule = Schedule(out, node, keep=2, **fields[kind])
    # restic runs `ssh`, and uses the protocol of the real server on its standard streams.
    (out / "bin/ssh").write_text(f"#!/bin/sh\ncd {storage} && exec /usr/lib/openssh/sftp-server\n")
    (out / "bin/ssh").chmod(0o755)
    run("sh", schedule.script, "probe")
    for _ in range(3):
        send(node, 5)
        time.sleep(1)
        schedule.take()
    assert len(schedule.verified() if kind == "sftp" else list(storage.glob("*/backup-*"))) == 2
    assert "warning" not in schedule.await_status(
        "the last good backup of .* began 0 h 0 min ago\n(?!a backup)"
    )

    storage.rename(out / "store/unmounted")
    schedule.take(status=1)
    schedule.await_status("failed in the step open.*the last good backup")


@pytest.mark.parametrize("kind", ["directory", "repository"])
def test_each_storage_keeps_the_backups_of_a_group_that_has_formed_again(kind, groups, out):
    storage = out / "store/storage"
    (storage / "broker-a").mkdir(parents=True)
    group = groups.start(**SMALL_SEGMENTS)
    schedule = Schedule(out, group.nodes[0], keep=1, **{kind: str(storage)})

    def backups():
        return schedule.verified() if kind == "repository" else list(storage.glob("*/backup-*"))

    group.create_topic("orders", 1)
    send(group.leader(), 1)
    wait_for((group.nodes[0].store / "history").exists)
    time.sleep(1)
    schedule.take()
    before = backups()

    group.kill()
    for folder in [node.store for node in group.nodes] + [out / "cache"]:
        shutil.rmtree(folder)
    (out / "cache").mkdir()
    group.start().create_topic("orders", 1)
    # The new log is longer than the old one.
    send(group.leader(), 20)
    time.sleep(1)
    assert "does not continue" in schedule.take(status=1)
    assert backups() == before
    schedule.await_status("failed in the step")
    run("sh", schedule.script, "remove", *schedule.ids())
    schedule.take()
    assert len(backups()) == 1 and backups() != before


@pytest.mark.parametrize("kind", ["directory", "repository"])
def test_each_storage_reports_a_group_that_was_rolled_back(kind, groups, out):
    storage = out / "store/storage"
    (storage / "broker-a").mkdir(parents=True)
    node = start_broker(groups)
    schedule = Schedule(out, node, keep=1, **{kind: str(storage)})
    with node.paused():
        run("cp", "-a", node.store, out / "store/snapshot")
    send(node, 20)
    schedule.take()
    [longer] = schedule.ids()
    with node.killed():
        shutil.rmtree(node.store)
        (out / "store/snapshot").rename(node.store)
    for _ in range(2):
        time.sleep(1)
        assert "has lost messages" in schedule.take(status=1)
        assert longer in schedule.ids() and len(schedule.ids()) == 2
    schedule.await_status("failed in the step compare")
    run("sh", schedule.script, "remove", longer)
    schedule.take()


class TwoHistories:
    """Production and a second group with its data, whose schedules share one storage."""

    def __init__(self, kind, origin, groups, options, out):
        storage = out / "store/storage"
        (storage / "broker-a").mkdir(parents=True)
        self.node = start_broker(groups)
        send(self.node, 2)
        other = empty_group(options.binary, out, 1, mode=no_mode, **SMALL_SEGMENTS)
        self.other_node = other.nodes[0]
        if origin == "restored":
            quorumlog("backup", self.node.store, out / "store/backup")
            quorumlog("recover --yes -c", self.other_node.file, "--from", out / "store/backup")
        else:
            self.other_node.store.parent.mkdir(parents=True)
            with self.node.paused():
                run("cp", "-a", self.node.store, self.other_node.store)
        other.start().wait_for("healthy")
        (out / "other").mkdir()
        self.other = Schedule(out / "other", self.other_node, keep=2, **{kind: str(storage)})
        self.production = Schedule(out, self.node, keep=2, **{kind: str(storage)})
        # The second log is the longer one.
        send(self.node, 1)
        send(self.other_node, 9)

    def take(self, schedule, count=1):
        """Takes backups, and returns their ids."""
        added = set()
        for _ in range(count):
            before = schedule.ids()
            time.sleep(1)
            schedule.take()
            added |= schedule.ids() - before
        assert len(added) == count
        return added


@pytest.mark.parametrize("origin", ["restored", "cloned"])
@pytest.mark.parametrize("kind", ["directory", "repository"])
def test_no_history_deletes_the_backups_of_another(kind, origin, groups, options, out):
    both = TwoHistories(kind, origin, groups, options, out)
    production, other = both.production, both.other
    own = both.take(production, 2)
    both.take(other)
    foreign = both.take(other, 2)
    assert production.ids() == own | foreign

    # Production's index now passes that of the other backups.
    send(both.node, 20)
    own = both.take(production, 2)
    assert production.ids() == own | foreign
    status = production.await_status("warning: .*2 backup.s. of another history")
    assert all(name in status for name in foreign)

    # Both timers fire at midnight.
    # The clone has the address of production, so its shorter log looks like a rollback.
    statuses = {production: 0, other: int(origin == "cloned")}
    in_parallel(lambda schedule: schedule.take(status=statuses[schedule]), [production, other])
    assert len(production.ids()) == 4
    *kept, removed = production.state()["other_backups"]
    assert "no backup has" in run("sh", production.script, "remove", removed, "../x", status=1)
    assert len(production.ids()) == 4
    run("sh", production.script, "remove", removed)
    assert len(production.ids()) == 3 and production.state()["other_backups"] == kept


@pytest.mark.parametrize("kind", ["directory", "repository"])
def test_the_schedule_continues_the_backups_of_the_older_version(kind, groups, options, out):
    assert options.older, "pass --older"
    both = TwoHistories(kind, "restored", groups, options, out)
    production = both.production
    foreign = both.take(both.other, 2)
    older, newer = options.older, options.binary
    own = []
    # The second pair is a host in the middle of an upgrade or a return.
    for script, program in [(older, older), (older, newer), (newer, newer), (older, older)] * 2:
        before = production.listing()
        production.install(script)
        production.use(program)
        assert production.listing() == before
        send(both.node, 1)
        own += both.take(production)
        assert production.ids() == set(own[-2:]) | foreign
        assert set(production.state()["other_backups"]) == foreign
        production.await_status("warning: .*2 backup.s. of another history")


def test_the_schedule_resumes_an_upload_of_the_older_version(groups, options, out):
    assert options.older, "pass --older"
    node = start_broker(groups)
    schedule = Schedule(out, node, repository=str(out / "store"), keep=1)
    schedule.install(options.older)
    schedule.use(options.older)
    sent = send(node, 14)
    schedule.take()
    with schedule.running("check"):
        pass
    schedule.install(options.binary)
    schedule.use(options.binary)
    schedule.finish()
    assert schedule.state()["result"] == "failed"
    # This damage keeps the modification time, so the segment must come from the earlier snapshot.
    segment = node.segments()[0]
    before = segment.stat()
    with open(segment, "r+b") as file:
        os.pwrite(file.fileno(), b"damage", MIB)
    os.utime(segment, ns=(before.st_atime_ns, before.st_mtime_ns))
    schedule.take()
    [snapshot] = schedule.ids()
    node.kill()
    group = empty_group(options.binary, out, 1, mode=no_mode, **SMALL_SEGMENTS)
    schedule.restore(group.nodes[0], snapshot)
    assert stored(group.start()) == sent


def test_a_copy_without_a_record_is_listed_and_rotated(groups, out):
    storage = out / "store/storage"
    (storage / "broker-a").mkdir(parents=True)
    node = start_broker(groups)
    schedule = Schedule(out, node, directory=str(storage), keep=1)
    schedule.take()
    [(name, (*_, record, _))] = schedule.listing().items()
    # Versions before 1.3.0 kept one record beside their copies.
    (storage / f"broker-a/backup-{name}/newest").rename(storage / "broker-a/newest")
    derived = schedule.listing()[name][2]
    assert all(derived[key] == record[key] for key in ["group", "log_id", "last_entry"])
    schedule.take()
    assert len(schedule.ids()) == 1 and name not in schedule.ids()


def test_the_rotation_notices_a_loss_after_an_upgrade_and_after_a_return(groups, options, out):
    assert options.older, "pass --older"
    node = start_broker(groups)
    series = out / "store/series"

    def take(program, status=0):
        words = ["backup", "--keep=1", "--broker", node.address, node.store, series]
        patiently(lambda: quorumlog("status --broker", node.address))
        time.sleep(1)
        run(program, *words, status=status)
        return set(series.glob("backup-*"))

    with node.paused():
        run("cp", "-a", node.store, out / "store/snapshot")
    send(node, 20)
    older = take(options.older)
    with node.killed():
        shutil.rmtree(node.store)
        (out / "store/snapshot").rename(node.store)
    take(options.binary, status=1)
    kept = take(options.binary, status=1)
    assert older < kept and len(kept) == 2

    with node.killed():
        shutil.rmtree(node.store)
    for program in [options.older, options.binary]:
        assert take(program, status=1) == kept


def test_the_rotation_of_the_chart_keeps_the_backups_of_another_history(groups, options, out):
    both = TwoHistories("directory", "cloned", groups, options, out)
    series = out / "store/series"
    for node in [both.node, both.other_node, both.other_node, both.node]:
        output = quorumlog("backup --keep 1 --broker", node.address, node.store, series)
    assert "belongs to another history" in output
    listing = quorumlog("recover --dry-run -c", both.node.file, "--from", series, status=1)
    hosts = re.findall(r"backup-.* on (.*)\)", listing)
    assert sorted(hosts) == sorted([both.node.address, both.other_node.address])


def test_a_copy_of_a_linked_backup_is_restored(groups, options, out):
    node = start_broker(groups)
    sent = send(node, 10)
    linked = out / "store/linked"
    script = runbook("Back up with hard links", store=node.store, linked=linked)
    link, check, copy = script.strip().splitlines()
    group = empty_group(options.binary, out, 1, mode=no_mode, **SMALL_SEGMENTS)
    restored = group.nodes[0]
    copy = copy.replace("backup-host:/backup/store", str(restored.store))
    shell(f"{link}\nmkdir -p {restored.store}\n{copy}\n{check}")
    assert node.segments()[0].stat().st_nlink == 2
    node.stop()
    assert "has another hard link" in quorumlog("recover --yes -c", node.file, status=1)
    quorumlog("recover --yes -c", restored.file)
    group.start().wait_for("healthy")
    assert stored(group) == sent


def test_a_restore_and_the_first_start_read_the_log_at_most_three_times(groups, options, out):
    node = start_broker(groups)
    sent = send(node, 192)
    node.stop()
    backup = out / "store/backup"
    size = quorumlog("backup --json -c", node.file, node.store, backup).json()["bytes"]
    group = empty_group(options.binary, out, 1, mode=no_mode, **SMALL_SEGMENTS)
    restored = group.nodes[0]
    # The counters of a process include those of its ended children.
    counters = shell(
        f"$QUORUMLOG recover --yes -c {restored.file} --from {backup}; cat /proc/$$/io"
    )
    read, written = (int(re.search(rf"{name}: (\d+)", counters)[1]) for name in ("rchar", "wchar"))
    group.start().wait_for("healthy")
    replayed = psutil.Process(restored.pid).io_counters().read_chars
    passes = [round(count / size, 2) for count in (read, written, replayed)]
    print(f"passes that read, write, and read at the start: {passes}")
    assert read + replayed < 2.5 * size and written < 1.1 * size
    assert stored(group) == sent


def test_backups_during_a_refill_on_a_narrow_link(network, groups, options, out):
    """The node with the schedule loses its disk. The leader takes a linked backup meanwhile."""
    zones = Zones(network.machines(), Link(rtt_ms=20, mbit=50), out)
    keys = dict(clusterSecretFile=groups.secret(), metricsPromExporterHost="0.0.0.0")
    group = groups.start(zones.machines, **keys, **SMALL_SEGMENTS)
    for topic in ("orders", "small"):
        group.create_topic(topic, 1)
    leader, node, _ = group.roles()
    schedule = Schedule(out, node, repository=str(out / "store"), keep=1)
    sent = send(leader, 48)
    group.wait_for("healthy")
    schedule.take()
    [first] = schedule.verified()

    with node.killed():
        shutil.rmtree(node.store)
    wait_for(lambda: len(node.segments()) > 1)
    producer = Producer(leader.address, "small", 100, gap=lambda: 0.02)
    linked = out / "store/linked"
    with sending(producer), schedule.running("open") as script:
        quorumlog("backup --link", leader.store, linked)
        assert "resync" in quorumlog("backup", node.store, out / "store/partial", status=1)
        assert list(schedule.verified()) == [first]
        assert len(node.segments()) < len(leader.segments()), "the refill has already ended"
        script.wait()
    describe("sends during the refill", producer.results)
    assert not [result for result in producer.results if result.error]
    quorumlog("backup --check-links", linked)
    newest = max(schedule.verified().items())
    assert newest[0] > first

    group.kill()
    for restore in [
        lambda node: schedule.restore(node, newest[1]),
        lambda node: quorumlog("recover --yes -c", node.file, "--from", linked),
    ]:
        restored = empty_group(options.binary, out, **SMALL_SEGMENTS)
        restore(restored.nodes[0])
        assert stored(restored.start()) == sent
        restored.kill()


@pytest.mark.parametrize("kind", ["", "--link"], ids=["copy", "links"])
def test_the_older_version_restores_both_kinds_of_backups(kind, groups, options, out):
    assert options.older, "pass --older"
    node = start_broker(groups)
    sent = send(node, 10)
    backup = out / "store/backup"
    quorumlog(f"backup {kind}", node.store, backup)
    node.kill()
    group = empty_group(options.older, out, 1, mode=no_mode, **SMALL_SEGMENTS)
    run(options.older, "recover", "--yes", "-c", group.nodes[0].file, "--from", backup)
    assert stored(group.start()) == sent
