"""Runs the applications of docs/guides/security.md with the right CA and with a wrong CA."""

import os

import pytest

from harness import builds, pages
from harness.groups import slow_elections
from harness.hosts import Site
from harness.network import NODES
from harness.processes import quorumlog, shell
from harness.waiting import wait_for_text

APPLICATIONS = [
    ("Java with the remoting protocol", "java", "Shop.java", "SSLHandshakeException"),
    ("Python with gRPC", "python", "shop.py", "CERTIFICATE_VERIFY_FAILED"),
]


def block(heading, language="sh"):
    return pages.blocks("security", heading, language)[0]


def deploy(site, groups):
    """Starts a plain group, and secures it as the page describes."""
    group = groups.prepare(
        site.hosts,
        storePathRootDir="/var/lib/quorumlog/store",
        adminWhitelist=None,
        **slow_elections(),
    )
    for node in group.nodes:
        text = node.file.read_text() + block("Python with gRPC", "properties")
        node.machine.run("cat >/etc/quorumlog/broker.conf; systemctl start quorumlog", input=text)
    site.leader()
    site.execute(block("Deploy securely"))
    os.environ.update(NAMESRV_ADDR=f"{NODES[0]}:9876", GRPC_ADDR=f"{NODES[0]}:8081")
    wait_for_text(
        lambda: quorumlog("status --client-config", site.out / "secrets/client.conf"), "^healthy"
    )
    assert "1 message read" in shell(block("Create a user for each application"), cwd=site.out)


@pytest.mark.clients(also=["java-5", "grpc-python"])
def test_the_documented_applications_verify_the_certificate(network, image, groups, out):
    deploy(Site(network), groups)
    quorumlog("secure init", out / "wrong", NODES[0])
    os.environ.update(
        PATH=f"{builds.python('grpc-python').parent}:{os.environ['PATH']}",
        CLASSPATH=builds.class_path("java-5"),
        HOME=str(out),
        JAVA_TOOL_OPTIONS=f"-Duser.home={out}",
        SECRET_KEY=shell("sed -n s/^secretKey=//p shop.conf", cwd=out).strip(),
    )
    for heading, language, file, reason in APPLICATIONS:
        (out / file).write_text(block(heading, language))
        shell(block(heading), cwd=out)
        output = shell(block(heading).replace("secrets/", "wrong/"), cwd=out, status=None)
        assert output.status != 0
        assert reason in output + shell(f"grep -r {reason} logs", cwd=out, status=None)
        read = quorumlog("read orders --group billing --client-config", out / "shop.conf")
        assert "1 message read" in read
