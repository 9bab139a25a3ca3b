"""Broker groups and name servers. In a configuration, a key with the value None is omitted."""

import json
import os
import signal

from . import admin
from .network import DEFAULT_PORTS, GROUP_ADDRESS, GROUP_IP, Loopback, Machine
from .processes import Server, run
from .waiting import PATIENCE, patiently

# The keys of a group behind conf/haproxy.cfg.
BEHIND_HAPROXY = dict(
    brokerGroupAddress=GROUP_ADDRESS,
    proxyProtocolFrom=GROUP_IP,
    metricsPromExporterHost="0.0.0.0",
    metricsPromExporterPort=5557,
)
# These keys make a node independent of how full the machine's disk is.
NO_DISK_LIMITS = dict(cleanFileForciblyEnable=False, diskSpaceWarningLevelRatio=100)
# With these keys, a small segment expires when it is sealed, and is then deleted at any hour.
EXPIRING = dict(
    mappedFileSizeCommitLog=1 << 20,
    fileReservedTime=0,
    deleteWhen=";".join(map(str, range(24))),
    diskSpaceWarningLevelRatio=100,
)
# The servers of a test serve its clients in any private network.
SERVES_ALL = dict(clientWhitelist="0.0.0.0/0;::/0")
ROOT_USER = admin.User("root", "planted-password-of-root")


def slow_elections(ms=1500):
    """Returns timers with which a stall of less than `ms` causes no election."""
    return dict(
        raftHeartbeatInterval=ms // 3, raftElectionTimeoutMin=ms, raftElectionTimeoutMax=2 * ms
    )


def authentication():
    """Returns the keys that require a login, and logs all clients in as the first user."""
    os.environ.update(
        QUORUMLOG_ACCESS_KEY=ROOT_USER.username, QUORUMLOG_SECRET_KEY=ROOT_USER.password
    )
    return dict(
        authenticationEnabled=True,
        authorizationEnabled=True,
        initAuthenticationUser=json.dumps(ROOT_USER._asdict()),
    )


# A mode returns the keys of the member `number`.


def dledger(name, machines, number):
    peers = ";".join(f"n{at}-{peer.ip}:{peer.ports.peer}" for at, peer in enumerate(machines))
    return dict(
        enableDLegerCommitLog=True, dLegerGroup=name, dLegerPeers=peers, dLegerSelfId=f"n{number}"
    )


def controller(_name, machines, _number):
    peers = ";".join(f"{peer.ip}:{peer.ports.peer}" for peer in machines)
    return dict(enableControllerMode=True, controllerAddr=peers)


def master_slave(_name, machines, number):
    role = "SLAVE" if number else "SYNC_MASTER"
    return dict(brokerId=number, brokerRole=role, haListenPort=machines[number].ports.ha)


def no_mode(*_):
    return {}


def write_config(file, keys):
    lines = [f"{key}={admin.text_of(value)}\n" for key, value in keys.items() if value is not None]
    file.write_text("".join(lines))


