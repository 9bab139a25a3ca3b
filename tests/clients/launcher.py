"""Starts nodes and other processes for the client suites, the soaks and the benchmarks.

Every process inherits the environment, so that TOKIO_WORKER_THREADS reaches the nodes.
"""

import atexit
import contextlib
import os
import subprocess
from pathlib import Path


def dledger_keys(group, peer_addresses, number):
    """Returns the keys of the member `number` of a group. The members are named n0, n1, etc."""
    peers = ";".join(f"n{peer}-{address}" for peer, address in enumerate(peer_addresses))
    return dict(enableDLegerCommitLog="true", dLegerGroup=group, dLegerPeers=peers,
                dLegerSelfId=f"n{number}")


def write_config(file, *sections):
    """Writes a configuration file. Each section is a dictionary of keys, or literal text."""
    lines = []
    for section in sections:
        if isinstance(section, str):
            lines += section.splitlines()
        else:
            lines += [f"{key}={value}" for key, value in section.items()]
    file.write_text("\n".join(lines) + "\n")


def prepare_node(binary, file, *sections):
    """Writes a node's configuration file, and returns the command that starts the node."""
    write_config(file, *sections)
    return [binary, "serve", "-c", file]


def spawn(command, log, environment=None, **options):
    """Starts a process that appends its output to the file `log`. The caller must end it.

    `environment` adds to the inherited variables. `options` are passed to `subprocess.Popen`.
    """
    with open(log, "ab") as output:
        return subprocess.Popen([str(word) for word in command], stdout=output, stderr=output,
                                env=os.environ | (environment or {}), **options)


def set_session_nice(process, nice):
    """Sets the nice value of a process's scheduler autogroup, if the user is permitted to."""
    with contextlib.suppress(OSError):
        Path(f"/proc/{process.pid}/autogroup").write_text(str(nice))


class Server:
    """A process that can be restarted. It starts at once, and is killed when this program exits."""

    def __init__(self, command, log, **options):
        self.command = command
        self.log = log
        self.options = options
        self.start()
        atexit.register(self.kill)

    def start(self):
        self.process = spawn(self.command, self.log, **self.options)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def mib(self, field="VmRSS"):
        """Returns a memory size from /proc/PID/status, in MiB."""
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split(f"{field}:")[1].split()[0]) >> 10
