"""A real Kubernetes on the test's network: the control plane, CoreDNS, and workers with kubelets.

The test reaches the pods and the Services, and resolves their names. It needs root and cgroup v1.
"""

import base64
import contextlib
import hashlib
import json
import os
import re
import tarfile
import uuid
from pathlib import Path

from . import ROOT, TARGET, TESTS, web
from .network import CLIENTS, Machine
from .processes import Server, run, shell
from .waiting import patiently, wait_for

TOOLS = TARGET / "kubernetes"
CONDA_PACKAGES = [
    *(f"kubernetes-{part}=1.34" for part in ["server", "node", "client"]),
    *["kubernetes-helm=4", "etcd", "coredns"],
]
# They are only unpacked, because an installation would start services.
DEBIAN_PACKAGES = "containerd runc containernetworking-plugins catatonit"
CONTROLLERS = "cpu cpuacct cpuset memory devices freezer blkio pids systemd".split()
WORKERS = ["10.0.0.11", "10.0.0.12", "10.0.0.13"]
POD_NETWORK = "10.244.0.0/16"
SERVICE_NETWORK = "10.96.0.0/16"
IMAGE = "images.test/quorumlog:test"
OLDER_IMAGE = "images.test/quorumlog:older"
PAUSE_IMAGE = "images.test/pause:test"
CORE = "/api/v1/namespaces/shop"
# As in kubeadm's file, answers are cached for 30 s. So are negative answers.
COREFILE = """.:53 {
  errors
  kubernetes cluster.local in-addr.arpa ip6.arpa {
    kubeconfig kubeconfig test
    ttl 30
  }
  template ANY ANY svc {
    rcode NXDOMAIN
  }
  cache 30
}
"""
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "clusterDNS": [CLIENTS],
    "clusterDomain": "cluster.local",
    "resolvConf": "",
    # The remaining settings keep the kubelet from depending on the host, or changing it.
    "cgroupDriver": "cgroupfs",
    "evictionHard": {"memory.available": "0%"},
    "failSwapOn": False,
    "imageGCHighThresholdPercent": 100,
    "makeIPTablesUtilChains": False,
    "oomScoreAdj": 0,
    "protectKernelDefaults": True,
    "volumePluginDir": "/run/plugins",
}


def install():
    """Puts the programs into target/kubernetes, and on the PATH. It needs the real network."""
    if not (TOOLS / "conda").exists():
        run("micromamba", "create", "-qy", "-p", TOOLS / "conda", "-cconda-forge", *CONDA_PACKAGES)
    if not (TOOLS / "debian").exists():
        shell(
            f"""apt-get download {DEBIAN_PACKAGES}
                for package in *.deb; do dpkg -x $package unpacked; done
                rm *.deb; mv unpacked debian""",
            cwd=TOOLS,
        )
    folders = [f"{TOOLS}/{name}" for name in ["conda/bin", "debian/usr/bin", "debian/usr/sbin"]]
    os.environ["PATH"] = ":".join([*folders, os.environ["PATH"]])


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


def kubectl(words, *more, **options):
    return run("kubectl", *words.split(), *more, **options)


def create_namespace(name):
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    api("/api/v1/namespaces", "POST", metadata=dict(name=name, labels=labels))


def secret(name):
    data = api(f"{CORE}/secrets/{name}")["data"]
    return {key: base64.b64decode(value).decode() for key, value in data.items()}


def libraries(program):
    """Maps the shared libraries of a program, and its loader, to their paths in an image.

    An image has no cache of the loader, which therefore searches only its default folders.
    """
    found = re.findall(r"(?m)^\s*(\S+)(?: => (/\S+))? \(0x", run("ldd", program, status=None))
    return {
        source or name: name if name.startswith("/") else f"/usr/lib/{name}"
        for name, source in found
        if source or name.startswith("/")
    }


def write_images(folder, binaries):
    """Writes the pause image and the last stage of the Containerfile, as `docker save` would.

    `binaries` maps the names of images to programs. A dynamic program gets its libraries.
    """
    text = (ROOT / "conf/packaging/Containerfile").read_text().rpartition("FROM")[2]
    steps = dict(re.findall(r"(?m)^(\w+) (.*)", text))
    node = dict(Entrypoint=json.loads(steps["ENTRYPOINT"]), User=steps["USER"])
    node |= dict(WorkingDir=steps["WORKDIR"], Volumes={steps["VOLUME"]: {}})
    pause = dict(Entrypoint=["/pause", "-P"])
    manifest = []
    folder.mkdir()
    images = [(name, binary, node) for name, binary in binaries.items()]
    images.append((PAUSE_IMAGE, TOOLS / "debian/usr/bin/catatonit", pause))
    for number, (name, program, config) in enumerate(images):
        layer, description = folder / f"{number}.tar", folder / f"{number}.json"
        with tarfile.open(layer, "w", dereference=True) as archive:
            archive.add(program, config["Entrypoint"][0].lstrip("/"))
            for source, target in libraries(program).items():
                archive.add(source, target.lstrip("/"))
        digest = hashlib.sha256(layer.read_bytes()).hexdigest()
        rootfs = dict(type="layers", diff_ids=[f"sha256:{digest}"])
        write_json(description, architecture="amd64", os="linux", config=config, rootfs=rootfs)
        manifest.append(dict(Config=description.name, RepoTags=[name], Layers=[layer.name]))
    (folder / "manifest.json").write_text(json.dumps(manifest))
    shell("tar --remove-files -cf ../images.tar *", cwd=folder)
    return folder.with_name("images.tar")