class Node(Server):
    """A broker. `command` may be changed between two starts."""

    def __init__(self, name, machine, file, command, **options):
        super().__init__([*machine.inside, *command], file.with_suffix(".log"), **options)
        self.name = name
        self.machine = machine
        self.file = file
        self.keys = {}
        # The node runs unless the test has ended it. This value stays true after a crash.
        self.should_run = False

    def require_no_crash(self):
        if self.should_run:
            self.require_running()

    def start(self):
        self.require_no_crash()
        super().start()
        self.should_run = True
        return self

    def signal(self, number):
        if number in (signal.SIGKILL, signal.SIGTERM) and self.is_running():
            self.should_run = False
        super().signal(number)

    @property
    def ip(self):
        return self.machine.ip

    @property
    def address(self):
        return self.address_of("broker")

    @property
    def store(self):
        return self.keys["storePathRootDir"]

    def address_of(self, port):
        """Returns HOST:PORT for a field of `network.Ports`."""
        return f"{self.ip}:{getattr(self.machine.ports, port)}"

    def url(self, path=""):
        return f"http://{self.address_of('web')}/{path}"

    def configure(self, **keys):
        """Changes keys in the node's file."""
        self.keys |= keys
        write_config(self.file, self.keys)

    def mount_disk(self, *mkfs):
        """Puts the store on a new file system of 8 GiB, which the command `mkfs` creates."""
        image = self.file.with_suffix(".image")
        run("truncate", "--size=8G", image)
        run(*mkfs, "-q", image)
        run("mount", "--mkdir", "-o", "loop", image, self.store.parent)
        image.unlink()

    def move_to(self, machine):
        """Makes the next start use another machine."""
        self.command[: len(self.machine.inside)] = machine.inside
        self.machine = machine
        self.configure(brokerIP1=machine.ip)

    def report(self):
        """Returns the group's status as this node sees it."""
        self.require_running()
        return admin.report(self.address)

    def own_report(self):
        """Returns the status of this node alone."""
        return admin.query(self.address, admin.GET_RUNTIME_INFO, report="node")

    def info(self, **fields):
        """Returns the runtime information, which is empty while the node does not respond."""
        self.require_running()
        try:
            return json.loads(admin.call(self.address, admin.GET_RUNTIME_INFO, **fields))["table"]
        except OSError:
            return {}

    def segments(self):
        return sorted(self.store.glob("log/*.seg"))


class Group:
    """The nodes n0, n1 and so on of one broker name."""

    def __init__(self, name, nodes):
        self.name = name
        self.nodes = nodes

    def running(self):
        for node in self.nodes:
            node.require_no_crash()
        return [node for node in self.nodes if node.is_running()]

    def others(self, *excluded):
        return [node for node in self.nodes if node not in excluded]

    def addresses(self, port):
        """Returns a port of all nodes, in the format of `namesrvAddr`."""
        return ";".join(node.address_of(port) for node in self.nodes)

    def configure(self, **keys):
        for node in self.nodes:
            node.configure(**keys)

    def start(self):
        """Starts the nodes that do not run, and does not wait for them."""
        for node in self.others(*self.running()):
            node.start()
        return self

    def kill(self, nodes=None):
        """Kills some nodes, or all nodes, at the same time."""
        nodes = nodes or [node for node in self.nodes if node.is_running()]
        for node in nodes:
            node.signal(signal.SIGKILL)
        for node in nodes:
            node.kill()

    def report(self):
        """Returns the group's status from the first running node."""
        return (self.running() or self.nodes)[0].report()

    def wait_for(self, state):
        def attempt():
            report = self.report()
            health = report["health"]
            assert health["state"] == state, f"{self.name} is not {state}: {health['summary']}"
            assert state != "healthy" or all(member["address"] for member in report["members"])

        patiently(attempt)

    def leader(self):
        """Waits until a running node leads and serves, and returns that node."""

        def attempt():
            wanted = dict(raftRole="leader", raftReady="true").items()
            leaders = [node for node in self.running() if wanted <= node.info(brief=True).items()]
            assert len(leaders) == 1, f"{self.name} has {len(leaders)} leaders"
            return leaders[0]

        return patiently(attempt)

    def roles(self):
        """Waits until the group is healthy, and returns the nodes with the leader first."""
        self.wait_for("healthy")
        leader = self.leader()
        return [leader, *self.others(leader)]

    def elect(self, candidates):
        """Restarts leaders until one of the nodes `candidates` is the leader."""
        while (leader := self.roles()[0]) not in candidates:
            with leader.killed():
                self.leader()

    def create_topic(self, topic, queues=4, **settings):
        """Creates a topic, and waits until the group's name servers have its route."""
        patiently(lambda: admin.create_topic(self.leader().address, topic, queues, **settings))
        built_in = ";".join(node.address_of("names") for node in self.running())
        for server in self.nodes[0].keys.get("namesrvAddr", built_in).split(";"):
            patiently(lambda: admin.master_of(server, topic, self.name))

    def read(self, topic, queues=4):
        """Returns all messages of a topic from the leader."""
        return patiently(lambda: admin.read_topic(self.leader().address, topic, queues))


