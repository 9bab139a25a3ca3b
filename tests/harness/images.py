"""The system image and the Debian packages of the machines in hosts.py."""

import fcntl
import os
import platform
import re
import shutil
import zlib

from . import ROOT, TARGET
from .processes import run, shell

PACKAGES = (
    "systemd,systemd-sysv,dbus,openssh-server,sudo,procps,"
    "keepalived,curl,iproute2,iputils-arping,nftables,restic"
)
# The program under test needs the C library of this machine.
RELEASE = platform.freedesktop_os_release().get("VERSION_CODENAME")
IMAGE = TARGET / "machines" / f"{RELEASE}-{zlib.crc32(PACKAGES.encode())}"
# The commit of the `previous` release, as .ci/run names it.
RELEASES = dict(re.findall(r"(?m)^(\w+)_release=(.*)", (ROOT / ".ci/run").read_text()))


def prepare():
    """Builds the image once. It needs root and the package registry."""
    IMAGE.parent.mkdir(parents=True, exist_ok=True)
    with open(IMAGE.parent / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not IMAGE.exists():
            partial = IMAGE.parent / "partial"
            shutil.rmtree(partial, ignore_errors=True)
            options = f"--quiet --variant=apt --include={PACKAGES} {RELEASE}"
            run("unshare", "--mount", "mmdebstrap", *options.split(), partial)
            partial.rename(IMAGE)


def package(binary, out, commit=None):
    """Packages `binary` without its manuals, by the rules of `commit` or of the working tree."""
    version = run(binary, "--version").split()[1]
    tree = out / "store" / f"quorumlog-{version}"
    tree.mkdir()
    shell(
        f"""mkdir -p bin share/{{bash-completion,doc/quorumlog,fish,man,zsh/site-functions}}
            touch share/doc/quorumlog/CHANGELOG.md share/zsh/site-functions/_quorumlog
            strip --strip-debug -o bin/quorumlog '{binary}'""",
        cwd=tree,
    )
    if commit:
        shell(f"git archive {commit} conf | tar -x -C '{tree}'", cwd=ROOT)
    variables = dict(
        MAINTAINER="Test <test@example.com>",
        SOURCE_DATE_EPOCH="1700000000",
        DEB_BUILD_OPTIONS="nostrip",
        DPKG_DEB_COMPRESSOR_TYPE="none",
    )
    architecture = run("dpkg", "--print-architecture").strip()
    command = [ROOT / "conf/packaging/build-deb", tree, version, architecture, tree]
    run(*command, cwd=tree if commit else ROOT, env=os.environ | variables)
    return tree.with_name(f"{tree.name}.deb")
