import pytest

from harness import kubernetes


@pytest.fixture(scope="session", autouse=True)
def programs():
    kubernetes.install()


@pytest.fixture
def cluster(network, options):
    cluster = kubernetes.Cluster(network)
    try:
        cluster.start(options.older)
        yield cluster
    finally:
        cluster.remove()
