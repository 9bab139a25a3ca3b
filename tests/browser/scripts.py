"""Runs the browser's tests, which are in JavaScript, and starts the servers that they request."""

import fcntl
import json
import signal
import socket

from harness import TESTS
from harness.groups import dledger, master_slave, no_mode, slow_elections
from harness.processes import Server, run
from harness.waiting import matches

FOLDER = TESTS / "browser"
MODES = {"dledger": (3, dledger), "master-slave": (2, master_slave), "single": (1, no_mode)}


class Requests:
    """The requests of group.js. The id of a server is its index in `servers`."""

    def __init__(self, groups):
        self.groups = groups
        self.servers = []

    def describe(self, server, **fields):
        self.servers.append(server)
        return dict(id=len(self.servers) - 1, address=server.address, **fields)

    def prepare(self, name, mode, keys):
        size, mode = MODES[mode]
        usual = dict(
            brokerClusterName="RaftCluster",
            brokerName="RaftNode00",
            namesrvListenPort=0,
            grpcServerPort=None,
        )
        nodes = self.groups.prepare(size, name, mode, **usual | slow_elections() | keys).nodes
        return [
            self.describe(
                node,
                name=node.name,
                port=node.machine.ports.broker,
                web=node.machine.ports.web,
                file=str(node.file),
                url=node.url(),
            )
            for node in nodes
        ]

    def name_server(self, keys):
        return self.describe(self.groups.name_server(**keys))

    def start(self, number):
        self.servers[number].start()

    def kill(self, number):
        self.servers[number].kill()

    def signal(self, number, name):
        self.servers[number].signal(signal.Signals[name])

    def kill_all(self):
        for server in filter(Server.is_running, self.servers):
            server.kill()


def install():
    with open(FOLDER / "package.json") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (FOLDER / "node_modules").exists():
            run("npm", "ci", "--no-audit", "--no-fund", cwd=FOLDER)


def run_script(groups, name, *arguments):
    """Runs NAME.js, and serves its requests, each of which is a line of JSON, until it ends."""
    ours, theirs = socket.socketpair()
    command = ["node", "--test-reporter=spec", FOLDER / f"{name}.js", *arguments]
    with theirs:
        variables = dict(OUT=groups.out, HARNESS_FD=theirs.fileno())
        script = Server(
            command, groups.out / "browser.log", variables, pass_fds=[theirs.fileno()]
        ).start()
    requests = Requests(groups)
    with ours, ours.makefile() as lines:
        for method, *values in map(json.loads, lines):
            ours.sendall(json.dumps(getattr(requests, method)(*values)).encode())
    script.wait()
    print(script.output())
    matches(script.output(), "pass [1-9]")
