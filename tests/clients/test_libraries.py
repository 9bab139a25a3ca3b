"""Runs the tests of each client library in its own language."""

import os
import time

import pytest

from harness import admin, builds
from harness.builds import BUILD, SOURCES
from harness.groups import ROOT_USER, slow_elections
from harness.processes import Server, quorumlog
from harness.waiting import patiently

# The clients keep all cores busy, which must not cause elections.
KEYS = dict(brokerClusterName="RaftCluster", slaveReadEnable=True, **slow_elections(3000))
SUITES = {
    name: [*builds.maven(name), "--offline", "surefire:test", "-DfailIfNoTests"]
    for name in ["java-5", "java-4", "java-47", "grpc-java"]
} | {
    "go": [BUILD / "go/test", "-test.v", "-test.parallel=16"],
    "cpp": [builds.python("cpp"), "test_client.py", "--verbose"],
    "grpc-python": [builds.python("grpc-python"), "test_client.py", "--verbose"],
    "node": ["npm", "test"],
    "grpc-node": ["npm", "test"],
}
# The build of each program with credentials. A program uses TLS if its name ends with -tls.
SECURE = {name: name for name in ["java-5", "java-4", "go", "go-tls", "cpp", "node", "grpc-python"]}
SECURE |= {f"{name}-tls": name for name in ["java-5", "java-4", "grpc-java"]}


def each_of(*names):
    cases = [pytest.param(name, marks=pytest.mark.clients(also=[name])) for name in names]
    return pytest.mark.parametrize("name", cases)


def start_group(groups, **keys):
    group = groups.start(name="RaftNode00", **keys)
    os.environ.update(NAMESRV_ADDR=group.addresses("names"), GRPC_ADDR=group.addresses("grpc"))
    return group


def connect(groups, options, **keys):
    """Gives the clients the cluster of --namesrv, or a new group."""
    nodes = []
    if options.namesrv:
        hosts = dict.fromkeys(server.rsplit(":", 1)[0] for server in options.namesrv.split(";"))
        os.environ["NAMESRV_ADDR"] = options.namesrv
        os.environ["GRPC_ADDR"] = options.grpc or ";".join(f"{host}:8081" for host in hosts)
    else:
        nodes = start_group(groups, **keys).nodes
    patiently(lambda: admin.master(fronts=len(nodes)))


def connect_through_proxy(rocketmq):
    cluster, _ = admin.master()
    proxy = rocketmq.proxy(os.environ["NAMESRV_ADDR"], cluster, transactionHeartbeatPeriodSecond=1)
    os.environ.update(GRPC_ADDR=proxy.address, GRPC_PROXY="true")


@pytest.fixture
def cluster(groups, options):
    lines = (SOURCES / "broker.conf").read_text().splitlines()
    keys = dict(line.split("=") for line in lines if not line.startswith("#"))
    connect(groups, options, **KEYS, **keys)
    patiently(lambda: admin.make(f"clients-{time.time_ns()}"))


def start_program(project, command, log):
    folder = SOURCES / builds.PROJECTS[project].folder
    return Server(command, log, builds.BUILD_ENVIRONMENT, nice=0, cwd=folder).start()


def run_suite(project, command, out):
    program = start_program(project, command, out / "suite.log")
    program.wait()
    print("", *program.output().splitlines()[-9:], sep="\n")


@each_of(*SUITES)
def test_library(name, cluster, out):
    run_suite(name, SUITES[name], out)


@each_of("java-5", "java-4")
def test_mqadmin(name, cluster, out):
    java = builds.java(name, out, jvm=builds.QUICK_JVM)
    run_suite(name, [*java, "clients.Mqadmin", SOURCES / "mqadmin.txt"], out)


@each_of("grpc-java")
def test_proxy(name, cluster, rocketmq, out):
    connect_through_proxy(rocketmq)
    run_suite(name, SUITES[name], out)


def secure_command(project, out):
    if "java" in project:
        return [*builds.java(project, out / project), "clients.Secure"]
    if project.startswith("go"):
        return [BUILD / project / "secure"]
    return ["node", "secure.js"] if project == "node" else [builds.python(project), "secure.py"]


@pytest.mark.clients(also=SECURE.values())
def test_secure(groups, out, subtests):
    """Runs every client with credentials, and kills the leader while they are connected.

    A program takes its name, which is also its topic and its group. It exchanges messages, creates
    the file NAME.ready, waits for the file `killed`, and exchanges messages again.
    """
    (out / "conf").mkdir()
    (out / "conf/logback_tools.xml").write_text("<configuration/>")
    (out / "conf/tools.yml").write_text(f"accessKey: root\nsecretKey: {ROOT_USER.password}\n")
    group = start_group(groups, **KEYS, **groups.secure(tls=False))
    projects = {f"secure-{name}": project for name, project in SECURE.items()}
    # The user "app" has no rights on the topic "private".
    for name in [*projects, "private"]:
        patiently(lambda: admin.make(name))
    os.environ["CLIENT_PASSWORD"] = quorumlog("user create app --json").json()["password"]
    quorumlog("acl allow app Pub,Sub Topic:secure-* Group:secure-*")
    programs = {
        name: start_program(project, [*secure_command(project, out), name], out / f"{name}.log")
        for name, project in projects.items()
    }
    for name, program in programs.items():
        patiently(lambda: program.require_running() or (out / f"{name}.ready").stat())
    group.leader().kill()
    (out / "killed").touch()
    for name, program in programs.items():
        with subtests.test(name):
            program.wait()
