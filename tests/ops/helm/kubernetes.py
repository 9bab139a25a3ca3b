"""Kubernetes on a private network.

etcd, the API server, the controllers, the scheduler and kube-proxy are real. A kubelet would change
settings of the host, so this file replaces it: it runs each pod as a container of the harness,
probes it, and reports its status. It also publishes the DNS names of Services and endpoints.
"""

import base64
import itertools
import json
import os
import re
import socket
import time
import uuid

from harness import ROOT, web
from harness.containers import Container
from harness.network import CLIENTS as WORKER
from harness.processes import Server, run, shell
from harness.waiting import patiently

CHART = ROOT / "conf/helm"
VALUES = ROOT / "tests/ops/helm/values.yaml"
CORE = "/api/v1/namespaces/shop"
PROBES = ["startupProbe", "readinessProbe", "livenessProbe"]
CONTROLLERS = "statefulset,endpointslice,disruption,serviceaccount,garbagecollector"


def environment(container, metadata, ip=None):
    """Expands the variables of a container."""
    fields = {"metadata.name": metadata.get("name"), "status.podIP": ip}
    fields |= {f"metadata.labels['{label}']": value for label, value in metadata["labels"].items()}
    variables = {}
    for entry in container["env"]:
        if "valueFrom" in entry:
            value = fields.get(entry["valueFrom"]["fieldRef"]["fieldPath"])
        else:
            value = re.sub(
                r"\$\((\w+)\)", lambda match: variables.get(match[1]) or match[0], entry["value"]
            )
        variables[entry["name"]] = value
    return variables


def port_of(container, name):
    return next(port["containerPort"] for port in container["ports"] if port["name"] == name)


def probe(container, ip, name):
    """Returns the HTTP status of a probe, which is 200 for an open TCP port. Raises OSError."""
    if request := container[name].get("httpGet"):
        url = f"http://{ip}:{port_of(container, request['port'])}{request['path']}"
        return web.fetch(url, timeout=5)[0]
    socket.create_connection(
        (ip, port_of(container, container[name]["tcpSocket"]["port"])), 5
    ).close()
    return 200


def api(path, method="GET", **body):
    content = "application/merge-patch+json" if method == "PATCH" else "application/json"
    request = dict(
        method=method,
        data=json.dumps(body).encode() if body else None,
        headers={"content-type": content},
    )
    status, text = web.fetch(f"http://127.0.0.1:8001{path}", **request)
    if status >= 300:
        raise OSError(f"{method} {path}: {text}")
    return json.loads(text)


def kubectl(words, *more):
    return run("kubectl", *words.split(), *more)


def secret(name):
    return {
        key: base64.b64decode(value).decode()
        for key, value in api(f"{CORE}/secrets/{name}")["data"].items()
    }


def create_resources(out):
    """Creates the namespace, three workers, volumes, and the kinds of the Prometheus Operator."""
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    api("/api/v1/namespaces", "POST", metadata=dict(name="shop", labels=labels))
    for name in ["worker-0", "worker-1", "worker-2"]:
        status = dict(
            capacity=dict(cpu="8", memory="32Gi", pods="10"),
            addresses=[dict(type="InternalIP", address=WORKER)],
        )
        metadata = dict(name=name, labels={"kubernetes.io/hostname": name})
        api("/api/v1/nodes", "POST", metadata=metadata, status=status)
    for name in (f"volume-{number}" for number in range(10)):
        spec = dict(
            capacity=dict(storage="100Gi"),
            accessModes=["ReadWriteOnce"],
            hostPath=dict(path=f"{out}/store/{name}"),
        )
        api("/api/v1/persistentvolumes", "POST", metadata=dict(name=name), spec=spec)
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [dict(name="v1", served=True, storage=True, schema=schema)]
    for kind in ["PodMonitor", "Probe", "PrometheusRule"]:
        names = dict(kind=kind, plural=f"{kind.lower()}s")
        spec = dict(
            group="monitoring.coreos.com", scope="Namespaced", names=names, versions=versions
        )
        path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
        api(path, "POST", metadata=dict(name=f"{names['plural']}.{spec['group']}"), spec=spec)


def write_credentials(out):
    token = str(uuid.uuid4())
    (out / "tokens").write_text(f"{token},test,test")
    run("openssl", "genrsa", "-out", out / "accounts.key")
    server = {"server": "https://127.0.0.1:6443", "insecure-skip-tls-verify": True}
    config = {
        "clusters": [dict(name="test", cluster=server)],
        "users": [dict(name="test", user=dict(token=token))],
        "contexts": [
            dict(name="test", context=dict(cluster="test", user="test", namespace="shop"))
        ],
        "current-context": "test",
    }
    (out / "kubeconfig").touch(0o600)
    (out / "kubeconfig").write_text(json.dumps(config))
    os.environ.update(KUBECONFIG=f"{out}/kubeconfig", KUBECACHEDIR=f"{out}/store/cache")


