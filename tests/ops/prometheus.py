"""A Prometheus server that scrapes real nodes, and evaluates the shipped alert rules."""

import json
import re
from urllib.parse import urlencode

import yaml

from harness import ROOT, web
from harness.network import free_ports
from harness.processes import Server
from harness.waiting import patiently

RULES_FILE = ROOT / "conf/alerts.yml"
RULES = [
    rule for group in yaml.safe_load(RULES_FILE.read_text())["groups"] for rule in group["rules"]
]
UNIT_MS = dict(s=1000, m=60_000, h=3_600_000, d=86_400_000)


def start(file, address, out):
    options = [
        f"--config.file={file}",
        f"--storage.tsdb.path={out}/store/tsdb",
        f"--web.listen-address={address}",
    ]
    Server(["prometheus", *options], out / "prometheus.log", nice=0).start()


def query(address, expression):
    url = f"http://{address}/api/v1/query?{urlencode(dict(query=expression))}"
    return json.loads(patiently(lambda: web.get(url)))["data"]["result"]


def accelerated(rules, speed):
    """Divides the ranges, offsets, pending periods and maximum ages of the rules by `speed`."""

    def duration(match):
        return f"{match[1]}{round(int(match[2]) * UNIT_MS[match[3]] / speed)}ms"

    def age(match):
        return f"{match[1]}{int(match[2]) / speed}"

    rules = re.sub(r"(\[|offset |for: )(\d+)([smhd])\b", duration, rules)
    return re.sub(r"(_(?:start_time|age)_seconds\S* < )(\d+)", age, rules)


class Prometheus:
    """A running server. It probes the group `addresses`."""

    def __init__(self, out, nodes, addresses=(), speed=1, interval="2s"):
        self.address = f"127.0.0.1:{free_ports().web}"
        self.targets = out / "targets.json"
        self.discover(nodes)
        (out / "alerts.yml").write_text(accelerated(RULES_FILE.read_text(), speed))
        jobs = [
            dict(job_name="quorumlog", file_sd_configs=[dict(files=[str(self.targets)])]),
            dict(
                job_name="quorumlog-address",
                metrics_path="/probe",
                static_configs=[dict(targets=addresses)],
            ),
        ]
        intervals = dict(scrape_interval=interval, evaluation_interval="1s")
        file = out / "prometheus.yml"
        file.write_text(
            json.dumps({"global": intervals, "rule_files": ["alerts.yml"], "scrape_configs": jobs})
        )
        start(file, self.address, out)

    def discover(self, nodes):
        """Replaces the targets, as service discovery does."""
        self.nodes = nodes
        new = self.targets.with_suffix(".new")
        new.write_text(json.dumps([dict(targets=[node.address_of("web") for node in nodes])]))
        new.rename(self.targets)

    def gives(self, expression):
        """Waits until a query gives a number."""

        def attempt():
            found = query(self.address, expression)
            assert any(series["value"][1] != "NaN" for series in found), f"{expression}: {found}"

        patiently(attempt, 60)
