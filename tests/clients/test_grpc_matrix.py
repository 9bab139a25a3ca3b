"""Sends every message type with every gRPC client: by default, with a node down, and secured."""

import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from clients.grpc_traffic import HOST_NAME, LIBRARIES, Client
from clients.traffic import KEYS
from harness.ledger import expect_none
from harness.network import CLIENTS, GROUP_IP, NODES, Machine
from harness.processes import quorumlog, shell
from harness.waiting import wait_for

pytestmark = pytest.mark.clients(*LIBRARIES)

FLOWS = [f"{flow}:1:100" for flow in ["plain", "ordered", "delayed", "transactions"]]
SENDS = 3 * KEYS
# A node leaves the routes when it has been unreachable for 3 s.
DOWN_SECONDS = 5


def check(cluster, library):
    client = Client(cluster, library, FLOWS)
    try:
        wait_for(
            lambda: all(len(client.attempts(f"{flow}-send")) >= SENDS for flow in client.flows)
        )
        for flow in client.flows:
            client.verify(flow)
        expect_none(client.name, failed=sum(client.failed.values(), []))
    finally:
        client.kill()


def check_all(cluster, libraries, subtests):
    with ThreadPoolExecutor(2) as pool:
        results = {library: pool.submit(check, cluster, library) for library in libraries}
    for library, result in results.items():
        with subtests.test(library):
            result.result()


def test_default(grpc, clients, subtests):
    grpc.start()
    check_all(grpc, clients, subtests)


def test_node_down(grpc, clients, subtests):
    grpc.start()
    # Several clients try the addresses in order, so the first address is the one that fails.
    grpc.group.nodes[0].kill()
    time.sleep(DOWN_SECONDS)
    check_all(grpc, clients, subtests)
    if "grpc-go-512" in clients:
        # This version calls random addresses of a list, so its routes must omit the dead node.
        grpc.connect_through(NODES[1:])
        grpc.access_point = "list"
        check(grpc, "grpc-go-512")


def certificate_keys(out):
    """Creates a certificate for the nodes, and makes the clients that verify it trust its CA."""
    names = ",".join([f"DNS:{HOST_NAME}", *(f"IP:{ip}" for ip in NODES)])
    request = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    shell(f"""cd '{out}'; {request} -subj /CN=ca -keyout ca.key -out ca.pem
        {request} -subj /CN=node -keyout node.key -out node.pem -CA ca.pem -CAkey ca.key \
            -addext subjectAltName={names} -addext basicConstraints=CA:FALSE""")
    for variable in ["GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", "SSL_CERT_FILE"]:
        os.environ[variable] = f"{out}/ca.pem"
    return {"tls.server.certPath": out / "node.pem", "tls.server.keyPath": out / "node.key"}


@pytest.mark.clients(*(library for library in LIBRARIES if library != "grpc-go-plain"))
def test_secure(grpc, groups, clients, out, subtests):
    # The Python client cannot verify a certificate if a route has several addresses.
    grpc.start(grpcRouteToAccessPoint=True, **groups.secure(), **certificate_keys(out))
    grpc.access_point = grpc.access_point or "name"
    (out / "client.conf").write_text(f"tls.enable=true\ntls.client.trustCertPath={out}/ca.pem\n")
    target = ["--broker", grpc.group.leader().address, "--client-config", out / "client.conf"]
    user = quorumlog("user create app --json", *target).json()
    quorumlog("acl allow app Pub,Sub Topic:grpc-* Group:grpc-*", *target)
    os.environ.update(GRPC_USER="app", GRPC_PASSWORD=user["password"])
    check_all(grpc, clients, subtests)


@pytest.mark.clients("grpc-java")
def test_proxy(grpc, rocketmq, clients, subtests):
    """Uses RocketMQ's proxy, which shows whether a failure is a defect of the client."""
    grpc.start()
    rocketmq.proxy(
        f"{NODES[1]}:9876", machine=Machine(GROUP_IP), transactionHeartbeatPeriodSecond=1
    )
    for access_point in [[GROUP_IP], [CLIENTS, GROUP_IP]]:
        grpc.connect_through(access_point)
        check_all(grpc, clients, subtests)
