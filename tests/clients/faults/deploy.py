"""Deploys a group with a witness on machines that have common mistakes, and restores a backup."""

import subprocess
import sys
import time

import hosts
import network
from failover import NODES
from network import wait_until
from traffic import BUILD

OUT = BUILD / "last-run/deploy"
GROUP_ADDRESS = "10.0.0.10"
OTHER_NODES = ["10.0.0.4", "10.0.0.5", "10.0.0.6"]
STORE = "/var/lib/quorumlog/store"
AS_NODE = "runuser -u quorumlog -- quorumlog"


def init(name, nodes):
    options = f"--group-address {GROUP_ADDRESS} --witness"
    hosts.execute(f"quorumlog init {name} {' '.join(nodes)} {options}", OUT)


def expect_failure(name, reason):
    result = subprocess.run([OUT / name / "deploy"], capture_output=True, text=True, check=False)
    if result.returncode == 0 or reason not in result.stderr:
        sys.exit(f"error: deploy has not failed with '{reason}': {result}")
    print(result.stderr, end="")


def firewalls_are_reported(machines):
    for packets, reason in [("ip protocol 112", "Allow VRRP"), ("tcp dport 5557", "cannot probe")]:
        for host in machines:
            host.run(f"""nft 'table ip fault {{ chain in {{
                type filter hook input priority 0; iif eth0 {packets} drop; }}; }}'""")
        expect_failure("prod", reason)
        # The script now starts this keepalived just before it checks the group address.
        machines[1].run("systemctl stop keepalived")
        expect_failure("prod", reason)
        for host in machines:
            host.accept_packets()
    hosts.execute("prod/deploy", OUT)
    if any(host.starts("quorumlog") != 1 for host in machines):
        sys.exit("error: a repeated deploy has restarted a node")


def only_data_nodes_restart_keepalived(machines):
    drop_in = "/etc/systemd/system/keepalived.service.d/quorumlog.conf"
    *data_nodes, witness = machines
    for host in data_nodes:
        host.run(f"cmp {drop_in} '{hosts.ROOT}/conf/keepalived-restart.conf'")
    witness.run(f"test ! -e {drop_in}")


def services_with_earlier_files_are_reported(host):
    for file in ["/etc/quorumlog/broker.conf", "/etc/keepalived/keepalived.conf"]:
        host.run(f"mv {file} {file}.old")
        expect_failure("prod", "earlier configuration")
        host.run(f"mv {file}.old {file}")


def the_address_of_another_group_is_rejected():
    hosts.Host(OTHER_NODES[0], OUT)
    init("other", OTHER_NODES)
    expect_failure("other", "another machine uses")


def a_lost_machine_is_replaced(host, survivor):
    host.run("systemctl stop keepalived quorumlog")
    for folder in ["/etc/quorumlog", "/etc/keepalived", STORE]:
        host.run(f"mv {folder} {folder}.lost")
    wait_for_holder(survivor)
    hosts.execute("prod/deploy", OUT)


def keepalived_may_start_before_the_network(host, holder):
    host.run(f"systemctl stop keepalived && ip address delete {host.address}/24 dev eth0")
    host.run("systemctl start keepalived")
    time.sleep(2)
    host.run(f"ip address add {host.address}/24 dev eth0")
    holder.run("systemctl stop keepalived")
    wait_for_holder(host)
    holder.run("systemctl start keepalived")


def wait_for_holder(host):
    wait_until(lambda: not host.has_address(GROUP_ADDRESS) and f"{host.address} is not the holder")


def a_backup_is_restored(machines):
    hosts.execute("""prod/deploy; . prod/admin.env
                     quorumlog topic create orders; quorumlog send orders hello""", OUT)
    for host in machines:
        host.run("systemctl stop quorumlog")
    machines[1].run(f"chown quorumlog /var/backups && {AS_NODE} backup {STORE} /var/backups/store")
    for host in machines:
        host.run(f"mv {STORE} {STORE}.old")
    machines[1].run(f"{AS_NODE} recover -c /etc/quorumlog/broker.conf --from /var/backups/store "
                    "--reason restore --yes")
    hosts.execute("""prod/deploy; . prod/admin.env
                     quorumlog read orders --group billing | grep hello""", OUT)
    hosts.execute(". prod/admin.env; quorumlog drill leader-kill --repeat 1 "
                  "--on prod/drill-group.conf --yes-damage-this-group", OUT)


def main():
    network.enter(OUT)
    hosts.install(sys.argv[1], OUT)
    machines = [hosts.Host(address, OUT) for address in NODES]
    # This node's address is the second of its interface.
    machines[1].run(f"""ip address flush dev eth0 && ip address add 10.0.1.2/24 dev eth0 &&
                        ip address add {NODES[1]}/24 dev eth0""")
    init("prod", NODES)
    firewalls_are_reported(machines)
    only_data_nodes_restart_keepalived(machines)
    services_with_earlier_files_are_reported(machines[0])
    the_address_of_another_group_is_rejected()
    a_lost_machine_is_replaced(machines[0], machines[1])
    keepalived_may_start_before_the_network(machines[0], machines[1])
    a_backup_is_restored(machines)


if __name__ == "__main__":
    main()
