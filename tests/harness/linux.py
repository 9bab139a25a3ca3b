"""System calls that Python 3.11 lacks. New threads and processes inherit a thread's namespaces."""

import contextlib
import ctypes
import os
import subprocess

CLONE_FS, CLONE_NEWNS, CLONE_NEWNET = 0x200, 0x20000, 0x40000000
PR_SET_CHILD_SUBREAPER = 36
LIBC = ctypes.CDLL(None, use_errno=True)


def call(name, *arguments):
    if getattr(LIBC, name)(*arguments) != 0:
        code = ctypes.get_errno()
        raise OSError(code, f"{name}: {os.strerror(code)}")


def adopt_orphans():
    """Keeps daemons among the descendants of this process."""
    call("prctl", PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


@contextlib.contextmanager
def restoring(kind):
    """Returns this thread to its current namespace `net` or `mnt` after the block."""
    folder = os.getcwd()
    with open(f"/proc/thread-self/ns/{kind}") as namespace:
        try:
            yield
        finally:
            # Linux rejects the change while another thread shares the root directory.
            call("unshare", CLONE_FS)
            call("setns", namespace.fileno(), 0)
            os.chdir(folder)


@contextlib.contextmanager
def private_namespaces():
    """Gives this thread its own mounts and a network with only loopback, during the block."""
    with restoring("net"), restoring("mnt"):
        call("unshare", CLONE_NEWNS | CLONE_NEWNET)
        subprocess.check_call("mount --make-rprivate / && ip link set lo up", shell=True)
        yield


@contextlib.contextmanager
def in_network(path):
    """Moves this thread to the network namespace at `path` during the block."""
    with restoring("net"), open(path) as namespace:
        call("setns", namespace.fileno(), CLONE_NEWNET)
        yield
