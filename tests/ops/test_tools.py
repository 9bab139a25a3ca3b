"""Tests the HTTP port under abuse, the diagnostics, the unit, the manual and completions."""

import contextlib
import json
import select
import socket

from harness import ROOT, admin, web
from harness.groups import no_mode, slow_elections
from harness.processes import quorumlog, run
from harness.waiting import PATIENCE, matches, patiently, wait_for_text

UPDATE_CONFIG = 25
SECRETS = {
    "tlsKeyPassword": "hunter2",
    "whatever": "hunter3",
    "# old": "hunter4",
    "wrapped=\nhunter6": "",
    'hunter"7': "=",
    "hunterPassword8": "x",
    "metricsGrpcExporterTarget": "https://user:hunter9@host/",
    "lines": "a\\nhunter10",
}
BUNDLE = {
    "broker.conf": "dLegerSelfId=n0",
    "broker.log": '"level":"INFO"',
    "metrics.txt": "^# HELP",
    "status.json": '"health"',
    "doctor.txt": "fsync",
    "disk.txt": "%",
}


def doctor(node, expected, *options):
    return quorumlog("doctor -c", node.file, *options, status=expected)


def status(group, expected):
    return quorumlog(
        "status --broker", group.addresses("broker").replace(";", ","), status=expected
    )


def send_raw(node, text):
    connection = admin.connect(node.address_of("web"), PATIENCE)
    with contextlib.suppress(ConnectionError):
        connection.sendall(text.encode())
    return connection


def read_to_end(connection):
    data = b""
    with connection, contextlib.suppress(ConnectionError):
        while part := connection.recv(1 << 16):
            data += part
    return data.decode()


def check_before_the_start(group, node):
    # One slow fsync makes the doctor fail.
    wait_for_text(lambda: doctor(node, 0), "fsync +p99.*clock.*limits.*ok +ports.*WARN +peer +n1")
    matches(quorumlog("doctor -c nowhere.conf", status=1), "^FAIL +configuration")
    matches(status(group, 1), "^unavailable: no node responds")
    with socket.create_server((node.ip, node.machine.ports.web)):
        matches(doctor(node, 1), r"FAIL +ports +\d+ \(metricsPromExporterPort\)")
        assert "Change metricsPromExporterPort" in quorumlog("serve -c", node.file, status=1)
    node.start()
    wait_for_text(lambda: web.get(node.url("readyz"), 503), "n1 and n2 are unreachable")


def check_bad_requests(node):
    far_id = f"7F000001{node.machine.ports.broker:08x}7{'F' * 15}"
    for request, response in [
        ("GET /status.json HTTP/1.1\r\nHost: evil.example", "^HTTP/1.1 403.*webHostNames"),
        ("POST / HTTP/1.1\r\nContent-Length: 99999999999", "^HTTP/1.1 405"),
        ("GET /../../etc/passwd HTTP/1.1", "^HTTP/1.1 404"),
        ("GET /page/messages?q=%ff%00%zz HTTP/1.1", r'^HTTP/1.1 200.*"rows":\[\]'),
        (f"GET /page/messages?q={far_id} HTTP/1.1", r'"rows":\[\]'),
        (f"GET / HTTP/1.1\r\nX: {'x' * 10**6}", "^(HTTP/1.1 431|$)"),
        ("\x15\x03\x01", "^HTTP/1.1 400"),
        # An incomplete TLS handshake is closed without a response.
        ("\x16\x03\x01", "^$"),
    ]:
        matches(read_to_end(send_raw(node, f"{request}\r\n\r\n")), response)


def check_healthy(group, node):
    for each in group.nodes:
        matches(web.get(each.url("readyz?for=write")), "^ready: n. leads")
        matches(web.get(each.url("readyz?for=read")), "^ready: n. serves reads")
        matches(web.get(each.url("status.json")), '^{"health":{"state":"healthy"')
    assert "for=write or for=read" in web.get(node.url("readyz?for=fun"), 400)
    matches(status(group, 0), "^healthy: n. leads, 3 of 3 in sync\n")
    matches(
        doctor(node, 1, "--strict"), "; running.*WARN +configuration.*ok +peer.*ok +group +healthy"
    )


