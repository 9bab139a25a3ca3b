"""The chart, and the commands for its release `mq`."""

import re

from harness import ROOT
from harness.kubernetes import kubectl
from harness.processes import run
from harness.waiting import matches, wait_for_text

CHART = ROOT / "conf/helm"
SMALL = ROOT / "tests/ops/helm/small.yaml"
VALUES = ROOT / "tests/ops/helm/values.yaml"


def commands(heading, language="sh"):
    """Returns the code blocks in a section of the guide."""
    guide = (ROOT / "docs/guides/kubernetes.md").read_text()
    section = matches(guide, rf"\n#+ {heading}\n(.*?)(\n#+ |$)")[1]
    return re.findall(rf"(?s)```{language}\n(.*?)```", section)


def upgrade(*options):
    """Installs or upgrades the release, and returns its notes."""
    return run("helm", "upgrade", "--install", "mq", CHART, "-f", SMALL, *options)


def in_pod(words, pod="mq-broker-a-0", **options):
    return kubectl(f"exec {pod} -- quorumlog {words}", **options)


def wait_until_healthy(pattern=""):
    wait_for_text(lambda: in_pod("status"), f"^healthy.*{pattern}", 180)
