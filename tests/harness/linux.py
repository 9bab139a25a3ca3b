"""Linux namespaces and orphans. New threads and processes inherit a thread's namespaces."""

import contextlib
import ctypes
import os
import subprocess

PR_SET_CHILD_SUBREAPER = 36


def adopt_orphans():
    """Keeps daemons among the descendants of this process."""
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) != 0:
        code = ctypes.get_errno()
        raise OSError(code, f"prctl: {os.strerror(code)}")


@contextlib.contextmanager
def restoring(kind):
    """Returns this thread to its current namespace `net` or `mnt` after the block."""
    folder = os.getcwd()
    with open(f"/proc/thread-self/ns/{kind}") as namespace:
        try:
            yield
        finally:
            # Linux rejects the change while another thread shares the root directory.
            os.unshare(os.CLONE_FS)
            os.setns(namespace)
            os.chdir(folder)


@contextlib.contextmanager
def private_namespaces():
    """Gives this thread its own mounts and a network with only loopback, during the block."""
    with restoring("net"), restoring("mnt"):
        os.unshare(os.CLONE_NEWNS | os.CLONE_NEWNET)
        subprocess.check_call("mount --make-rprivate / && ip link set lo up", shell=True)
        yield


@contextlib.contextmanager
def in_network(path):
    """Moves this thread to the network namespace at `path` during the block."""
    with restoring("net"), open(path) as namespace:
        os.setns(namespace, os.CLONE_NEWNET)
        yield
