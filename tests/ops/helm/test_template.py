"""Checks the output of `helm template`."""

import json
import os
import re
import shutil
import tomllib

import pytest
import yaml

from harness import ROOT, admin
from harness.containers import Container
from harness.groups import NO_DISK_LIMITS
from harness.processes import run
from harness.waiting import matches, patiently
from ops.helm.chart import CHART, SMALL, VALUES, commands

SECURE = dict(security=dict(enabled=True))
LISTED = dict(clientWhitelist="10.244.0.0/16")
EXTERNAL = dict(host="mq.example.com")


def template(values, release="mq", status=0):
    text = json.dumps(dict(image=dict(repository="quorumlog"), config=LISTED) | values)
    return run(
        "helm", "template", release, CHART, "-n", "shop", "-f", "-", input=text, status=status
    )


def render(*arguments):
    """Returns the objects by their kind and their name."""
    objects = filter(None, yaml.safe_load_all(template(*arguments).stdout))
    return {(each["kind"], each["metadata"]["name"]): each for each in objects}


def variables(objects):
    [container] = objects["StatefulSet", "mq-a"]["spec"]["template"]["spec"]["containers"]
    return {each["name"]: each.get("value", each.get("valueFrom")) for each in container["env"]}


def group(name="a", **values):
    return dict(groups=[dict(name=name, **values)])


def external(**values):
    return SECURE | group(external=EXTERNAL | values)


def test_the_chart_passes_helm_lint_and_has_the_version_of_the_program():
    least = "--set=image.repository=quorumlog,security.enabled=true"
    for values in [least, f"--values={SMALL},{VALUES}"]:
        run("helm", "lint", "--strict", CHART, values)
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == version