def write_json(path, **fields):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(fields))


def create_cgroup(controller, name):
    """Creates a cgroup below that of this process, whose limits therefore still apply."""
    own = re.search(rf"[:=]{controller}:(.*)", Path("/proc/self/cgroup").read_text())
    assert own, f"the workers need the controller {controller} of cgroup v1"
    cgroup = Path(f"/sys/fs/cgroup/{controller}{own[1]}") / name
    cgroup.mkdir()
    for file in ["cpuset.cpus", "cpuset.mems"] if controller == "cpuset" else []:
        (cgroup / file).write_text((cgroup.parent / file).read_text())
    return cgroup


class Worker(Machine):
    def __init__(self, number, out):
        super().__init__(WORKERS[number])
        self.name = f"worker-{number}"
        self.pod_network = POD_NETWORK.replace("0.0/16", f"{number}.0/24")
        self.folder = out / "store" / self.name
        self.logs = out / self.name
        self.cgroups = []
        self.server = None

    def configure(self):
        write_json(self.folder / "kubelet.json", **KUBELET)
        # Without a bridge, the packets between the pods of one worker also pass its rules.
        ipam = dict(type="host-local", subnet=self.pod_network, routes=[dict(dst="0.0.0.0/0")])
        plugins = [dict(type="ptp", ipam=ipam)]
        write_json(
            self.folder / "cni/pods.conflist", cniVersion="0.4.0", name="pods", plugins=plugins
        )
        (self.folder / "containerd.toml").write_text(f"""version = 2
            disabled_plugins = ["io.containerd.internal.v1.opt",
                                "io.containerd.snapshotter.v1.aufs"]
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "{PAUSE_IMAGE}"
            restrict_oom_score_adj = true
            disable_apparmor = true
            cni = {{ bin_dir = "{TOOLS}/debian/usr/lib/cni", conf_dir = "{self.folder}/cni" }}""")

    def start(self, workers, images):
        self.configure()
        run("ip", "route", "add", self.pod_network, "via", self.ip)
        self.shell(f"ip route add default via {CLIENTS}")
        for other in set(workers) - {self}:
            self.shell(f"ip route add {other.pod_network} via {other.ip}")
        name = f"quorumlog-{uuid.uuid4()}"
        for controller in CONTROLLERS:
            self.cgroups.append(create_cgroup(controller, name))
        command = [TESTS / "harness/kubernetes_worker", self.name, self.ip, *self.cgroups]
        variables = dict(LOGS=self.logs, IMAGES=images, POD_NETWORK=POD_NETWORK)
        log = self.logs.with_suffix(".log")
        self.server = Server([*self.inside, *command], log, variables, cwd=self.folder).start()

    def remove(self):
        if self.server:
            self.server.kill()
        for cgroup in self.cgroups:
            patiently(lambda: run("find", cgroup, "-depth", "-type", "d", "-delete"))


class Pod:
    """A pod as the API server has just described it."""

    def __init__(self, item):
        self.name = item["metadata"]["name"]
        self.uid = item["metadata"]["uid"]
        self.labels = item["metadata"]["labels"]
        self.spec = item["spec"]
        self.container = self.spec["containers"][0]
        self.ip = item["status"].get("podIP")
        conditions = {each["type"]: each["status"] for each in item["status"].get("conditions", [])}
        is_leaving = "deletionTimestamp" in item["metadata"]
        self.is_ready = conditions.get("Ready") == "True" and not is_leaving


def pods(selector="app.kubernetes.io/name=quorumlog", namespace="shop"):
    items = api(f"/api/v1/namespaces/{namespace}/pods?labelSelector={selector}")["items"]
    return {pod.name: pod for pod in map(Pod, items)}


