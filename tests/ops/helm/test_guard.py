"""Runs `quorumlog guard` beside a secure node."""

import re

from harness.network import free_ports
from harness.processes import Server, quorumlog
from harness.waiting import matches, patiently


def test_the_guard_follows_its_client_file(out, options):
    quorumlog("secure init secrets 127.0.0.1", cwd=out)
    ports = free_ports()
    (out / "broker.conf").write_text(f"""brokerIP1=127.0.0.1
        listenPort={ports.broker}
        haListenPort={ports.ha}
        namesrvListenPort=0
        grpcServerPort=0
        metricsExporterType=DISABLE
        storePathRootDir={out}/store/node
        securityDir={out}/secrets/node""")
    Server([options.binary, "serve", "-c", out / "broker.conf"], out / "node.log").start()
    file = out / "secrets/client.conf"
    target = ["--broker", f"127.0.0.1:{ports.broker}", "--client-config", file]
    command = [options.binary, "guard", "--listen", f"127.0.0.1:{ports.web}", *target]
    guard = Server(command, out / "guard.log").start()
    guard.wait_for_output("open: [^\n]*\n$")
    output = patiently(lambda: quorumlog("user update admin --new-password", *target))
    guard.wait_for_output("closed: [^\n]*\n$")
    file.write_text(
        re.sub(r"secretKey.*", matches(output, r"secretKey *= *\S+")[0], file.read_text())
    )
    guard.wait_for_output("open: [^\n]*\n$", 30)
