import os
import shutil

import pytest

from harness import TARGET
from harness.processes import run

PROGRAMS = "helm etcd kubectl kube-apiserver kube-controller-manager kube-scheduler kube-proxy"
PACKAGES = "kubernetes-helm=4 kubernetes-server=1.34 kubernetes-client=1.34 etcd"


@pytest.fixture(scope="session", autouse=True)
def programs():
    """Installs the programs in target/kubernetes if one is missing."""
    folder = TARGET / "kubernetes"
    os.environ["PATH"] = f"{folder}/bin:{os.environ['PATH']}"
    if not all(map(shutil.which, PROGRAMS.split())):
        assert shutil.which("micromamba"), f"install micromamba, or {PROGRAMS}"
        run("micromamba", "create", "-qy", "-p", folder, "-c", "conda-forge", *PACKAGES.split())
