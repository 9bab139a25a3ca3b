import pytest

from clients.grpc_traffic import Cluster


@pytest.fixture
def grpc(network, groups, options):
    """Returns a cluster for gRPC clients, which the test starts."""
    return Cluster(network, groups, options.access_point)
