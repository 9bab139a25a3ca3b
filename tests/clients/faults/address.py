"""Breaks the group address of a deployed group, and checks `status`, `doctor` and the alerts.

keepalived and Prometheus run with the files that `init` writes, and with their real durations.
"""

import argparse
import json
import re
import subprocess
import sys
import time
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

import admin
import hosts
import network
from failover import NODES
from network import shell, wait_until
from production import BROKER, GROUP_ADDRESS, Group, log_in
from traffic import BUILD

OUT = BUILD / "last-run/address"
FILE = "/etc/quorumlog/broker.conf"
ALERT_SECONDS_MAX = 120
# An alert for a fault that began this long ago would have fired.
QUIET_SECONDS = 90
RUNBOOK = hosts.runbook("Restore the group address")
STATUS, RESTART_KEEPALIVED = re.findall(r"Run `(.*?)`", RUNBOOK)


def query(expression):
    url = f"http://127.0.0.1:9090/api/v1/query?{urlencode({'query': expression})}"
    opener = build_opener(ProxyHandler({}))
    return admin.patiently(lambda: json.load(opener.open(url)))["data"]["result"]


def firing(name):
    return query(f'ALERTS{{alertname="Quorumlog{name}",alertstate="firing"}}')


def fires(name, since):
    wait_until(lambda: not firing(name) and f"{name} does not fire")
    seconds = time.monotonic() - since
    print(f"{name} fired after {seconds:.0f} s")
    if seconds > ALERT_SECONDS_MAX:
        sys.exit("error: the alert was late")


def resolves(name):
    wait_until(lambda: firing(name) and f"{name} still fires")


def status_has(first_line, *parts, at=NODES[0]):
    def differs():
        text = shell(f"{STATUS.replace(NODES[0], at)} || true")
        if first_line not in text.partition("\n")[0] or any(part not in text for part in parts):
            return f"the status lacks {first_line} or {parts}:\n{text}"
        return print(text)

    wait_until(differs)


def doctor_rates(host, check, level):
    findings = json.loads(host.run(f"quorumlog doctor --json -c {FILE} || true"))
    if [finding["level"] for finding in findings if finding["check"] == check] != [level]:
        sys.exit(f"error: doctor does not rate '{check}' as {level}: {findings}")


def on_all(group, command):
    for host in group.machines:
        host.run(command)


def drop(host, hook, packets):
    host.run(f"""nft 'table ip fault {{ chain drops {{
        type filter hook {hook} priority 0; {packets} drop; }}; }}'""")


def a_dead_address_is_reported(group, since):
    status_has("degraded", f"{BROKER} does not respond to n0, n1 and n2", "machine: no response")
    doctor_rates(group.machines[0], "group address", "fail")
    fires("GroupAddressDown", since)
    on_all(group, RESTART_KEEPALIVED)
    resolves("GroupAddressDown")
    status_has("healthy", f"{BROKER} is served by {group.name(group.holder())}")
    doctor_rates(group.machines[0], "group address", "ok")


def two_holders_and_a_stopped_standby_are_reported(group):
    stopped = group.others(group.holder())[0]
    since = time.monotonic()
    stopped.run("systemctl stop keepalived")
    status_has("degraded", f"keepalived does not probe {group.name(stopped)}")
    since_blocked = time.monotonic()
    for host in group.machines:
        drop(host, "input", "ip protocol 112")
    status_has("degraded", "at the same time")
    fires("KeepalivedDown", since)
    fires("GroupAddressHeldTwice", since_blocked)
    for host in group.machines:
        host.accept_packets()
    stopped.run(RESTART_KEEPALIVED)
    status_has("healthy")
    resolves("KeepalivedDown")
    resolves("GroupAddressHeldTwice")


def a_rolling_change_completes(group):
    """Turns off the check of the address. The restart of the holder is an ordinary move."""
    for host in group.machines:
        host.run(f"sed -i /^brokerGroupAddressCheck/d {FILE}")
        group.restart_by_runbook(host, OUT)
        if host is group.machines[0]:
            status_has("differ in brokerGroupAddressCheck", "healthy", "On n0, ")
            doctor_rates(host, "settings", "fail")
            pending = 'ALERTS{alertname="QuorumlogSettingsDiffer"}'
            wait_until(lambda: not query(pending) and "the alert for the difference is not pending")
    status_has("healthy", "the settings of all nodes agree")


def a_rolling_change_completes_beside(older, group):
    """Returns n2 to version 1.0.0, which reports no settings, and changes a key on all nodes."""
    old = group.machines[2]
    shell(f"install '{older}' '{OUT}/store/older'")
    old.run(f"sed -i /^brokerGroupAddressCheck/d {FILE}")
    old.run(f"mount --bind {OUT}/store/older /usr/local/bin/quorumlog")
    group.restart_by_runbook(old, OUT)
    for host in group.machines:
        host.run(f"sed -i -e '$a fileReservedTime=100' -e /^fileReservedTime/d {FILE}")
        group.restart_by_runbook(host, OUT)
        if host is group.machines[0]:
            shell("quorumlog leader transfer n2")
            status_has("differ in fileReservedTime", "healthy: n2 leads", "of n2 are unknown")
            status_has("differ in fileReservedTime", "is served by", at=old.address)
    status_has("healthy", "the settings of n2 are unknown")


def nodes_need_not_reach_a_balancer(group):
    for host in group.machines:
        drop(host, "output", f"ip daddr {GROUP_ADDRESS}")
    time.sleep(QUIET_SECONDS)
    status_has("healthy", "the nodes do not check", "from this machine: served by")
    doctor_rates(group.machines[0], "group address", "warn")


def no_alert_has_fired(since):
    seconds = int(time.monotonic() - since)
    for labels in ['severity="critical"', 'alertname=~".*(GroupAddress|Keepalived).*"']:
        if found := query(f'ALERTS{{alertstate="firing",{labels}}}[{seconds}s]'):
            sys.exit(f"error: alerts have fired without a fault: {found}")
    if query('ALERTS{alertname="QuorumlogGroupAddressNotProbed"}'):
        sys.exit("error: the rules do not find the generated job")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--older", type=Path, help="only change a key beside this binary of 1.0.0")
    args = parser.parse_args()
    network.enter(OUT)
    hosts.install(args.binary, OUT)
    group = Group([hosts.Host(address, OUT) for address in NODES])
    hosts.execute(f"quorumlog init prod {' '.join(NODES)} --group-address {GROUP_ADDRESS}", OUT)
    hosts.execute("prod/deploy", OUT)
    log_in(OUT / "prod/client.conf")

    if args.older:
        a_rolling_change_completes_beside(args.older.resolve(), group)
        return

    # Neither the nodes nor Prometheus have ever seen this address work.
    on_all(group, "systemctl stop keepalived")
    on_all(group, "systemctl restart quorumlog")
    options = ["--config.file=prod/prometheus/prometheus.yml", "--storage.tsdb.path=store/tsdb"]
    with open(OUT / "prometheus.log", "wb") as log:
        subprocess.Popen(["prometheus", *options], cwd=OUT, stderr=log)
    a_dead_address_is_reported(group, time.monotonic())
    two_holders_and_a_stopped_standby_are_reported(group)

    since = time.monotonic()
    a_rolling_change_completes(group)
    nodes_need_not_reach_a_balancer(group)
    no_alert_has_fired(since)

    since = time.monotonic()
    on_all(group, "systemctl stop keepalived")
    status_has("does not work from this machine")
    fires("GroupAddressDown", since)


if __name__ == "__main__":
    main()