class Groups:
    """Starts the servers of one program, with their files in `out` and their data in `out`/store.

    `overrides` are lines KEY=VALUE that replace keys of every broker. `nice` is that of `Server`.
    """

    start_seconds = PATIENCE
    common_keys = SERVES_ALL

    def __init__(self, binary, out, overrides=(), nice=-10):
        self.binary = binary
        self.out = out
        self.nodes = []
        assert all("=" in line for line in overrides), "write --set=KEY=VALUE"
        self.overrides = dict(line.split("=", 1) for line in overrides)
        self.nice = nice

    def command(self, role, file):
        words = ["serve", "--with-parent"] if role == "broker" else [role]
        return [self.binary, *words, "-c", file]

    def machine_keys(self, machine):
        if isinstance(machine, Machine):
            return dict(adminWhitelist="10.0.0.0/24")
        if machine.ports == DEFAULT_PORTS:
            return dict(bindAddress=machine.ip, metricsPromExporterHost=machine.ip)
        return dict(
            listenPort=machine.ports.broker,
            namesrvListenPort=machine.ports.names,
            grpcServerPort=machine.ports.grpc,
            metricsPromExporterPort=machine.ports.web,
        )

    def prepare(self, machines=3, name="broker-a", mode=dledger, **keys):
        """Writes the files of a group. `machines` is a list, or a number of nodes on loopback."""
        if isinstance(machines, int):
            machines = [Loopback() for _ in range(machines)]
        nodes = []
        for number, machine in enumerate(machines):
            file = self.out / f"{name}-n{number}.conf"
            node = Node(f"n{number}", machine, file, self.command("broker", file), nice=self.nice)
            own = dict(
                brokerName=name,
                brokerIP1=machine.ip,
                storePathRootDir=self.out / "store" / name / node.name,
            )
            own |= self.common_keys | self.machine_keys(machine) | mode(name, machines, number)
            node.configure(**own | keys | self.overrides)
            nodes.append(node)
        self.nodes += nodes
        return Group(nodes[0].keys["brokerName"], nodes)

    def start(self, *arguments, **keys):
        """Starts a group with the arguments of `prepare`, and waits until it is healthy."""
        group = self.prepare(*arguments, **keys).start()
        group.wait_for("healthy")
        return group

    def name_server(self, machine=None, **keys):
        """Starts a standalone name server, and returns a `Server` with an `address`."""
        machine = machine or Loopback()
        file = self.out / f"namesrv-{machine.ip}-{machine.ports.names}.conf"
        write_config(file, dict(listenPort=machine.ports.names) | self.common_keys | keys)
        return self.listener("namesrv", file, machine, machine.ports.names)

    def listener(self, role, file, machine, port):
        command = [*machine.inside, *self.command(role, file)]
        server = Server(command, file.with_suffix(".log"), nice=self.nice).start()
        server.address = f"{machine.ip}:{port}"
        patiently(
            lambda: server.require_running() or admin.connect(server.address).close(),
            self.start_seconds,
        )
        return server

    def secret(self):
        """Returns the path of the cluster secret."""
        file = self.out / "cluster.secret"
        if not file.exists():
            run(self.binary, "secret", file)
        return file

    def secure(self, tls=True):
        """Returns the keys that require a login and TLS, and configures the clients for them."""
        keys = dict(clusterSecretFile=self.secret(), **authentication())
        if tls:
            os.environ["CLIENT_TLS"] = "true"
            keys["tls.server.mode"] = "enforcing"
        return keys
