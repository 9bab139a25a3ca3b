"""Outages, and the procedures of docs/guides/kubernetes.md, under the load of a Java client."""

import os
import re
import time

import pytest

from clients.traffic import PLAIN, Traffic, after, wait_for_progress
from harness import admin
from harness.kubernetes import api, kubectl, pods
from harness.ledger import Ledger, Send, longest_pause
from harness.processes import Server, quorumlog, run, shell
from harness.waiting import matches, patiently, repeating, wait_for, wait_for_text
from ops.helm.chart import CHART, SMALL, commands, in_pod, upgrade, wait_until_healthy

pytestmark = pytest.mark.clients("java-5")

NAME_SERVER = "mq.shop.svc:9876"
GROUP_ADDRESS = "mq-broker-a.shop.svc:10911"
TOPIC = "java-5-plain"
DNS_CACHE_SECONDS = 30


class Release:
    """The default group with scheduled backups, and a Java producer."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.out = cluster.out
        self.values = self.out / "my-values.yaml"
        self.values.write_text(SMALL.read_text() + "backup: {claimName: backups, keep: 2}\n")
        (self.out / "conf").symlink_to(CHART.parent)
        cluster.add_shared_claim("backups")
        quorumlog("secret", self.out / "cluster-secret")
        kubectl(
            "create secret generic quorumlog --from-file=cluster.secret=cluster-secret",
            cwd=self.out,
        )
        upgrade("-f", self.values)
        self.settle()
        in_pod(f"topic create {TOPIC} --queues 4 --broker 127.0.0.1:10911")
        os.environ["NAMESRV_ADDR"] = NAME_SERVER
        self.client = Traffic("java-5", "producer", self.out)
        self.wait_for_sends()

    def follow(self, script, **options):
        output = shell(script, cwd=self.out, **options)
        print(time.strftime("%T"), script, output)
        return output

    def add_values(self, text):
        self.values.write_text(f"{self.values.read_text()}{text}\n")

    def settle(self):
        """Waits until the group is healthy, and its budget spares a pod."""
        wait_until_healthy()
        budget = "/apis/policy/v1/namespaces/shop/poddisruptionbudgets/mq-broker-a"
        wait_for(lambda: api(budget)["status"]["disruptionsAllowed"], 1)

    def roles(self):
        """Returns the pods of the leader and of its followers."""
        number = matches(in_pod("status --json"), r'"leader": ?"n(\d)"')[1]
        return sorted(pods().values(), key=lambda pod: not pod.name.endswith(number))

    def wait_for_sends(self):
        wait_for_progress([(self.client, PLAIN.sender)])

    def acknowledged(self):
        return list(self.client.read()[PLAIN.sender])

    def check_stored(self, events):
        ledger = Ledger([Send(event.number) for event in events])
        for message in patiently(lambda: admin.read_topic(GROUP_ADDRESS, TOPIC, gaps=True)):
            ledger.deliver(int(message.body))
        ledger.check(TOPIC)

    def check(self):
        self.settle()
        self.wait_for_sends()
        self.check_stored(self.acknowledged())

    def back_up(self):
        """Starts the job as the guide does, and returns the path of the backup."""
        [script] = commands("Back up")
        return matches(self.follow(script), r"(/backup/\S+) is a verified backup")[1]

    def leave_job(self, pattern):
        """Runs a backup as the schedule does. The job and its pod remain for a minute."""
        kubectl("create job nightly --from=cronjob/mq-broker-a-backup")
        wait_for_text(lambda: kubectl("logs -l job-name=nightly"), pattern)

    def lose_volumes(self, *numbers):
        names = [f"mq-broker-a-{number}" for number in numbers]
        kubectl("delete pvc --wait=false", *(f"data-{name}" for name in names))
        kubectl("delete pod", *names)


@pytest.fixture
def release(cluster):
    return Release(cluster)


def a_drain_waits_while_a_follower_is_cut_off(release):
    leader, isolated, needed = release.roles()
    worker = needed.spec["nodeName"]
    with release.cluster.cut_off(isolated, [leader, needed]):
        wait_for_text(lambda: kubectl("logs deployment/mq-broker-a-guard --tail=1"), "^closed")
        wait_for_text(lambda: kubectl("get deployment mq-broker-a-guard"), " 0/1 ")
        drain = Server(["kubectl", "drain", worker], release.out / "drain.log").start()
        drain.wait_for_output(rf'(pods/"{needed.name}".*disruption budget.*){{3}}')
        assert pods()[needed.name].uid == needed.uid
        patiently(lambda: admin.send(f"{leader.ip}:10911", TOPIC, b"-1"))
    drain.wait(120)
    kubectl("uncordon", worker)
    release.check()


def a_follower_that_is_cut_off_from_the_leader_leaves_the_service(release):
    leader, follower, _ = release.roles()
    with release.cluster.cut_off(follower, [leader]):
        wait_for(lambda: [pod.name for pod in pods().values() if not pod.is_ready], [follower.name])
    release.check()


def clients_get_the_refusal_while_two_pods_are_gone(release):
    *gone, survivor = release.roles()
    workers = [pod.spec["nodeName"] for pod in gone]
    kubectl("cordon", *workers)
    kubectl("delete pod", *(pod.name for pod in gone))
    # The probes have had time to fail.
    time.sleep(10)
    since = time.time()
    assert pods()[survivor.name].is_ready
    matches(admin.error_of(admin.send, GROUP_ADDRESS, TOPIC), admin.NO_MAJORITY)

    def failures():
        release.client.read()
        return str(after(release.client.failed[PLAIN.sender], since))

    wait_for_text(failures, admin.NO_MAJORITY)
    kubectl("uncordon", *workers)
    release.check()


def the_dns_cache_adds_no_outage(release):
    begun = time.time()
    kubectl("delete pod", *pods())
    release.check()
    pause = longest_pause([event.ended for event in release.acknowledged()], begun, time.time())
    print(f"after the deletion of all pods, sends paused for {pause:.1f} s")
    assert pause < DNS_CACHE_SECONDS / 2


def a_second_group_denies_no_topic(release):
    answers = []

    def ask():
        answers.append(admin.error_of(admin.route, NAME_SERVER, TOPIC))

    def hold_back(count):
        strategy = dict(updateStrategy=dict(rollingUpdate=dict(partition=count)))
        api("/apis/apps/v1/namespaces/shop/statefulsets/mq-broker-a", "PATCH", spec=strategy)

    release.add_values("groups: [{name: broker-a}, {name: broker-b}]")
    with repeating(ask, 0.05):
        # The old group is slow to restart with the new list of name servers.
        hold_back(3)
        upgrade("-f", release.values)
        wait_for_text(lambda: kubectl("logs mq-broker-b-0"), "this name server refuses clients")
        time.sleep(10)
        assert set(answers) == {""}
        hold_back(0)
        for group in "ab":
            kubectl(f"rollout status statefulset/mq-broker-{group}")
        wait_until_healthy("2 of 2 broker groups")
    print(f"{answers.count('')} of {len(answers)} route requests succeeded")
    assert not [answer for answer in answers if "code 17" in answer]
    assert list(patiently(lambda: admin.route(NAME_SERVER, TOPIC))) == ["broker-a"]
    release.check()


def the_guard_runs_under_a_quota_and_can_be_turned_off(release):
    kubectl("create quota limits --hard=limits.memory=64Gi,limits.cpu=64")
    wait_for_text(lambda: kubectl("get quota limits"), "limits.memory: ")
    kubectl("delete pod -l app.kubernetes.io/name=quorumlog-guard")
    kubectl(
        "wait --for=condition=Ready --timeout=90s pod -l app.kubernetes.io/name=quorumlog-guard"
    )
    kubectl("delete quota limits")
    upgrade("-f", release.values, "--set=guard.enabled=false")
    wait_for(lambda: pods("app.kubernetes.io/name=quorumlog-guard"), {})
    release.settle()
    upgrade("-f", release.values)
    kubectl("rollout status deployment/mq-broker-a-guard")
    release.settle()


def test_outages(release):
    the_guard_runs_under_a_quota_and_can_be_turned_off(release)
    a_drain_waits_while_a_follower_is_cut_off(release)
    a_follower_that_is_cut_off_from_the_leader_leaves_the_service(release)
    clients_get_the_refusal_while_two_pods_are_gone(release)
    the_dns_cache_adds_no_outage(release)
    a_second_group_denies_no_topic(release)


def the_first_node_refills_after_a_backup(release):
    release.leave_job("is a verified backup")
    release.lose_volumes(0)
    kubectl("wait --for=delete --timeout=3m job/nightly")
    release.check()


def the_first_node_refills_after_a_failing_backup(release):
    [folder] = release.out.glob("store/volumes/*/mq-broker-a")
    mode = folder.stat().st_mode
    folder.chmod(0)
    release.leave_job("cannot write to /backup")
    begun = time.time()
    release.lose_volumes(0)
    kubectl("wait --for=delete --timeout=5m job/nightly")
    folder.chmod(mode)
    release.check()
    print(f"the node had refilled {time.time() - begun:.0f} s after the loss of its volume")


def the_last_volume_recovers_the_group(release):
    release.lose_volumes(1, 2)
    status = wait_for_text(lambda: in_pod("status", status=None), ".*have lost their data.*")[0]
    print(status)
    assert len(re.findall(r"(?m)^\W*n\d\s", status)) == 3
    stop, recover, start = commands("Recover a group")
    release.follow(stop)
    release.follow(recover.replace("exec -it", "exec").rstrip() + " --yes")
    release.follow(start)
    release.check()


def a_backup_restores_the_group_after_the_loss_of_all_volumes(release):
    first, second = release.back_up(), release.back_up()
    saved = release.acknowledged()
    third = release.back_up()
    release.lose_volumes(0, 1, 2)
    wait_until_healthy()
    release.leave_job("the group has lost its data")
    other = ["other", CHART, "-f", SMALL, "--set=groups[0].name=broker-a,groups[0].voters=1"]
    run("helm", "install", "--wait", *other)
    bystander = pods()["other-broker-a-0"].uid
    stop, _, start = commands("Recover a group")
    empty, listing, restore = commands("Restore a backup")
    release.follow(stop)
    release.follow(empty)
    backups = release.follow(listing, status=1)
    assert [path in backups for path in [first, second, third]] == [False, True, True]
    restore = re.sub(r"/backup/\S+", third, restore.replace("exec -it", "exec"))
    release.follow(restore.rstrip() + " --yes")
    since = time.time()
    release.follow(start)
    release.settle()
    release.wait_for_sends()
    release.check_stored(saved + after(release.acknowledged(), since))
    assert pods()["other-broker-a-0"].uid == bystander
    assert "Terminating" not in kubectl("get pvc")


def test_recoveries(release):
    the_first_node_refills_after_a_backup(release)
    the_first_node_refills_after_a_failing_backup(release)
    the_last_volume_recovers_the_group(release)
    a_backup_restores_the_group_after_the_loss_of_all_volumes(release)


def the_volumes_grow(release):
    release.leave_job("is a verified backup")
    release.cluster.add_volumes(5, "200Gi")
    text = release.values.read_text()
    release.values.write_text(text.replace("data: {", "data: {storage: 200Gi, "))
    change, replace = commands("Enlarge the volumes")
    release.follow(change)
    for number in "012":
        release.follow(replace.replace("broker-a-0", f"broker-a-{number}"))
    assert kubectl("get pvc").count(" 200Gi ") == 3
    release.check()


def the_group_grows_to_five_voters(release):
    release.add_values('groups: [{name: broker-a, voters: 5}]\ntopologyKey: ""')
    for script in commands("Grow to five voters"):
        release.follow(script)
    wait_until_healthy("5 of 5 in sync")
    release.check()


def test_growth(release):
    the_volumes_grow(release)
    the_group_grows_to_five_voters(release)