def start_control_plane(out):
    def daemon(words):
        Server(words.split(), out / f"{words.split()[0]}.log", cwd=out).start()

    write_credentials(out)
    daemon("etcd --data-dir=store/etcd")
    daemon(f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=.
        --advertise-address={WORKER} --token-auth-file=tokens
        --service-cluster-ip-range=10.96.0.0/24 --service-account-issuer=https://test
        --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key
        --disable-admission-plugins=TaintNodesByCondition""")
    daemon("kubectl proxy")
    patiently(lambda: api("/api/v1/namespaces/default/services/kubernetes"), 300)
    create_resources(out)
    common = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
    daemon(f"kube-controller-manager {common} --controllers={CONTROLLERS},persistentvolume-binder")
    daemon(f"kube-scheduler {common}")
    shell("echo 1 >/proc/sys/net/ipv4/ip_forward; ip route add default dev switch")
    # The size of the conntrack table belongs to the host, and 0 leaves it unchanged.
    daemon("""kube-proxy --kubeconfig=kubeconfig --hostname-override=worker-0 --proxy-mode=nftables
        --masquerade-all --conntrack-max-per-core=0 --oom-score-adj=0""")


class Pod(Container):
    def __init__(self, network, ip, metadata, spec):
        self.labels = metadata["labels"]
        self.group = self.labels["quorumlog/group"]
        self.spec = spec
        [self.container] = spec["containers"]
        self.is_ready = False
        mounts = {"/run/quorumlog": os.environ["QUORUMLOG"]}
        for mount in self.container["volumeMounts"]:
            mounts[mount["mountPath"]] = self.volume(network.out / "store", mount["name"])
        user = "--reuid={runAsUser} --regid={runAsGroup} --groups={fsGroup}".format_map(
            spec["securityContext"]
        )
        command = ["setpriv", *user.split(), "/run/quorumlog", *self.container["args"]]
        variables = environment(self.container, metadata, ip)
        super().__init__(network, metadata["name"], ip, command, variables, mounts)

    def grant(self, path, mode):
        os.chown(path, 0, self.spec["securityContext"]["fsGroup"])
        path.chmod(mode)
        return path

    def volume(self, store, name):
        """Prepares a volume for the pod's fsGroup, and returns its directory."""
        volume = next(volume for volume in self.spec["volumes"] if volume["name"] == name)
        if claim := volume.get("persistentVolumeClaim"):
            bound = api(f"{CORE}/persistentvolumeclaims/{claim['claimName']}")
            folder = store / bound["spec"]["volumeName"]
            folder.mkdir(exist_ok=True)
            return self.grant(folder, 0o2770)
        folder = store / str(uuid.uuid4())
        folder.mkdir()
        for key, text in secret(volume["secret"]["secretName"]).items():
            (folder / key).write_text(text)
            self.grant(folder / key, volume["secret"]["defaultMode"])
        return self.grant(folder, 0o750)

    def report_status(self):
        try:
            self.is_ready = all(probe(self.container, self.ip, name) == 200 for name in PROBES)
        except OSError:
            self.is_ready = False
        now = time.strftime("%FT%TZ", time.gmtime())
        ready = dict(type="Ready", status=str(self.is_ready), lastTransitionTime=now)
        status = dict(phase="Running", podIP=self.ip, podIPs=[dict(ip=self.ip)], conditions=[ready])
        api(f"{CORE}/pods/{self.name}/status", "PATCH", status=status)


class Kubelet:
    """The running `pods`. For each stopped pod, `kept` has the number of its ready peers."""

    def __init__(self, network):
        self.network = network
        self.pods = {}
        self.kept = []
        self.ips = (f"10.0.0.{host}" for host in itertools.count(129))
        network.publish({})

    def sync(self):
        for item in api(f"{CORE}/pods")["items"]:
            if "nodeName" in item["spec"]:
                self.sync_pod(item["metadata"], item["spec"])
        self.sync_names()

    def sync_pod(self, metadata, spec):
        """A ready pod is not probed again, and a process that has exited is not restarted."""
        name = metadata["name"]
        if "deletionTimestamp" in metadata:
            if pod := self.pods.pop(name, None):
                peers = [other for other in self.pods.values() if other.group == pod.group]
                self.kept.append(sum(peer.is_ready for peer in peers))
                pod.stop()
                pod.vanish()
            api(f"{CORE}/pods/{name}?gracePeriodSeconds=0", "DELETE")
        elif name not in self.pods:
            self.pods[name] = Pod(self.network, next(self.ips), metadata, spec)
        elif not self.pods[name].is_ready:
            self.pods[name].report_status()

    def sync_names(self):
        names = dict.fromkeys(self.network.names, ())
        for service in api(f"{CORE}/services")["items"]:
            if (ip := service["spec"]["clusterIP"]) != "None":
                names[f"{service['metadata']['name']}.shop.svc"] = [ip]
        for item in api("/apis/discovery.k8s.io/v1/namespaces/shop/endpointslices")["items"]:
            service = item["metadata"]["labels"]["kubernetes.io/service-name"]
            for endpoint in item.get("endpoints") or []:
                if "hostname" in endpoint and endpoint["conditions"]["ready"]:
                    names[f"{endpoint['hostname']}.{service}.shop.svc"] = endpoint["addresses"]
        if names != self.network.names:
            self.network.publish(names)