class Cluster:
    """Three workers, and the namespace `shop` under the `restricted` Pod Security Standard."""

    def __init__(self, network):
        self.network = network
        self.out = network.out
        self.workers = [Worker(number, self.out) for number in range(len(WORKERS))]

    def daemon(self, words):
        Server(words.split(), self.out / f"{words.split()[0]}.log", cwd=self.out).start()

    def write_credentials(self):
        token = str(uuid.uuid4())
        (self.out / "tokens").write_text(f"{token},test,test")
        run("openssl", "genrsa", "-out", self.out / "accounts.key")
        server = {"server": f"https://{CLIENTS}:6443", "insecure-skip-tls-verify": True}
        context = dict(cluster="test", user="test", namespace="shop")
        (self.out / "kubeconfig").touch(0o600)
        write_json(
            self.out / "kubeconfig",
            clusters=[dict(name="test", cluster=server)],
            users=[dict(name="test", user=dict(token=token))],
            contexts=[dict(name="test", context=context)],
            **{"current-context": "test"},
        )
        os.environ.update(
            KUBECONFIG=f"{self.out}/kubeconfig", KUBECACHEDIR=f"{self.out}/store/cache"
        )

    def start_control_plane(self):
        self.write_credentials()
        self.daemon("etcd --data-dir=store/etcd --unsafe-no-fsync")
        self.daemon(f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=.
            --advertise-address={CLIENTS} --token-auth-file=tokens
            --service-cluster-ip-range={SERVICE_NETWORK} --service-account-issuer=https://test
            --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key
            --kubelet-preferred-address-types=InternalIP""")
        self.daemon("kubectl proxy")
        patiently(lambda: api("/api/v1/namespaces/default/services/kubernetes"), 300)
        create_namespace("shop")
        common = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
        self.daemon(f"kube-controller-manager {common}")
        # The scheduler can miss that a claim was bound, and would try again after five minutes.
        self.daemon(f"kube-scheduler {common} --pod-max-in-unschedulable-pods-duration=5s")
        (self.out / "Corefile").write_text(COREFILE)
        self.daemon("coredns")

    def start(self, older=None):
        """Starts the cluster. The program `older` becomes `OLDER_IMAGE`."""
        self.start_control_plane()
        binaries = {IMAGE: os.environ["QUORUMLOG"]} | ({OLDER_IMAGE: older} if older else {})
        images = write_images(self.out / "store/images", binaries)
        for worker in self.workers:
            worker.start(self.workers, images)
        shell(f"""echo 1 >/proc/sys/net/ipv4/ip_forward
                  ip route add {SERVICE_NETWORK} via {WORKERS[0]}""")
        resolver = f"nameserver {CLIENTS}\nsearch cluster.local\noptions ndots:5\n"
        self.network.replace_file("/etc/resolv.conf", resolver)
        self.add_volumes(20, "100Gi")
        wait_for(lambda: kubectl("get nodes").count(" Ready "), len(WORKERS), 300)

    def add_volumes(self, count, size, mode="ReadWriteOnce", **more):
        """Adds volumes that every worker can mount, and returns their folders.

        A volume is used by only one claim. `more` adds to the specification of each volume.
        """
        folders = []
        anywhere = dict(key="kubernetes.io/hostname", operator="Exists")
        affinity = dict(required=dict(nodeSelectorTerms=[dict(matchExpressions=[anywhere])]))
        for _ in range(count):
            folder = self.out / f"store/volumes/{uuid.uuid4()}"
            folder.mkdir(parents=True)
            spec = dict(capacity=dict(storage=size), accessModes=[mode], nodeAffinity=affinity)
            spec |= dict(local=dict(path=str(folder)), **more)
            api("/api/v1/persistentvolumes", "POST", metadata=dict(name=folder.name), spec=spec)
            folders.append(folder)
        return folders

    def add_shared_claim(self, name):
        self.add_volumes(1, "1Ti", "ReadWriteMany")
        spec = dict(accessModes=["ReadWriteMany"], resources=dict(requests=dict(storage="1Ti")))
        api(f"{CORE}/persistentvolumeclaims", "POST", metadata=dict(name=name), spec=spec)

    def worker_of(self, pod):
        return next(worker for worker in self.workers if worker.name == pod.spec["nodeName"])

    @contextlib.contextmanager
    def cut_off(self, pod, others):
        """Drops the packets between `pod` and the `others` during the block."""
        ips = ", ".join(other.ip for other in others)
        worker = self.worker_of(pod)
        rules = f"""table ip cut {{ chain forward {{
            type filter hook forward priority 0;
            ip saddr {pod.ip} ip daddr {{ {ips} }} drop
            ip daddr {pod.ip} ip saddr {{ {ips} }} drop
        }}; }}"""
        run(*worker.inside, "nft", rules)
        yield
        worker.shell("nft delete table ip cut")

    def remove(self):
        print(kubectl("get pods,pvc,pdb,events -A -o wide --request-timeout=10s", status=None))
        for worker in self.workers:
            worker.remove()
