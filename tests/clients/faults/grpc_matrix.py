"""Sends every message type with every gRPC client: by default, with a node down, and secured."""

import json
import os
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import admin
import network
from grpc_traffic import ADDRESSES, HOST_NAME, LOGS, Client, Cluster, argument_parser, exit_status
from traffic import BUILD, KEYS

OUT = LOGS / "grpc-matrix"
SETUPS = ["default", "node-down", "secure"]
FLOWS = [f"{flow}:1:100" for flow in ["plain", "ordered", "delayed", "transactions"]]
SENDS = 3 * KEYS
PROXY = "10.0.0.10"
# A node leaves the routes when it has been unreachable for 3 s.
DOWN_SECONDS = 5


def check(cluster, library):
    client = Client(cluster, library, FLOWS)

    def unfinished():
        roles = [f"{flow}-send" for flow in client.flows]
        return (any(len(client.read()[role] + client.failed[role]) < SENDS for role in roles)
                and f"{client.name} has not finished its sends")

    try:
        network.wait_until(unfinished)
        for flow, sent in client.acknowledged().items():
            client.verify(flow, sent)
        cluster.expect_none(client.name, {"failed": sum(client.failed.values(), [])})
    except SystemExit as error:
        cluster.problems.append(str(error).removeprefix("error: "))
    client.process.kill()


def check_all(cluster, setup, libraries):
    print(f"\n{time.strftime('%T')} {setup}")
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda library: check(cluster, library), libraries))


def start_proxy(cluster):
    settings = dict(proxyMode="CLUSTER", rocketMQClusterName="DefaultCluster",
                    namesrvAddr=f"{cluster.group.nodes[1].address}:9876",
                    transactionHeartbeatPeriodSecond=1)
    (OUT / "proxy.json").write_text(json.dumps(settings))
    command = ["java", "-Xmx1g", "-XX:TieredStopAtLevel=1", f"-Duser.home={OUT}/proxy",
               "-cp", f"{BUILD}/proxy/lib/*", "org.apache.rocketmq.proxy.ProxyStartup",
               "-pc", OUT / "proxy.json"]
    network.Machine(PROXY, command, OUT / "proxy.log")
    admin.patiently(lambda: socket.create_connection((PROXY, 8081)).close(), network.PATIENCE)
    cluster.connect_through([PROXY])


def run_open(args):
    cluster = Cluster(args, OUT)
    if args.proxy:
        start_proxy(cluster)
    if "default" in args.setups:
        check_all(cluster, "default", args.clients)
    if "node-down" in args.setups:
        # Several clients try the addresses in order, so the first address is the one that fails.
        if args.proxy:
            cluster.connect_through([network.CLIENTS, PROXY])
        else:
            cluster.group.nodes[0].kill()
            time.sleep(DOWN_SECONDS)
        check_all(cluster, "node-down", args.clients)
        if "go-512" in args.clients and not args.proxy:
            # This version calls random addresses of a list, so its routes must omit the dead node.
            cluster.connect_through([node.address for node in cluster.group.running()])
            cluster.access_point = "list"
            check(cluster, "go-512")
    return cluster.problems


def certificate_settings():
    """Creates a certificate for the nodes, and makes the clients that verify it trust its CA."""
    names = ",".join([f"DNS:{HOST_NAME}", *(f"IP:{host}" for host in ADDRESSES["broker-b"])])
    request = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 2>>openssl.log"
    network.shell(f"""cd '{OUT}'; {request} -subj /CN=ca -keyout ca.key -out ca.pem
        {request} -subj /CN=node -keyout node.key -out node.pem -CA ca.pem -CAkey ca.key \
            -addext subjectAltName={names} -addext basicConstraints=CA:FALSE""")
    for variable in ["GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", "SSL_CERT_FILE"]:
        os.environ[variable] = f"{OUT}/ca.pem"
    return {"tls.server.certPath": OUT / "node.pem", "tls.server.keyPath": OUT / "node.key"}


def run_secure(args):
    settings = network.secure(args.binary, OUT) | certificate_settings()
    # The Python client cannot verify a certificate if a route has several addresses.
    cluster = Cluster(args, OUT, ["broker-b"], grpcRouteToAccessPoint="true", **settings)
    cluster.access_point = args.access_point or "name"
    (OUT / "client.conf").write_text(f"tls.enable=true\ntls.client.trustCertPath={OUT}/ca.pem\n")

    def command(*words):
        options = ["--broker", *cluster.leaders(), "--client-config", OUT / "client.conf"]
        return subprocess.check_output([args.binary, *words, *options])

    user = json.loads(command("user", "create", "app", "--json"))
    command("acl", "allow", "app", "Pub,Sub",
            *(f"{kind}:{library}-*" for kind in ["Topic", "Group"] for library in args.clients))
    os.environ.update(GRPC_USER="app", GRPC_PASSWORD=user["password"])
    check_all(cluster, "secure", [library for library in args.clients if library != "go-514-plain"])
    return cluster.problems


def main():
    parser = argument_parser(__doc__)
    parser.add_argument("--setups", nargs="+", choices=SETUPS, default=SETUPS)
    parser.add_argument("--proxy", action="store_true",
                        help="connect through RocketMQ's proxy, and omit the setup secure")
    args = parser.parse_args()
    network.enter(OUT)
    problems = run_open(args)
    if "secure" in args.setups and not args.proxy:
        problems += run_secure(args)
    return exit_status(problems)


sys.exit(main())
