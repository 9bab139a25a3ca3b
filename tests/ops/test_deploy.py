"""Deploys a group with a witness on machines that have common mistakes, and restores a backup."""

import time

from harness import ROOT
from harness.hosts import Host, Site
from harness.network import GROUP_IP, NODES, OTHER_NODES
from harness.processes import run
from harness.waiting import wait_for

STORE = "/var/lib/quorumlog/store"
AS_NODE = "runuser -u quorumlog -- quorumlog"


def init(site, name, nodes):
    options = f"--group-address {GROUP_IP} --witness"
    site.execute(f"quorumlog init {name} {' '.join(nodes)} {options}")


def expect_failure(site, name, reason):
    output = run(site.out / name / "deploy", "--yes", status=None)
    assert output.status != 0 and reason in output.stderr, output
    print(output.stderr, end="")


def firewalls_are_reported(site):
    for packets, reason in [("ip protocol 112", "Allow VRRP"), ("tcp dport 5557", "cannot probe")]:
        for host in site.hosts:
            host.filter(f"iif eth0 {packets} drop")
        expect_failure(site, "prod", reason)
        # The script now starts this keepalived just before it checks the group address.
        site.hosts[1].run("systemctl stop keepalived")
        expect_failure(site, "prod", reason)
        for host in site.hosts:
            host.filter()
    site.execute("prod/deploy")
    # A repeated deploy restarts no node.
    assert [host.starts("quorumlog") for host in site.hosts] == [1, 1, 1]


def only_data_nodes_restart_keepalived(site):
    drop_in = "/etc/systemd/system/keepalived.service.d/quorumlog.conf"
    *data_nodes, witness = site.hosts
    for host in data_nodes:
        assert host.run(f"cat {drop_in}") == (ROOT / "conf/keepalived-restart.conf").read_text()
    witness.run(f"test ! -e {drop_in}")


def services_with_earlier_files_are_reported(site, host):
    for file in ["/etc/quorumlog/broker.conf", "/etc/keepalived/keepalived.conf"]:
        host.run(f"mv {file} {file}.old")
        expect_failure(site, "prod", "earlier configuration")
        host.run(f"mv {file}.old {file}")


def the_address_of_another_group_is_rejected(site):
    for ip in OTHER_NODES:
        Host("other", ip, site)
    init(site, "other", OTHER_NODES)
    expect_failure(site, "other", "another machine uses")


def a_lost_machine_is_replaced(site, host, survivor):
    host.run("systemctl stop keepalived quorumlog")
    for folder in ["/etc/quorumlog", "/etc/keepalived", STORE]:
        host.run(f"mv {folder} {folder}.lost")
    wait_for(survivor.has_group_address)
    site.execute(f"prod/deploy --replace {host.ip}")


def keepalived_may_start_before_the_network(host, holder):
    host.run(f"systemctl stop keepalived && ip address delete {host.ip}/24 dev eth0")
    host.run("systemctl start keepalived")
    time.sleep(2)
    host.run(f"ip address add {host.ip}/24 dev eth0")
    holder.run("systemctl stop keepalived")
    wait_for(host.has_group_address)
    holder.run("systemctl start keepalived")


def a_backup_is_restored(site):
    site.execute("""prod/deploy; . prod/admin.env
                     quorumlog topic create orders; quorumlog send orders hello""")
    for host in site.hosts:
        host.run("systemctl stop quorumlog")
    site.hosts[1].run(
        f"chown quorumlog /var/backups && {AS_NODE} backup {STORE} /var/backups/store"
    )
    for host in site.hosts:
        host.run(f"mv {STORE} {STORE}.old")
    site.hosts[1].run(
        f"{AS_NODE} recover -c /etc/quorumlog/broker.conf --from /var/backups/store "
        "--reason restore --yes"
    )
    site.execute("""prod/deploy; . prod/admin.env
                     quorumlog read orders --group billing | grep hello""")
    for drill in ["leader-kill", "leader-isolate"]:
        site.execute(
            f". prod/admin.env; quorumlog drill {drill} --repeat 1 "
            "--on prod/drill-group.conf --yes-damage-this-group"
        )


def test_deploy(network, image):
    site = Site(network)
    # This node's address is the second of its interface.
    site.hosts[1].run(f"""ip address flush dev eth0 && ip address add 10.0.1.2/24 dev eth0 &&
                        ip address add {NODES[1]}/24 dev eth0""")
    init(site, "prod", NODES)
    firewalls_are_reported(site)
    only_data_nodes_restart_keepalived(site)
    services_with_earlier_files_are_reported(site, site.hosts[0])
    the_address_of_another_group_is_rejected(site)
    a_lost_machine_is_replaced(site, site.hosts[0], site.hosts[1])
    keepalived_may_start_before_the_network(site.hosts[0], site.hosts[1])
    a_backup_is_restored(site)
