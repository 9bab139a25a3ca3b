"""Installs, uses, upgrades and removes a release with the values of values.yaml."""

import hmac
import json
import os
import re
import struct
import time

import pytest

from harness import ROOT, admin, wire
from harness.kubernetes import CORE, WORKERS, api, kubectl, pods, secret
from harness.network import Machine
from harness.processes import quorumlog, run
from harness.waiting import matches, patiently, repeating, wait_for, wait_for_text
from ops.helm.chart import VALUES, in_pod, upgrade, wait_until_healthy

WORKER = WORKERS[0]
BALANCER = "192.0.2.1"
BROKERS = [f"{BALANCER}:10911", f"{WORKER}:30011"]
GRPC_ENDPOINTS = [(BALANCER, 8081), (WORKER, 30081)]
WITNESS = "mq-broker-b-witness-0"
CHANGED = "config.fileReservedTime=168"
CURL = ["curl", "-sS", "-m", 5, "--noproxy", "*"]


def deploy(*settings):
    files = f"monitoring.rules={ROOT}/conf/alerts.yml,monitoring.dashboard={ROOT}/conf/grafana.json"
    notes = upgrade("-f", VALUES, "--set-file", files, *(f"--set={each}" for each in settings))
    # This is the task of a cloud's controller.
    status = dict(loadBalancer=dict(ingress=[dict(ip=BALANCER)]))
    api(f"{CORE}/services/mq-broker-a-external/status", "PATCH", status=status)
    for group in "ab":
        kubectl(f"rollout status statefulset/mq-broker-{group}")
    return notes