@pytest.mark.parametrize(
    ("values", "reason"),
    [
        (dict(image={}), "Set image.repository"),
        (dict(config={}), "Set config.clientWhitelist"),
        (SECURE | dict(config=dict(authenticationEnabled=False)), "Set config.clientWhitelist"),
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
        (dict(recovery="broker-x"), "Set it to the name of a group"),
        (dict(data=dict(labels={"quorumlog/group": "b"})), "Remove it from data.labels"),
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
    common = dict(config=LISTED | dict(slaveReadEnable=True, fileReservedBytes=2**40))
    found = variables(render(common | group(config=dict(slave_read_enable=False))))
    assert found["QUORUMLOG_SLAVEREADENABLE"] == "false"
    assert found["QUORUMLOG_FILERESERVEDBYTES"] == "1099511627776"


def test_a_pod_sizes_itself_by_its_request_unless_it_has_a_limit_or_the_key():
    def size(values):
        return variables(render(group() | values)).get("QUORUMLOG_MACHINEMEMORYBYTES")

    assert size({}) == dict(resourceFieldRef=dict(resource="requests.memory"))
    assert size(dict(data=dict(resources=dict(limits=dict(memory="4Gi"))))) is None
    assert size(dict(config=LISTED | dict(machineMemoryBytes=2**30))) == "1073741824"


def test_values_add_containers_to_a_pod():
    added = dict(containers=[dict(name="logs")], initContainers=[dict(name="prepare")])
    pod = render(group() | dict(data=added))["StatefulSet", "mq-a"]["spec"]["template"]["spec"]
    assert [container["name"] for container in pod["containers"]] == ["quorumlog", "logs"]
    assert pod["initContainers"] == added["initContainers"]


@pytest.mark.parametrize("own", [[], [dict(key="tools")]])
def test_the_guard_can_run_wherever_the_data_nodes_can(own):
    shared = [dict(key="brokers")]
    values = group() | dict(data=dict(tolerations=shared), guard=dict(tolerations=own))
    pod = render(values)["Deployment", "mq-a-guard"]["spec"]["template"]["spec"]
    assert pod["tolerations"] == (own or shared)


def containers_of(objects):
    """Returns the first container of each workload."""
    for each in objects.values():
        spec = each["spec"].get("jobTemplate", each)["spec"]
        if "template" in spec:
            yield spec["template"]["spec"]["containers"][0]


def test_without_logins_every_pod_proves_the_cluster_secret():
    objects = render(group(witness=True) | dict(backup=dict(claimName="backups")))
    for container in containers_of(objects):
        names = {each["name"]: each.get("value") for each in container["env"]}
        assert len(names) == len(container["env"])
        assert names["QUORUMLOG_LOCALADMINENABLED"] == "false"
        folder = os.path.dirname(names["QUORUMLOG_CLUSTERSECRETFILE"])
        assert folder in [mount["mountPath"] for mount in container["volumeMounts"]]


def test_the_documented_commands_have_admin_rights_and_a_sidecar_has_none(network, groups, out):
    def start(kind, name, ip):
        [container] = objects[kind, name]["spec"]["template"]["spec"]["containers"]
        known = {"n$(POD_INDEX)": "n0", "$(POD_IP)": ip}
        values = {each["name"]: each["value"] for each in container["env"] if "value" in each}
        values = {name: known.get(value, value) for name, value in values.items()}
        values["QUORUMLOG_POD_NAMESPACE"] = "shop"
        mounts = {
            "/var/lib/quorumlog": out / "store",
            "/run/secrets/quorumlog/cluster.secret": groups.secret(),
        }
        return Container(network, name, ip, [groups.binary, *container["args"]], values, mounts)

    objects = render(group(voters=1) | dict(config=LISTED | NO_DISK_LIMITS))
    node = start("StatefulSet", "mq-a", "10.0.0.1")
    patiently(lambda: node.quorumlog("status"))
    documented = re.findall(r"exec \S+ -- quorumlog (.*)", commands("Install")[1])
    assert any("topic create" in words for words in documented)
    for words in documented:
        node.quorumlog(words)
    with node.machine.entered():
        assert "adminWhitelist" in admin.error_of(admin.create_topic, "127.0.0.1:10911", "other")
    assert "clientWhitelist" in admin.error_of(admin.route, f"{node.ip}:9876", "orders")
    # The guard's address is not listed either.
    objects = render(group())
    guard = start("Deployment", "mq-a-guard", "10.0.0.2")
    guard.quorumlog(f"status --broker {node.ip}:10911")


@pytest.mark.parametrize("values", [{}, SECURE, dict(recovery="a")])
def test_every_pod_of_a_copied_release_exits(values, options):
    def run_in(namespace, container, *arguments, status):
        own = dict(fieldRef=dict(fieldPath="metadata.namespace"))
        names = {each["name"]: each.get("value", "") for each in container["env"]}
        names |= {
            each["name"]: namespace for each in container["env"] if each.get("valueFrom") == own
        }
        names.pop("QUORUMLOG_CLIENT_CONFIG", None)
        return run(options.binary, *arguments, env=os.environ | names, status=status, timeout=30)

    objects = render(group(witness=True) | dict(backup=dict(claimName="backups")) | values)
    containers = list(containers_of(objects))
    assert len(containers) == 4
    for container in containers:
        for arguments in [container["args"], ["recover", "-c", "/dev/null"]]:
            output = run_in("trial", container, *arguments, status=1)
            matches(output, "namespace trial, but is a copy from a release in the namespace shop")
        run_in("shop", container, "completions", "bash", status=0)


def test_nodes_dial_a_service_for_each_pod_and_the_voters_keep_their_annotation():
    objects = render(dict(groups=[dict(name="a", witness=True), dict(name="b", voters=1)]))
    pods = ["mq-a-0", "mq-a-1", "mq-a-witness-0"]

    def peers(suffix):
        return ";".join(f"n{number}-{pod}{suffix}:40911" for number, pod in enumerate(pods))

    assert variables(objects)["QUORUMLOG_DLEGERPEERS"] == peers("-node.shop.svc")
    servers = [f"{pod}-node.shop.svc:9876" for pod in ["mq-a-0", "mq-a-1", "mq-b-0"]]
    assert variables(objects)["QUORUMLOG_NAMESRVADDR"] == ";".join(servers)
    annotations = objects["StatefulSet", "mq-a"]["metadata"]["annotations"]
    assert annotations["quorumlog/peers"] == peers(".mq-nodes.shop.svc")
    for pod in pods:
        selector = objects["Service", f"{pod}-node"]["spec"]["selector"]
        assert selector["statefulset.kubernetes.io/pod-name"] == pod


def test_the_guard_has_limits_and_avoids_the_workers_of_its_voters():
    objects = render(group())
    pod = objects["Deployment", "mq-a-guard"]["spec"]["template"]["spec"]
    assert set(pod["containers"][0]["resources"]["limits"]) == {"cpu", "memory"}
    [rule] = pod["affinity"]["podAntiAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"]
    avoided = rule["podAffinityTerm"]["labelSelector"]["matchLabels"]
    voter = objects["StatefulSet", "mq-a"]["spec"]["template"]["metadata"]["labels"]
    assert avoided.items() <= voter.items()


def test_without_the_guard_the_budget_spares_one_voter():
    objects = render(group() | dict(guard=dict(enabled=False), monitoring=dict(rules="groups: []")))
    assert not {("Deployment", "mq-a-guard"), ("PrometheusRule", "mq-workloads")} & set(objects)
    budget = objects["PodDisruptionBudget", "mq-a"]["spec"]
    assert budget["minAvailable"] == 2
    assert budget["selector"]["matchExpressions"][0]["values"] == ["quorumlog"]


def test_alerts_report_a_stuck_guard_and_failed_backups(tmp_path):
    values = dict(backup=dict(claimName="backups"), monitoring=dict(rules="groups: []"))
    rules = render(group() | values)["PrometheusRule", "mq-workloads"]["spec"]
    (tmp_path / "alerts.yml").write_text(json.dumps(rules))
    shutil.copy(SMALL.with_name("alerts.test.yml"), tmp_path)
    run("promtool", "test", "rules", "alerts.test.yml", cwd=tmp_path)
