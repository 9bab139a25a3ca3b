"""Copies a namespace, as backup tools do."""

import contextlib
import json

import psutil

from harness.kubernetes import create_namespace, kubectl
from harness.processes import run


@contextlib.contextmanager
def paused_nodes():
    """Pauses the nodes in all pods, so that a copy of a volume is a snapshot."""
    nodes = []
    try:
        for process in psutil.Process().children(recursive=True):
            with contextlib.suppress(psutil.NoSuchProcess):
                if process.cmdline()[1:2] == ["serve"]:
                    process.suspend()
                    nodes.append(process)
        yield
    finally:
        for node in nodes:
            with contextlib.suppress(psutil.NoSuchProcess):
                node.resume()


def copy_namespace(cluster, name):
    """Copies the objects and the volumes of `shop` into a new namespace."""

    def copies(kinds):
        for item in kubectl(f"get {kinds} -o json").json()["items"]:
            kept = ["name", "labels"] + ["annotations"] * (kinds != "pvc")
            metadata = {key: item["metadata"].get(key) for key in kept}
            yield item | dict(metadata=metadata, status=None)

    create_namespace(name)
    claims = list(copies("pvc"))
    for claim in claims:
        spec = claim["spec"]
        owner = dict(namespace=name, name=claim["metadata"]["name"])
        size = spec["resources"]["requests"]["storage"]
        [folder] = cluster.add_volumes(1, size, *spec["accessModes"], claimRef=owner)
        with paused_nodes():
            run("cp", "-aT", "--sparse=always", folder.with_name(spec["volumeName"]), folder)
        spec["volumeName"] = folder.name
    others = list(copies("secret,service,pdb,cronjob,deployment,statefulset"))
    for spec in (each["spec"] for each in others if each["kind"] == "Service"):
        if spec["clusterIP"] != "None":
            del spec["clusterIP"], spec["clusterIPs"]
    text = json.dumps(dict(apiVersion="v1", kind="List", items=claims + others))
    kubectl(f"-n {name} create --validate=false -f -", input=text)
