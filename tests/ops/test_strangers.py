"""Connects to servers from another network namespace, which is the namespace of the test."""

import re
import signal
import socket

import pytest

from harness import ROOT, admin, web
from harness.groups import NO_DISK_LIMITS, controller, dledger, slow_elections
from harness.network import CLIENTS, NODES, Machine
from harness.processes import Server, quorumlog, run
from harness.waiting import matches, patiently, wait_for, wait_for_text

GET_CONFIG = 26
GET_CONTROLLER = 1005
# The broker port, the write front, their VIP ports, and the name server.
REMOTING_PORTS = [10911, 10912, 10909, 10910, 9876]
REFUSAL = f"does not serve {CLIENTS}: add the address to clientWhitelist"
KEYS = NO_DISK_LIMITS | slow_elections()
COPIED_FROM_ROCKETMQ = f"""brokerClusterName = DefaultCluster
brokerName = broker-a
brokerIP1 = {NODES[0]}
deleteWhen = 04
fileReservedTime = 48
"""


class Host(Machine):
    """A machine with a default route, whose servers run from files as they are written."""

    def __init__(self, out, program):
        super().__init__(NODES[0])
        self.shell(f"ip route add default via {self.gateway}")
        self.out = out
        self.program = program

    def start(self, name, *words, **keys):
        """Starts a server. The variables only separate the servers, and tolerate a busy machine."""
        keys = KEYS | dict(storePathRootDir=self.out / "store" / name) | keys
        variables = {f"QUORUMLOG_{key.upper()}": admin.text_of(keys[key]) for key in keys}
        command = [*self.inside, self.program, *words]
        return Server(command, self.out / f"{name}.log", variables).start()

    def quorumlog(self, words, **options):
        return run(*self.inside, self.program, *words.split(), **options)

    def sends_and_reads(self, topic="orders"):
        patiently(lambda: self.quorumlog(f"topic create {topic}"))
        patiently(lambda: self.quorumlog(f"send {topic} parcel"))
        wait_for_text(lambda: self.quorumlog(f"read {topic}"), "parcel")

    def ports(self):
        """Returns the ports at which any process listens, on any address."""
        return {int(line.split()[3].rpartition(":")[2]) for line in self.listeners()}

    def listeners(self):
        return self.shell("ss -Hltn").splitlines()


@pytest.fixture
def host(network, options):
    return Host(network.out, options.binary)


def assert_closed(host):
    assert len(host.ports()) >= 4
    for port in host.ports():
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((host.ip, port), 10)


def query_route_by_grpc(ip):
    """Returns the data of the response to a query for the route of `orders`.

    A refusal comes with a GOAWAY frame, and curl 7.88 then sometimes reports a partial transfer.
    """
    data, headers, settings, end_stream, end_headers = 0, 1, 4, 1, 4

    def frame(kind, flags, stream, payload):
        return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload

    fields = {
        b":method": b"POST",
        b":scheme": b"http",
        b":path": b"/apache.rocketmq.v2.MessagingService/QueryRoute",
        b":authority": ip.encode(),
        b"content-type": b"application/grpc",
        b"x-mq-client-id": b"c",
    }
    block = b"".join(b"\0%c%b%c%b" % (len(k), k, len(v), v) for k, v in fields.items())
    # The access point is the domain name `a` with the port 1.
    message = b"\x0a\x08\x12\x06orders\x12\x09\x08\x03\x12\x05\x0a\x01a\x10\x01"
    with socket.create_connection((ip, 8081), 10) as client, client.makefile("rb") as frames:
        client.sendall(
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
            + frame(settings, 0, 0, b"")
            + frame(headers, end_headers, 1, block)
            + frame(data, end_stream, 1, len(message).to_bytes(5) + message)
        )
        response = b""
        while True:
            head = frames.read(9)
            assert len(head) == 9, f"the connection closed after {response}"
            payload = frames.read(int.from_bytes(head[:3]))
            response += payload if head[3] == data else b""
            if head[3] in (data, headers) and head[4] & end_stream:
                return response.decode(errors="replace")


@pytest.mark.parametrize("file", ["/dev/null", ROOT / "conf/single.conf"], ids=["empty", "single"])
def test_a_default_node_has_no_port_for_other_machines(host, file):
    node = host.start("node", "serve", "-c", file)
    host.sends_and_reads()
    assert host.ports() >= {*REMOTING_PORTS, 8081, 5557}
    assert_closed(host)
    matches(node.output(), "listening only on loopback.*serving clients at 127.0.0.1:10911")


@pytest.mark.parametrize("file", ["01-dledger", "07-controller"])
def test_a_documented_group_works_on_one_machine_and_is_closed(host, file):
    for number in range(3):
        keys = dict(listenPort=20911 + 10 * number, namesrvListenPort=9876 - number)
        if file == "01-dledger":
            keys.update(dLegerSelfId=f"n{number}")
        host.start(f"n{number}", "serve", "-c", ROOT / f"tests/conf/{file}.conf", **keys)
    host.sends_and_reads()
    assert_closed(host)