def define_monitoring_kinds():
    """Defines the kinds of the Prometheus Operator."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [dict(name="v1", served=True, storage=True, schema=schema)]
    for kind in ["PodMonitor", "Probe", "PrometheusRule"]:
        names = dict(kind=kind, plural=f"{kind.lower()}s")
        spec = dict(
            group="monitoring.coreos.com", scope="Namespaced", names=names, versions=versions
        )
        path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
        api(path, "POST", metadata=dict(name=f"{names['plural']}.{spec['group']}"), spec=spec)


def uids():
    return {pod.uid for pod in pods().values()}


def try_to_evict(name):
    eviction = dict(apiVersion="policy/v1", kind="Eviction", metadata=dict(name=name))
    api(f"{CORE}/pods/{name}/eviction?dryRun=All", "POST", **eviction)


class Release:
    """Each step needs the steps before it."""

    def __init__(self, cluster, ledger):
        self.cluster = cluster
        self.ledger = ledger
        self.out = out = cluster.out
        self.secrets = out / "secrets"
        # This client has no route to the pods or to the cluster IPs.
        self.outsider = Machine("198.51.100.2")
        run("ip", "route", "add", BALANCER, "via", WORKER)
        for ip in [BALANCER, WORKER]:
            self.outsider.shell(f"ip route add {ip} via {self.outsider.gateway}")

    def admin(self, words):
        return patiently(lambda: in_pod(words))

    def wait_until_healthy(self, count=2):
        wait_until_healthy(f"{count} of {count} broker groups")

    def create_user(self, name, policy):
        password = matches(in_pod(f"user create {name}"), r"secretKey *= *(\S+)")[1]
        in_pod(f"acl allow {name} {policy}")
        return admin.User(name, password)

    def send_to_each(self, addresses=BROKERS):
        for address in addresses:
            body = f"order-{len(self.ledger.sends)}"
            with self.outsider.entered():
                patiently(
                    lambda: admin.send(address, "orders", body.encode(), user=self.shop, timeout=5)
                )
            self.ledger.send(body)

    def check_grpc_route(self, host, port):
        date = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        signature = hmac.digest(self.shop.password.encode(), date.encode(), "sha1").hex().upper()
        headers = [
            "content-type: application/grpc",
            "x-mq-client-id: outsider",
            "x-mq-language: JAVA",
            "x-mq-client-version: 5.2.2",
            f"x-mq-date-time: {date}",
            "authorization: MQv2-HMAC-SHA1 Credential=shop, SignedHeaders=x-mq-date-time, "
            f"Signature={signature}",
        ]
        request = wire.encode({1: {2: "orders"}})
        (self.out / "request").write_bytes(struct.pack(">xI", len(request)) + request)
        url = f"https://{host}:{port}/apache.rocketmq.v2.MessagingService/QueryRoute"
        options = "--http2 --cacert secrets/ca.pem --data-binary @request -o response".split()
        run(*CURL, *options, *(f"-H{header}" for header in headers), url, cwd=self.out)
        for endpoint in GRPC_ENDPOINTS:
            assert wire.encode(dict(enumerate(endpoint, 1))) in (self.out / "response").read_bytes()

    def the_groups_form_on_three_workers_each(self):
        # These are the commands of docs/guides/kubernetes.md#tls-and-acl.
        hosts = ["127.0.0.1", "*.shop.svc", "*.mq-nodes.shop.svc", BALANCER, WORKER]
        quorumlog("secure init", self.secrets, *hosts)
        text = run(
            "sed", "s|/.*/ca.pem|/run/secrets/quorumlog/ca.pem|", self.secrets / "client.conf"
        )
        (self.secrets / "node/client.conf").write_text(text)
        kubectl(
            "create secret generic quorumlog",
            *(f"--from-file={self.secrets / name}" for name in ["node", "ca.pem"]),
        )
        os.environ.update(CLIENT_TLS="true", CLIENT_CA=f"{self.secrets}/ca.pem")
        define_monitoring_kinds()
        self.cluster.add_shared_claim("backups")
        deploy()
        self.wait_until_healthy()
        wait_for_text(lambda: self.admin("status --json"), '"role_name": ?"witness"')
        places = {(pod.labels["quorumlog/group"], pod.spec["nodeName"]) for pod in pods().values()}
        assert len(places) == 6
        for name in pods():
            log = kubectl("logs", name)
            assert not re.search("is unknown|has no effect|without authentication", log)
        for topic in ["orders", "salaries"]:
            self.admin(f"topic create {topic}")
        self.shop = self.create_user("shop", "Pub,Sub,Get Topic:orders")

    def the_services_lead_to_the_data_nodes(self):
        self.admin("send orders inside -n mq.shop.svc:9876")
        self.admin("send orders inside --broker mq-broker-b.shop.svc:10911")
        assert "witness" not in kubectl(
            "get endpointslices -o json -l",
            "kubernetes.io/service-name!=mq-nodes,app.kubernetes.io/component!=node-address",
        )

    def an_outsider_reaches_every_address_of_its_routes(self, pod_ip):
        def routed(server):
            route = admin.call(server, admin.GET_ROUTE, user=self.shop, topic="orders").decode()
            return set(re.findall(r'"([\w.-]+:\d+)"', route))

        assert "unreachable" in admin.error_of(admin.connect, f"{pod_ip}:10911")
        for server in [f"{BALANCER}:9876", f"{WORKER}:30076"]:
            wait_for(lambda: routed(server), set(BROKERS))
        self.send_to_each([*BROKERS, f"{BALANCER}:10909", f"{WORKER}:30009"])
        for address in BROKERS:
            words = f"read orders --broker {address} --client-config"
            wait_for_text(lambda: quorumlog(words, self.secrets / "client.conf"), "order-")
        for endpoint in GRPC_ENDPOINTS:
            patiently(lambda: self.check_grpc_route(*endpoint))

    def an_outsider_needs_tls_a_login_and_a_policy(self):
        for address in BROKERS:
            wait_for_text(
                lambda: quorumlog("send orders plain --broker", address, status=None),
                "connection closed",
            )
            assert "code 16" in admin.error_of(admin.send, address, "orders")
            assert "code 16" in admin.error_of(admin.send, address, "salaries", user=self.shop)

    def the_pod_monitor_scrapes_each_selected_pod(self):
        def value(reference):
            return secret(reference["name"])[reference["key"]]

        user = self.create_user("prometheus", "Get Cluster:*")._asdict()
        kubectl(
            "create secret generic prometheus",
            *(f"--from-literal={key}={user[key]}" for key in user),
        )
        monitor = kubectl("get podmonitor mq -o json").json()["spec"]
        [endpoint] = monitor["podMetricsEndpoints"]
        wanted = monitor["selector"]["matchLabels"].items()
        selected = pods(",".join(f"{label}={text}" for label, text in wanted)).values()
        assert [pod.labels[monitor["jobLabel"]] for pod in selected] == ["quorumlog"] * 5
        (self.out / "scrape.pem").write_text(value(endpoint["tlsConfig"]["ca"]["secret"]))
        login = ":".join(value(endpoint["basicAuth"][key]) for key in user)
        url = f"{endpoint['scheme']}://{endpoint['tlsConfig']['serverName']}{endpoint['path']}"
        curl = [*CURL, "--cacert", self.out / "scrape.pem", "-u", login, url, "--connect-to"]
        for pod in selected:
            ports = {port["name"]: port["containerPort"] for port in pod.container["ports"]}
            target = f"::{pod.ip}:{ports[endpoint['port']]}"
            wait_for_text(lambda: run(*curl, target), "\nquorumlog_has_leader[^\n]* 1")
        rules = kubectl("get prometheusrule mq -o json").json()["spec"]
        (self.out / "rules.yml").write_text(json.dumps(rules))
        matches(run("promtool", "check", "rules", self.out / "rules.yml"), r"\d\d rules")
        dashboard = api(f"{CORE}/configmaps/mq-dashboard")["data"]["quorumlog.json"]
        assert dashboard == (ROOT / "conf/grafana.json").read_text()

    def the_witness_replaces_a_lost_leader_and_cannot_be_evicted_then(self):
        patiently(lambda: try_to_evict(WITNESS))
        status = self.admin("status --json --broker-name broker-b")
        leader = pods()["mq-broker-b-" + matches(status, r'"leader": ?"n(\d)"')[1]]
        kubectl("cordon", leader.spec["nodeName"])
        kubectl("delete pod", leader.name)
        self.send_to_each()
        wait_for_text(lambda: admin.error_of(try_to_evict, WITNESS), "disruption budget")
        kubectl("uncordon", leader.spec["nodeName"])
        self.wait_until_healthy()

    def the_backup_job_logs_in(self):
        kubectl("create job now --from=cronjob/mq-broker-b-backup")
        kubectl("wait --for=condition=Complete --timeout=90s job/now")
        matches(
            kubectl("logs -l job-name=now"), "/backup/mq-broker-b/backup-.* is a verified backup"
        )
        kubectl("delete job now")

    def an_upgrade_cannot_replace_a_voter(self):
        for change in ["groups[0].voters=1", "groups[1].witness=false"]:
            with pytest.raises(AssertionError, match="cannot lose or replace a voter"):
                deploy(change)

    def an_upgrade_stops_one_voter_of_a_group_at_a_time(self):
        def check_ready_voters():
            for name in ["broker-a", "broker-b"]:
                voters = pods(f"app.kubernetes.io/name=quorumlog,quorumlog/group={name}")
                assert sum(pod.is_ready for pod in voters.values()) >= 2

        wait_for(lambda: sum(pod.is_ready for pod in pods().values()), 6)
        before = uids()
        with repeating(self.send_to_each, 0.2), repeating(check_ready_voters, 0.5):
            assert f"delete pod {WITNESS}" in deploy(CHANGED)
            kubectl("delete pod", WITNESS)
            self.wait_until_healthy()
        assert not before & uids()

    def a_third_group_joins_without_a_restart_of_the_others(self):
        before = uids()
        deploy(CHANGED, "groups[2].name=Broker_C,groups[2].voters=1")
        self.wait_until_healthy(3)
        self.admin("topic create third --broker-name Broker_C")
        self.admin("send third hello --broker mq-broker-c.shop.svc:10911")
        assert before < uids()

    def the_messages_survive_a_removal_and_a_new_installation(self):
        run("helm", "uninstall", "mq")
        wait_for(lambda: len(api(f"{CORE}/pods")["items"]), 0)
        assert not kubectl("get service -o name -l app.kubernetes.io/instance=mq")
        deploy()
        self.wait_until_healthy()
        for body in re.findall(r"order-\d+", self.admin("read orders")):
            self.ledger.deliver(body)
        self.ledger.check("orders")


def test_a_secure_release_with_a_witness_and_outside_clients(cluster, ledger):
    release = Release(cluster, ledger)
    release.the_groups_form_on_three_workers_each()
    release.the_services_lead_to_the_data_nodes()
    pod_ip = pods()[WITNESS].ip
    with release.outsider.entered():
        release.an_outsider_reaches_every_address_of_its_routes(pod_ip)
        release.an_outsider_needs_tls_a_login_and_a_policy()
    release.the_pod_monitor_scrapes_each_selected_pod()
    release.the_witness_replaces_a_lost_leader_and_cannot_be_evicted_then()
    release.the_backup_job_logs_in()
    release.an_upgrade_cannot_replace_a_voter()
    release.an_upgrade_stops_one_voter_of_a_group_at_a_time()
    release.a_third_group_joins_without_a_restart_of_the_others()
    release.the_messages_survive_a_removal_and_a_new_installation()
