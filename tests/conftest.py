"""The options and the fixtures of all suites outside Rust. See README.md."""

import contextlib
import os
import re
import shutil
import signal
from pathlib import Path
from unittest import mock

import psutil
import pytest

from browser import scripts
from harness import TARGET, TESTS, builds, images, linux
from harness.groups import Groups
from harness.ledger import Ledger
from harness.network import Network, reservations
from harness.rocketmq import BUILDS, CURRENT, RocketMq

FOLDER = pytest.StashKey[Path]()
HAS_FAILED = pytest.StashKey[bool]()


def pytest_addoption(parser):
    def path(text):
        return Path(text).absolute()

    def names(text):
        return text.split(",")

    option = parser.getgroup("quorumlog").addoption
    option("--binary", type=path, default=TARGET / "debug/quorumlog", help="the program to test")
    option("--older", type=path, help="the program of the previous release")
    option("--set", action="append", default=[], metavar="KEY=VALUE", help="a key of every node")
    option("--link", action="append", default=[], metavar="KEY=VALUE", help="a key between zones")
    option("--table", type=path, help="a Markdown file that receives the rows of the fault matrix")
    option(
        "--baseline",
        type=path,
        action="append",
        default=[],
        help="such a file of another program, whose shares the fault matrix must reach",
    )
    option("--clients", type=names, metavar="A,B", help="replaces the clients of a fault suite")
    option("--steps", type=names, metavar="A,B", help="replaces the steps of a fault suite")
    option("--rounds", type=int, help="replaces the number of kills or other repetitions")
    option(
        "--namesrv", metavar="HOST:PORT[;...]", help="a running cluster for the client libraries"
    )
    option("--grpc", metavar="HOST:PORT[;...]", help="its gRPC access point (default: port 8081)")
    option("--access-point", choices=["list", "name"], help="the form of the gRPC access point")
    option("--minutes", type=float, help="the duration of a soak")
    option("--gib", type=int, default=100, help="the size of the long log")
    option("--load", default="--connections 64 -i 16", help="a soak's options of `bench produce`")


def pytest_configure():
    linux.adopt_orphans()
    # The fixtures also clean up after a time limit.
    signal.signal(signal.SIGTERM, interrupt)


def interrupt(*_):
    # The signal can arrive both from tests/run and through the process group.
    signal.signal(signal.SIGTERM, lambda *_: None)
    raise KeyboardInterrupt


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    """Keeps the evidence of a test. An interrupted test has no report of its teardown."""
    report = yield
    if folder := item.stash.get(FOLDER, None):
        if report.failed:
            item.stash[HAS_FAILED] = True
            if hasattr(report.longrepr, "addsection"):
                report.longrepr.addsection("the logs and the data", str(folder))
        if call.when == "teardown":
            (folder / "test.log").write_text(report.capstdout + report.capstderr)
            if HAS_FAILED not in item.stash:
                shutil.rmtree(folder / "store", ignore_errors=True)
    return report


@pytest.fixture
def options(pytestconfig):
    return pytestconfig.option


@pytest.fixture(autouse=True)
def clients(request, options):
    """Builds the clients of the closest mark `clients`, and returns their names.

    The mark's argument `also` names builds that --clients does not replace. Builds come before the
    other fixtures, because a private network reaches no registry.
    """
    mark = request.node.get_closest_marker("clients")
    if not mark:
        return []
    names = options.clients if options.clients and mark.args else list(mark.args)
    builds.prepare(*names, *mark.kwargs.get("also", []))
    return names


@pytest.fixture
def out(request, options):
    """Returns the test's empty folder. Afterwards, ends its processes and resets the environment.

    The subfolder `store` has the nodes' data, and is kept only after a failure.
    """
    if not options.namesrv and not options.binary.is_file():
        pytest.fail(f"{options.binary} does not exist. Build it, or pass --binary", pytrace=False)
    name = re.sub(r"\W+", "-", request.node.name.removeprefix("test_")).strip("-")
    folder = TARGET / "suites" / request.path.stem.removeprefix("test_") / name
    shutil.rmtree(folder, ignore_errors=True)
    (folder / "store").mkdir(parents=True)
    variables = dict(
        QUORUMLOG=options.binary, PYTHONPATH=TESTS, **builds.client_environment(folder)
    )
    request.node.stash[FOLDER] = folder
    with mock.patch.dict(os.environ, {key: str(value) for key, value in variables.items()}):
        yield folder
    kill_descendants()
    reservations.close()


def kill_descendants():
    # A process can fork between the search and the signal.
    while processes := psutil.Process().children(recursive=True):
        for process in processes:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
        _, alive = psutil.wait_procs(psutil.Process().children(), timeout=30)
        assert not set(alive) & set(processes), f"these processes do not end: {alive}"


@pytest.fixture(scope="session")
def image():
    """Builds the system of the machines in hosts.py, before the test leaves the real network."""
    images.prepare()


@pytest.fixture
def network(out):
    """Moves the test to a private network with private mounts. It needs root."""
    if os.geteuid() != 0:
        pytest.fail("this suite creates network namespaces. Run it as root", pytrace=False)
    with linux.private_namespaces():
        yield Network(out)


@pytest.fixture
def groups(out, options):
    """Starts quorumlog's broker groups and name servers. No broker may exit on its own."""
    groups = Groups(options.binary, out, options.set)
    yield groups
    for node in groups.nodes:
        node.require_no_crash()


@pytest.fixture(scope="session")
def rocketmq_jars():
    builds.prepare("rocketmq")


@pytest.fixture(scope="session")
def browser_packages():
    scripts.install()


@pytest.fixture
def rocketmq(request, rocketmq_jars, out):
    """Starts RocketMQ's broker groups, name servers, proxies and tools.

    An indirect parameter selects the version of the servers.
    """
    version = getattr(request, "param", CURRENT)
    builds.prepare(BUILDS[version])
    return RocketMq(out, version=version)


@pytest.fixture
def ledger():
    """Returns an empty ledger of sends and deliveries."""
    return Ledger()
