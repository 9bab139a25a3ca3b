"""Breaks the group address of a deployed group, and checks `status`, `doctor` and the alerts.

keepalived and Prometheus run with the files that `init` writes, and with their real durations.
"""

import re
import time

import pytest

from harness import pages
from harness.hosts import Site
from harness.network import GROUP_ADDRESS, GROUP_IP, NODES
from harness.processes import shell
from harness.waiting import wait_until
from ops import prometheus

PROMETHEUS = "127.0.0.1:9090"
FILE = "/etc/quorumlog/broker.conf"
ALERT_SECONDS_MAX = 120
# An alert for a fault that began this long ago would have fired.
QUIET_SECONDS = 90
RUNBOOK = pages.runbook("Restore the group address")
STATUS, RESTART_KEEPALIVED = re.findall(r"Run `(.*?)`", RUNBOOK)


@pytest.fixture
def site(network, image):
    site = Site(network)
    site.execute(f"quorumlog init prod {' '.join(NODES)} --group-address {GROUP_IP}; prod/deploy")
    site.log_in()
    return site


def query(expression):
    return prometheus.query(PROMETHEUS, expression)


def firing(name):
    return query(f'ALERTS{{alertname="Quorumlog{name}",alertstate="firing"}}')


def fires(name, since):
    wait_until(lambda: not firing(name) and f"{name} does not fire")
    seconds = time.monotonic() - since
    print(f"{name} fired after {seconds:.0f} s")
    assert seconds <= ALERT_SECONDS_MAX


def resolves(name):
    wait_until(lambda: firing(name) and f"{name} still fires")


def status_has(first_line, *parts):
    def differs():
        text = shell(f"{STATUS} || true")
        if first_line not in text.partition("\n")[0] or any(part not in text for part in parts):
            return f"the status lacks {first_line} or {parts}:\n{text}"
        return print(text)

    wait_until(differs)


def doctor_rates(host, check, level):
    findings = host.run(f"quorumlog doctor --json -c {FILE}", status=None).json()
    levels = [finding["level"] for finding in findings if finding["check"] == check]
    assert levels == [level], findings


def a_dead_address_is_reported(site, since):
    status_has(
        "degraded", f"{GROUP_ADDRESS} does not respond to n0, n1 and n2", "machine: no response"
    )
    doctor_rates(site.hosts[0], "group address", "fail")
    fires("GroupAddressDown", since)
    site.on_all(RESTART_KEEPALIVED)
    resolves("GroupAddressDown")
    status_has("healthy", f"{GROUP_ADDRESS} is served by {site.holder().name}")
    doctor_rates(site.hosts[0], "group address", "ok")


def two_holders_and_a_stopped_standby_are_reported(site):
    stopped = site.others(site.holder())[0]
    since = time.monotonic()
    stopped.run("systemctl stop keepalived")
    status_has("degraded", f"keepalived does not probe {stopped.name}")
    since_blocked = time.monotonic()
    for host in site.hosts:
        host.filter("ip protocol 112 drop")
    status_has("degraded", "at the same time")
    fires("KeepalivedDown", since)
    fires("GroupAddressHeldTwice", since_blocked)
    for host in site.hosts:
        host.filter()
    stopped.run(RESTART_KEEPALIVED)
    status_has("healthy")
    resolves("KeepalivedDown")
    resolves("GroupAddressHeldTwice")


def a_rolling_change_completes(site):
    """Turns off the check of the address. The restart of the holder is an ordinary move."""
    for host in site.hosts:
        host.run(f"sed -i /^brokerGroupAddressCheck/d {FILE}")
        site.restart_by_runbook(host)
        if host is site.hosts[0]:
            status_has("differ in brokerGroupAddressCheck", "healthy", "On n0, ")
            doctor_rates(host, "settings", "fail")
            pending = 'ALERTS{alertname="QuorumlogSettingsDiffer"}'
            wait_until(lambda: not query(pending) and "the alert for the difference is not pending")
    status_has("healthy", "the settings of all nodes agree")


def nodes_need_not_reach_a_balancer(site):
    for host in site.hosts:
        host.filter(output=[f"ip daddr {GROUP_IP} drop"])
    time.sleep(QUIET_SECONDS)
    status_has("healthy", "the nodes do not check", "from this machine: served by")
    doctor_rates(site.hosts[0], "group address", "warn")


def no_alert_has_fired(since):
    seconds = int(time.monotonic() - since)
    for labels in ['severity="critical"', 'alertname=~".*(GroupAddress|Keepalived).*"']:
        assert not query(f'ALERTS{{alertstate="firing",{labels}}}[{seconds}s]')
    # This alert shows that the rules do not find the generated job.
    assert not query('ALERTS{alertname="QuorumlogGroupAddressNotProbed"}')


def test_faults_of_the_address(site, out):
    # Neither the nodes nor Prometheus have ever seen this address work.
    site.on_all("systemctl stop keepalived")
    site.on_all("systemctl restart quorumlog")
    prometheus.start(out / "prod/prometheus/prometheus.yml", PROMETHEUS, out)
    a_dead_address_is_reported(site, time.monotonic())
    two_holders_and_a_stopped_standby_are_reported(site)

    since = time.monotonic()
    a_rolling_change_completes(site)
    nodes_need_not_reach_a_balancer(site)
    no_alert_has_fired(since)

    since = time.monotonic()
    site.on_all("systemctl stop keepalived")
    status_has("does not work from this machine")
    fires("GroupAddressDown", since)
