"""Containers without a container runtime. Each is a machine and a mount namespace."""

import os

from . import ROOT, admin
from .groups import NO_DISK_LIMITS, slow_elections
from .network import Machine
from .processes import Server, run


class Container(Server):
    """A running container with only the given `variables` and PATH.

    `mounts` maps paths below /run and /var/lib to files and directories.
    """

    def __init__(self, network, name, ip, command, variables, mounts=None):
        self.name = name
        self.ip = ip
        self.machine = Machine(ip)
        inherited = {
            key: os.environ[key] for key in ["PATH", "TOKIO_WORKER_THREADS"] if key in os.environ
        }
        pairs = [f"{key}={admin.text_of(value)}" for key, value in (inherited | variables).items()]
        self.env = ["env", "-i", *pairs]
        script = [
            f"ip route add default via {self.machine.gateway}",
            "mount -t tmpfs none /run; mount -t tmpfs none /var/lib",
        ]
        for target, source in (mounts or {}).items():
            create = "install -D /dev/null" if os.path.isfile(source) else "mkdir -p"
            script.append(f"{create} {target}; mount --bind '{source}' {target}")
        script += ['echo "container $$ has started"', 'exec "$@"']
        boot = ["unshare", "--mount", "sh", "-ec", "\n".join(script), "sh"]
        super().__init__(
            [*self.machine.inside, *boot, *self.env, *command], network.out / f"{name}.log"
        )
        self.start()
        # An earlier command would run outside the container.
        self.wait_for_output(f"container {self.pid} has started")

    def quorumlog(self, words, **options):
        """Runs the program under test in the container."""
        enter = ["nsenter", "--net", "--mount", "--target", self.pid]
        return run(*enter, *self.env, os.environ["QUORUMLOG"], *words.split(), **options)

    def vanish(self):
        """Removes the link first, so that no peer sees its connections close."""
        self.machine.remove_interface()
        self.kill()


def start_image(network, name, ip, variables, mounts):
    """Starts a node as the image does, with settings that tolerate a busy machine."""
    keys = slow_elections(1000) | NO_DISK_LIMITS
    tolerant = {f"QUORUMLOG_{key.upper()}": value for key, value in keys.items()}
    command = [os.environ["QUORUMLOG"], "serve", "-c", ROOT / "conf/container.conf"]
    return Container(network, name, ip, command, variables | tolerant, mounts)
