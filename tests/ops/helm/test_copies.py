"""An upgrade from the previous release, a copy in another namespace, and a return, under load."""

import contextlib
import itertools
import os
import re
import time

import pytest

from harness import ROOT, admin
from harness.images import RELEASES
from harness.kubernetes import IMAGE, OLDER_IMAGE, kubectl, pods
from harness.ledger import UNKNOWN, Ledger, Send, longest_pause
from harness.processes import quorumlog, run, shell
from harness.waiting import matches, patiently, repeating, wait_for, wait_for_text
from ops.helm.chart import CHART, SMALL, commands, in_pod, wait_until_healthy
from ops.helm.copying import copy_namespace

OLD_CHART = "old/conf/helm"
TOPIC = "orders"
NODES = [f"mq-broker-a-{number}" for number in range(3)]


class Release:
    """The release `mq` in `shop`, and one ledger of the sends to all its pods."""

    def __init__(self, cluster, ledger, is_secure):
        self.cluster = cluster
        self.ledger = ledger
        self.out = cluster.out
        self.is_secure = is_secure
        self.numbers = itertools.count()
        self.times = []
        self.ips = {}
        (self.out / "conf").symlink_to(CHART.parent)
        (self.out / "old").mkdir()
        shell(f"git archive {RELEASES['previous']} conf/helm | tar -xC {self.out}/old", cwd=ROOT)
        (self.out / "my-values.yaml").write_text(
            f"{SMALL.read_text()}backup: {{claimName: backups}}\n"
            f"security: {{enabled: {admin.text_of(is_secure)}}}\n"
        )
        cluster.add_shared_claim("backups")
        if is_secure:
            self.follow(commands("TLS and ACL")[0])
            login = (self.out / "secrets/client.conf").read_text()
            os.environ.update(
                CLIENT_TLS="true",
                QUORUMLOG_ACCESS_KEY=matches(login, r"accessKey *= *(\S+)")[1],
                QUORUMLOG_SECRET_KEY=matches(login, r"secretKey *= *(\S+)")[1],
            )
        else:
            self.follow(commands("Install")[0])
        self.deploy(OLD_CHART, OLDER_IMAGE)
        in_pod(f"topic create {TOPIC} --queues 4 --broker 127.0.0.1:10911")

    def follow(self, script):
        program = 'quorumlog() { "$QUORUMLOG" "$@"; }\n'
        script = re.sub(r"exec -it (.*)", r"exec \1 --yes", script)
        output = shell(program + script, cwd=self.out)
        print(time.strftime("%T"), script, output[-2000:])
        return output

    def deploy(self, chart, image):
        tag = image.rpartition(":")[2]
        self.follow(f"""helm upgrade --install mq {chart} -f my-values.yaml --set image.tag={tag}
            kubectl rollout status --timeout=5m statefulset/mq-broker-a""")
        wait_until_healthy()
        assert {pod.container["image"] for pod in pods().values()} == {image}

    def find_pods(self):
        self.ips = {pod.name: pod.ip for pod in pods().values() if pod.ip}

    def send(self, name):
        address = f"{self.ips[name]}:10911"
        number = next(self.numbers)
        try:
            sent = admin.send(address, TOPIC, b"%d" % number, timeout=3)
        except OSError:
            self.ledger.send(number, UNKNOWN)
        else:
            self.ledger.send(number, queue=0, offset=int(sent["queueOffset"]))
            self.times.append(time.time())

    @contextlib.contextmanager
    def load(self):
        """Sends to every pod, whether or not it is ready, so that each side of a split is used."""
        with contextlib.ExitStack() as threads:
            threads.enter_context(repeating(self.find_pods, 0.5, OSError))
            for name in NODES:
                threads.enter_context(repeating(lambda name=name: self.send(name), 0.05, KeyError))
            yield

    def wait_for_sends(self):
        count = len(self.times) + 50
        wait_for(lambda: len(self.times) > count)

    def acknowledged(self):
        return [Send(send.message) for send in self.ledger.sends if send.outcome != UNKNOWN]

    @contextlib.contextmanager
    def checked(self, subject):
        """Requires that every pod has all acknowledged messages after the block."""
        begun = time.time()
        yield
        self.wait_for_sends()
        pause = longest_pause(sorted(self.times), begun, time.time())
        print(f"{time.strftime('%T')} {subject}: sends paused for {pause:.1f} s")
        sends = list(self.ledger.sends)
        for pod in pods().values():
            ledger = Ledger(sends)
            for message in patiently(lambda: admin.read_topic(f"{pod.ip}:10911", TOPIC, 1)):
                ledger.deliver(int(message.body), 0, message.offset)
            ledger.check(f"{subject}, {pod.name}", misplaced=ledger.misplaced())

    def keep_logs(self, namespace):
        with open(self.out / f"{namespace}.log", "a") as log:
            for name in NODES:
                print(name, kubectl(f"-n {namespace} logs {name}", status=None), file=log)

    def stop_copy(self, namespace):
        listing, stop = commands("Stop a copy")
        matches(self.follow(listing), rf"\n{namespace} [^\n]*\.shop\.svc")
        self.keep_logs(namespace)
        self.follow(stop.replace("trial", namespace))
        assert not pods(namespace=namespace)

    def restart(self, *names):
        self.keep_logs("shop")
        kubectl("delete pod", *names)
        wait_for(lambda: sum(pod.is_ready for pod in pods().values()), len(NODES))
        self.wait_for_sends()