def check_bundle(node, file):
    admin.send(node.address, "private", b"hunter5")
    for expected, text in [(0, "files"), (1, "Specify a new file")]:
        assert text in quorumlog("bundle -c", node.file, "--out", file, status=expected)
    assert b"hunter" not in file.read_bytes()
    for name, pattern in BUNDLE.items():
        matches(run("tar", "xOf", file, f"quorumlog-bundle/{name}"), pattern)
    for line in node.keys["logFile"].read_text().splitlines():
        assert json.loads(line)["message"]


def test_a_node_from_before_its_start_to_the_loss_of_its_majority(groups, out, subtests):
    group = groups.prepare(**slow_elections(), **SECRETS)
    node, *others = group.nodes
    node.configure(logFile=out / "n0.jsonl", logFormat="JSON")
    with subtests.test("before the start"):
        check_before_the_start(group, node)
    group.start().wait_for("healthy")
    idle = [send_raw(node, "GET / HT") for _ in range(300)]
    with subtests.test("idle connections block no other client"):
        assert select.select(idle, [], [], PATIENCE)[0]
        assert web.get(node.url("livez")) == "alive\n"
        assert len(select.select(idle, [], [], 0)[0]) < len(idle)
        check_bad_requests(node)
    with subtests.test("meanwhile all commands report a healthy group"):
        patiently(lambda: check_healthy(group, node))
    with subtests.test("the bundle contains everything except secrets and messages"):
        check_bundle(node, out / "bundle.tar")
    for connection in idle:
        read_to_end(connection)
    with subtests.test("without a majority, the node is live but not ready"):
        group.kill(others)
        wait_for_text(lambda: web.get(node.url("readyz?for=write"), 503), "majority is lost")
        matches(web.get(node.url("readyz?for=read"), 503), "^not ready")
        assert "alive" in web.get(node.url("livez"))
        wait_for_text(lambda: status(group, 1), "^unavailable: ([^\n]*\n  )+Start n1 and n2")
        matches(doctor(node, 1), "FAIL +group")


def test_single_brokers_without_a_free_default_port_or_with_a_full_disk(groups):
    singles = groups.prepare(mode=no_mode)
    crowded, disabled, full = singles.nodes
    crowded.configure(metricsPromExporterPort=None)
    disabled.configure(metricsExporterType="DISABLE")
    full.configure(diskReserveBytes=2**52)
    with contextlib.ExitStack() as taken:
        for port in range(5557, 5577):
            with contextlib.suppress(OSError):
                taken.enter_context(socket.create_server(("127.0.0.1", port)))
        singles.start()
        for node in [crowded, disabled]:
            patiently(lambda: admin.send(node.address, "topic"))
            assert node.report()["members"][0]["report"]["web"] is None
    admin.call(crowded.address, UPDATE_CONFIG, b"brokerPermission=4")
    assert "refused because brokerPermission" in crowded.report()["health"]["summary"]
    wait_for_text(
        lambda: web.get(full.url("readyz"), 503), "n0 has a full disk. Free disk space on n0"
    )
    wait_for_text(lambda: admin.error_of(admin.send, full.address, "topic"), "code 14")
    assert 'reason="disk_full"} 1\n' in web.get(full.url("metrics"))


def test_the_unit_the_manual_and_the_completions(options, out):
    unit = (ROOT / "conf/quorumlog.service").read_text()
    (out / "quorumlog.service").write_text(
        unit.replace("=/usr/local/bin/quorumlog", f"={options.binary}")
    )
    assert "quorumlog" not in run("systemd-analyze", "verify", out / "quorumlog.service")
    matches(quorumlog("man"), r"\.TH quorumlog 1.*doctor")
    assert quorumlog("man --dir", out / "man") == ""
    assert "duration" in (out / "man/quorumlog-bench-disk.1").read_text()
    complete = """COMP_WORDS=(quorumlog doc) COMP_CWORD=1
        _quorumlog quorumlog doc quorumlog; echo ${COMPREPLY[@]}"""
    assert run("bash", input=quorumlog("completions bash") + complete) == "doctor\n"
