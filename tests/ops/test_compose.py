"""Runs the environment, the mounts and the probes of conf/compose.yaml without a runtime."""

import re

import yaml

from harness import ROOT
from harness.containers import Container
from harness.network import HAPROXY
from harness.waiting import patiently
from ops.lifecycle import Platform

SERVICES = yaml.safe_load((ROOT / "conf/compose.yaml").read_text())["services"]
BALANCER = SERVICES["haproxy"]["networks"]["default"]["ipv4_address"]
DOT_ENV = dict(HOST_IP=BALANCER)


class Compose(Platform):
    subnet = BALANCER.rpartition(".")[0]
    group_address = f"{BALANCER}:10911"

    def host_name(self, number):
        return f"n{number}"

    def describe(self, number, _ip):
        service = SERVICES[self.host_name(number)]
        variables = {
            name: re.sub(r"\$\{(\w+).*?}", lambda found: DOT_ENV.get(found[1], ""), value)
            for name, value in service["environment"].items()
        }
        return (
            variables,
            service["volumes"][0].split(":")[1],
            f"/run/secrets/{service['secrets'][0]}",
        )

    def settle(self, nodes):
        if nodes == self.nodes:
            patiently(
                lambda: nodes[0].quorumlog(" ".join(SERVICES["n0"]["healthcheck"]["test"][2:]))
            )


def test_the_group_survives_changes_of_its_addresses(network, groups):
    compose = Compose(network, groups)
    Container(network, "haproxy", BALANCER, HAPROXY, SERVICES["haproxy"]["environment"])
    compose.exercise()