def service_addresses():
    items = kubectl("get service -o json").json()["items"]
    return {item["metadata"]["name"]: item["spec"]["clusterIP"] for item in items}


def the_release_changes_its_version(release, subject, chart, image):
    # The pods that have not restarted yet still dial these addresses.
    addresses = service_addresses()
    with release.checked(subject):
        release.deploy(chart, image)
    assert service_addresses() == addresses
    # Helm would keep a Service with this annotation after an uninstallation.
    assert image == OLDER_IMAGE or "resource-policy" not in kubectl("get service -o json")


def no_pod_of_a_copy_starts(release):
    copy_namespace(release.cluster, "trial")
    kubectl("-n trial create job now --from=cronjob/mq-broker-a-backup")
    for name in [*NODES, "deployment/mq-broker-a-guard", "job/now"]:
        wait_for_text(lambda: kubectl(f"-n trial logs {name}"), "is a copy from a release")


def restarts_beside_the_copy_lose_nothing(release):
    with release.checked("restarts of one pod at a time"):
        for name in NODES:
            release.restart(name)
    with release.checked("restart of all pods"):
        release.restart(*NODES)
    wait_until_healthy()
    release.keep_logs("shop")
    assert not any(pod.is_ready for pod in pods(namespace="trial").values())


def check_numbers(subject, sends, text):
    ledger = Ledger(sends)
    for number in re.findall(r"(?m)(?:^|\s)(\d+)$", text):
        ledger.deliver(int(number))
    ledger.check(subject)


def a_rehearsal_reads_the_copy(release, copied):
    [manifest] = commands("Rehearse with a copy", "yaml")
    (release.out / "rehearsal.yaml").write_text(re.sub(r"\S+:VERSION", IMAGE, manifest))
    start, read = commands("Rehearse with a copy")
    with release.checked("rehearsal"):
        release.follow(start.replace("24h", "90s"))
        check_numbers("the rehearsal", copied, patiently(lambda: release.follow(read)).stdout)


def the_copy_replaces_the_lost_original(release, copied):
    run("helm", "uninstall", "mq")
    wait_for(pods, {})
    kubectl("config set-context --current --namespace=trial")
    if release.is_secure:
        quorumlog("secure renew secrets *.trial.svc *.mq-nodes.trial.svc", cwd=release.out)
        kubectl("delete secret quorumlog")
        release.follow(commands("TLS and ACL")[0].splitlines()[-1])
    for script in [*commands("Adopt a copy"), commands("Recover a group")[-1]]:
        release.follow(script)
    wait_until_healthy()
    in_pod(f"send {TOPIC} adopted -n mq.trial.svc:9876")
    check_numbers("the adopted copy", copied, in_pod(f"read {TOPIC}").stdout)


@pytest.mark.parametrize("security", ["plain", "tls"])
def test_copies_never_split_the_group(cluster, ledger, options, security):
    assert options.older, "pass the program of the previous release as --older"
    release = Release(cluster, ledger, security == "tls")
    with release.load():
        release.wait_for_sends()
        the_release_changes_its_version(release, "upgrade", "conf/helm", IMAGE)
        copied = release.acknowledged()
        # The copied node can be a follower that lags.
        release.wait_for_sends()
        no_pod_of_a_copy_starts(release)
        restarts_beside_the_copy_lose_nothing(release)
        release.stop_copy("trial")
        a_rehearsal_reads_the_copy(release, copied)
        the_release_changes_its_version(release, "return", OLD_CHART, OLDER_IMAGE)
    the_copy_replaces_the_lost_original(release, copied)