def test_the_quick_start_of_a_pair_works_on_one_machine_and_is_closed(host):
    host.start("names", "namesrv")
    for file in ["11-master", "12-slave"]:
        host.start(file, "serve", "-n", "127.0.0.1:9876", "-c", ROOT / f"tests/conf/{file}.conf")
    host.sends_and_reads()
    assert_closed(host)


@pytest.mark.parametrize(("choice", "is_served"), [(0, True), (1, True), (2, False)])
def test_a_file_that_names_other_machines_starts_after_one_printed_line(host, choice, is_served):
    file = host.out / "broker.conf"
    file.write_text(COPIED_FROM_ROCKETMQ)
    for words in ["config check", "doctor -c", "serve -c"]:
        refusal = host.quorumlog(f"{words} {file}", status=1, timeout=60, env=dict(HOME=host.out))
        matches(refusal, f"broker.conf:3: brokerIP1={host.ip} involves other machines")
    line = re.findall(r"(?m)^ +(\w+=\S+)$", refusal)[choice]
    file.write_text(f"{COPIED_FROM_ROCKETMQ}{line}\n")
    host.start("node", "serve", "-c", file)
    host.sends_and_reads()
    assert bool(admin.error_of(admin.route, f"{host.ip}:9876", "orders")) != is_served


def test_a_node_that_has_served_other_machines_does_not_move_to_loopback(host):
    node = host.start("node", "serve", "-c", "/dev/null", clientWhitelist=CLIENTS)
    host.sends_and_reads()
    store = dict(QUORUMLOG_STORE_PATH_ROOT_DIR=host.out / "store/node")
    matches(host.quorumlog("doctor -c /dev/null", status=1, env=store), "will not start again")
    node.stop()
    node = host.start("node", "serve", "-c", "/dev/null")
    assert node.process.wait(60) == 1
    matches(node.output(), f"has served at {host.ip}:10911.*clientWhitelist=")
    host.start("node", "serve", "-c", "/dev/null", bindAddress="127.0.0.1")
    host.sends_and_reads("returns")


@pytest.mark.parametrize("mode", [dledger, controller])
def test_the_list_covers_every_port_and_follows_a_reload(network, groups, mode):
    keys = dict(adminWhitelist=None, clientWhitelist="192.0.2.1", metricsPromExporterHost="0.0.0.0")
    group = groups.prepare(network.machines(), mode=mode, **keys, **KEYS).start()
    node, member, _ = group.nodes
    with node.machine.entered():
        patiently(lambda: admin.create_topic(node.address, "orders"))

    def errors():
        addresses = [f"{node.ip}:{port}" for port in REMOTING_PORTS]
        return [admin.error_of(admin.route, address, "orders") for address in addresses]

    def is_controller_served():
        return not admin.error_of(admin.call, node.address_of("peer"), GET_CONTROLLER)

    def assert_served():
        assert not any(errors())
        assert "broker-a" in query_route_by_grpc(node.ip)
        assert "broker-a" in web.get(node.url("status.json"))
        assert is_controller_served() == (mode is controller)

    with member.machine.entered():
        patiently(assert_served)

    assert all(REFUSAL in error for error in errors())
    assert REFUSAL in admin.error_of(admin.send, node.address, "orders")
    assert REFUSAL in admin.error_of(admin.call, node.address, GET_CONFIG)
    assert REFUSAL in query_route_by_grpc(node.ip)
    assert REFUSAL in quorumlog("status -n", node.address_of("names"), status=None)
    for path in ["", "status.json", "page/now", "page/topics", "page/queue?topic=orders"]:
        assert REFUSAL in web.get(node.url(path), 403)
    assert not is_controller_served()
    # A follower can pass a request on before it is ready.
    wait_for(lambda: [web.get(node.url(path)) for path in ["livez", "readyz"]], ["ok\n", "ok\n"])
    web.get(node.url("metrics"))
    matches(node.output(), f"refused a client at {CLIENTS}")

    node.configure(clientWhitelist=CLIENTS)
    node.signal(signal.SIGHUP)
    patiently(assert_served)


def test_a_name_server_serves_its_list_and_the_holders_of_the_secret(network, groups):
    names, broker, client = network.machines()
    keys = dict(clusterSecretFile=groups.secret())
    server = groups.name_server(names, clientWhitelist=client.ip, **keys)
    groups.start([broker], namesrvAddr=server.address, **keys, **KEYS)
    with client.entered():
        patiently(lambda: admin.master_of(server.address, "TBW102", "broker-a"))
    assert REFUSAL in admin.error_of(admin.route, server.address, "TBW102")
