import pytest

from harness import kubernetes
from harness.processes import run


@pytest.fixture(scope="session", autouse=True)
def programs():
    kubernetes.install()


@pytest.fixture
def cluster(network, options):
    if "=>" in run("ldd", options.binary, status=None):
        pytest.fail("pass the result of conf/packaging/build-static as --binary", pytrace=False)
    cluster = kubernetes.Cluster(network)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.remove()
