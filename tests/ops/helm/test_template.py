"""Checks the output of `helm template`, and runs the default group without Kubernetes."""

import json
import tomllib

import pytest
import yaml

from harness import ROOT
from harness.processes import run
from harness.waiting import matches, wait_for
from ops.helm.kubernetes import CHART, PROBES, VALUES, environment, probe
from ops.lifecycle import Platform

SECURE = dict(security=dict(enabled=True))
EXTERNAL = dict(host="mq.example.com")


def template(values, release="mq", status=0):
    text = json.dumps(dict(image=dict(repository="quorumlog")) | values)
    return run(
        "helm", "template", release, CHART, "-n", "shop", "-f", "-", input=text, status=status
    )


def render(*arguments):
    """Returns the objects by their kind and their name."""
    objects = filter(None, yaml.safe_load_all(template(*arguments).stdout))
    return {(each["kind"], each["metadata"]["name"]): each for each in objects}


def group(name="a", **values):
    return dict(groups=[dict(name=name, **values)])


def external(**values):
    return SECURE | group(external=EXTERNAL | values)


def test_the_chart_passes_helm_lint_and_has_the_version_of_the_program():
    for values in ["--set=image.repository=quorumlog", f"--values={VALUES}"]:
        run("helm", "lint", "--strict", CHART, values)
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == version


@pytest.mark.parametrize(
    ("values", "reason"),
    [
        (dict(image={}), "Set image.repository"),
        (dict(security=dict(enable=True)), "enable.* not allowed"),
        (group(voters=2), "voters.*must be one of"),
        (group(voters=5, witness=True), "Set voters to 3"),
        (group("a" * 42), "exceeds 44"),
        (dict(groups=[dict(name="a"), dict(name="A")]), "mq-a is used twice"),
        (group(external=EXTERNAL), "needs security.enabled"),
        (
            SECURE | dict(groups=[dict(name=name, external=EXTERNAL) for name in "ab"]),
            ":10911 is used twice",
        ),
        (external(type="NodePort"), "Set external.ports.broker"),
        (SECURE | dict(monitoring=dict(podMonitor=True)), "Set monitoring.loginSecretName"),
        (dict(config=dict(dleger_self_id="n0")), "The chart sets"),
        (dict(image=dict(repository="quorumlog@sha256:0123")), "Set image.tag"),
        (external(host="mq:10911"), "is not a host"),
        (external(host="fd00::1"), "IPv6 in brackets"),
        (external(ports=dict(grpc=10912)), "already use port 10912"),
    ],
)
def test_a_mistake_in_the_values_is_rejected(values, reason):
    matches(template(values, status=1), reason)


@pytest.mark.parametrize("release", ["1mq", "mq.prod"])
def test_a_wrong_release_name_is_rejected(release):
    assert "The release name" in template({}, release, status=1)


def test_unusual_values_are_accepted():
    """They are a parent's condition, a registry port, IPv6, and a name that is a YAML boolean."""
    values = dict(enabled=True, image=dict(repository="localhost:5000/quorumlog"))
    assert {name[:2] for _, name in render(values | external(host="[fd00::1]"), "no")} == {"no"}


def test_a_group_overrides_the_common_keys_and_numbers_keep_their_digits():
    common = dict(config=dict(slaveReadEnable=True, fileReservedBytes=2**40))
    objects = render(common | group(config=dict(slave_read_enable=False)))
    pod = objects["StatefulSet", "mq-a"]["spec"]["template"]
    variables = environment(pod["spec"]["containers"][0], pod["metadata"])
    assert variables["QUORUMLOG_SLAVEREADENABLE"] == "false"
    assert variables["QUORUMLOG_FILERESERVEDBYTES"] == "1099511627776"


class DefaultGroup(Platform):
    subnet = "10.0.0"
    service = "mq-broker-a.shop.svc"
    group_address = f"{service}:10911"

    def __init__(self, network, groups, container):
        super().__init__(network, groups)
        self.container = container
        self.started = set()

    def host_name(self, number):
        return f"mq-broker-a-{number}.mq-nodes.shop.svc"

    def describe(self, number, ip):
        labels = {"apps.kubernetes.io/pod-index": str(number)}
        # Kubernetes injects such variables unless enableServiceLinks is false.
        variables = dict(
            QUORUMLOG_PORT="tcp://10.96.0.7:9876",
            QUORUMLOG_SERVICE_HOST="10.96.0.7",
            QUORUMLOG_PORT_9876_TCP_PORT=9876,
        )
        variables |= environment(
            self.container, dict(name=f"mq-broker-a-{number}", labels=labels), ip
        )
        data, secrets = (mount["mountPath"] for mount in self.container["volumeMounts"])
        return variables, data, f"{secrets}/cluster.secret"

    def before_bootstrap(self):
        for node in self.nodes:
            wait_for(lambda: probe(self.container, node.ip, "startupProbe"), 503)

    def settle(self, nodes):
        """Every running pod must be ready. The name of the Service then resolves to those pods."""
        for node in nodes:
            for name in PROBES[1:] if node in self.started else PROBES:
                wait_for(lambda: probe(self.container, node.ip, name), 200)
            self.started.add(node)
        self.network.publish({self.service: [node.ip for node in nodes]})


def test_the_default_group_survives_changes_of_its_addresses(network, groups):
    objects = render({})
    pods = objects["StatefulSet", "mq-broker-a"]["spec"]
    assert (pods["serviceName"], pods["podManagementPolicy"]) == ("mq-nodes", "Parallel")
    assert objects["Service", "mq-nodes"]["spec"]["publishNotReadyAddresses"] is True
    assert ("Service", "mq-broker-a") in objects
    DefaultGroup(network, groups, pods["template"]["spec"]["containers"][0]).exercise()
