"""The systems that `compare` measures. Each has three replicas on loopback."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))
import keep_up

from harness import ROOT, admin, builds, groups, rocketmq
from harness.disk import Disk
from harness.network import Loopback
from harness.processes import Server
from harness.waiting import patiently

NODES = range(3)
BROKER = "bench"
FREE_BYTES_MIN = 5 * 10**9
# The backlog of a `lag` row. The consumer reads one of the topics.
BACKLOG_MESSAGES = 100_000
BACKLOG_TOPICS = 5
DAY_MS = 86_400_000


class System(contextlib.ExitStack):
    """The processes and the data of one system. Leaving the context removes them."""

    def __init__(self, args, number, name, rows):
        super().__init__()
        self.args, self.number, self.name, self.rows = args, number, name, rows
        self.processes, self.dir, self.client_options = {}, None, []
        # The last ports belong to the name server and the proxy.
        self.machines = [Loopback() for _ in range(len(NODES) + 1)]
        self.out = args.out / f"system{number}"
        self.target, self.grpc = ["--namesrv", self.address("names")], self.address("grpc")

    @contextlib.contextmanager
    def turn(self):
        """Runs the system for one round. It uses no CPU time outside of its turns."""
        with self:
            self.deploy()
            yield

    def prepare(self):
        """Does the work that precedes the first round."""

    def deploy(self):
        self.dir = Path(self.enter_context(tempfile.TemporaryDirectory(dir=self.args.dir)))
        self.processes = {}
        (self.out / "store").mkdir(parents=True, exist_ok=True)
        self.callback(shutil.rmtree, self.out / "store")
        disks = [self.enter_context(Disk()) for _ in NODES if self.args.volume]
        for disk in disks:
            disk.mount(self.dir)
        self.volumes = [disk.path for disk in disks] or [self.dir for _ in NODES]
        self.start()
        for disk in disks:
            disk.throttle()

    def address(self, port, node=-1):
        """Returns an address of a node, or by default of the name server or the proxy."""
        return f"127.0.0.1:{getattr(self.machines[node].ports, port)}"

    def adopt(self, name, server):
        self.processes[name] = server
        self.callback(server.kill)

    def prepare_nodes(self, starter, **keys):
        nodes = starter.prepare(self.machines[:-1], BROKER, **keys).nodes
        for node, volume in zip(nodes, self.volumes):
            node.configure(storePathRootDir=volume / node.name / "store")
        return nodes

    def check(self):
        """Exits if a process has ended, or if the disk is nearly full."""
        for name, process in self.processes.items():
            if not process.is_running():
                sys.exit(f"error: {name} of {self.name} has ended. See {process.log}")
        if shutil.disk_usage(self.dir).free < FREE_BYTES_MIN:
            sys.exit("error: the disk is nearly full. Lower --seconds or --rounds")

    def wait_for(self, probe):
        return patiently(lambda: self.check() or probe())

    def wait_for_port(self, address):
        self.wait_for(lambda: admin.connect(address).close())

    def command(self, *words, must_succeed=True):
        """Runs a `quorumlog` command, and returns its output. Raises OSError if it fails."""
        words = map(str, [self.args.bench, *words, *self.client_options])
        done = subprocess.run(list(words), capture_output=True, text=True)
        if done.returncode and (must_succeed or not done.stdout):
            raise OSError(done.stderr.strip() or done.stdout)
        return done.stdout

    def leader(self):
        """Creates the topic, and returns the node that acknowledges sends. Raises OSError."""
        result = json.loads(
            self.command(
                "bench",
                "produce",
                *self.target,
                "--json",
                "--queues",
                self.args.queues,
                "--warm-up",
                0,
                "-d",
                "0.3s",
            )
        )
        return [self.address("broker", node) for node in NODES].index(result["brokers"][0])

    def cpu_seconds(self):
        return sum(process.cpu_seconds() for process in self.processes.values())

    def compiler_seconds(self):
        """Returns the CPU time that the JIT compilers of the JVMs have used."""
        ticks = 0
        for process in self.processes.values():
            for task in Path(f"/proc/{process.pid}/task").iterdir():
                # A thread can end at any time.
                with contextlib.suppress(OSError):
                    name, _, fields = (task / "stat").read_text().rpartition(")")
                    if "CompilerThre" in name:
                        ticks += sum(map(int, fields.split()[11:13]))
        return ticks / os.sysconf("SC_CLK_TCK")

    def write_backlog(self, row):
        """Fills new topics, and returns the command that reads one of them. Raises OSError."""
        prefix = f"BenchLag{time.monotonic_ns()}"
        count = 0
        while count < BACKLOG_MESSAGES:
            count += json.loads(
                self.wait_for(
                    lambda: self.command(
                        "bench",
                        *row.options(self.grpc),
                        *self.target,
                        "--queues",
                        self.args.queues,
                        "--topic",
                        prefix,
                        "--topics",
                        BACKLOG_TOPICS,
                        "--warm-up",
                        0,
                        "-d",
                        "1s",
                        "--json",
                    )
                )
            )["messages"]
        # RocketMQ indexes and flushes in the background.
        time.sleep(3)
        return ["bench", "consume", *self.target, "--topic", f"{prefix}-0", "--json"]

    def bench(self, row, warm_up, seconds):
        """Returns the result of `quorumlog bench`, even if the result has problems."""
        omitted = ["namesrv"] if row.is_grpc else ["namesrv", "proxy"]
        pids = [str(each.pid) for name, each in self.processes.items() if name not in omitted]
        try:
            if row.kind.startswith("java"):
                return keep_up.measure(self, row, min(seconds, self.args.seconds))
            if row.kind == "lag":
                read = [*self.write_backlog(row), "--pids", ",".join(pids)]
                result = json.loads(self.command(*read))
                # This response marks the end of a queue.
                result["codes"].pop(str(admin.PULL_NOT_FOUND), None)
                return result
            return json.loads(
                self.command(
                    "bench",
                    *row.options(self.grpc),
                    *self.target,
                    "--queues",
                    self.args.queues,
                    "--warm-up",
                    f"{warm_up:.3f}s",
                    "-d",
                    f"{seconds:.3f}s",
                    "--pids",
                    ",".join(pids),
                    "--json",
                    must_succeed=False,
                )
            )
        except OSError as error:
            return {"failure": str(error)}
        finally:
            self.check()


class Floor(System):
    def prepare(self):
        subprocess.check_call(
            [*builds.CC, "-pthread", "-o", self.args.out / "floor", ROOT / "tests/benches/floor.c"]
        )
        self.target = ["--broker", self.address("broker", 0)]

    def start(self):
        for node in reversed(NODES):
            ports = [self.machines[each].ports.broker for each in ([node] if node else NODES)]
            log = self.volumes[node] / f"n{node}.log"
            server = Server([self.args.out / "floor", log, *ports], self.out / f"n{node}.log")
            self.adopt(f"n{node}", server.start())
            self.wait_for_port(self.address("broker", node))


class Quorumlog(System):
    """A quorumlog group. `compare --help` describes the words of `variant`."""

    def __init__(self, *common, variant=""):
        super().__init__(*common)
        self.words = variant.split()
        self.binary, self.environment, self.keys = self.args.binary, {}, {}
        for word in self.words:
            name, is_setting, value = word.partition("=")
            if is_setting:
                (self.environment if name.isupper() else self.keys)[name] = value
            elif word not in ["secure", "follower", "witness"]:
                self.binary = Path(word).resolve(strict=True)

    def start(self):
        self.target, self.client_options = ["--namesrv", self.address("names", 0)], []
        secrets = self.dir / "secrets"
        if "secure" in self.words:
            self.command("secure", "init", secrets, "127.0.0.1")
            self.keys["securityDir"] = secrets / "node"
            self.client_options = ["--client-config", secrets / "client.conf"]
        data_nodes = NODES[:-1] if "witness" in self.words else NODES
        keys = dict(flushDiskType="SYNC_FLUSH", fileReservedBytes=2 * 10**9) | self.keys
        nodes = self.prepare_nodes(groups.Groups(self.binary, self.out, nice=None), **keys)
        if "witness" in self.words:
            nodes[-1].configure(witness=True)
        for node in nodes:
            node.environment = self.environment
            self.adopt(node.name, node.start())
        self.wait_for(self.require_healthy)
        node = self.wait_for(self.leader)
        if "secure" in self.words:
            self.become_ordinary_user(secrets / "client.conf")
        if "follower" in self.words:
            node = (node + 1) % len(data_nodes)
            self.target = ["--broker", self.address("broker", node)]
        self.grpc = self.address("grpc", node)

    def require_healthy(self):
        status = self.command("status", *self.target)
        if "healthy" not in status:
            raise OSError(status)

    def become_ordinary_user(self, file):
        """Replaces the admin's credentials, because no policy is evaluated for a super user."""
        credentials = self.command("user", "create", "bench", *self.target)
        self.command("acl", "allow", "bench", "All", "Topic:Bench*", "Group:Bench*", *self.target)
        tls = [line for line in file.read_text().splitlines() if line.startswith("tls")]
        file.write_text("\n".join([credentials, *tls]))
        self.wait_for(self.leader)


class RocketMq(System):
    """A RocketMQ group. It is paused between its turns, so that the JVMs stay warm."""

    # These keys keep a pause from counting as a failure.
    PATIENCE = dict(
        scanNotActiveBrokerInterval=DAY_MS,
        haHousekeepingInterval=DAY_MS,
        haMaxTimeSlaveNotCatchup=DAY_MS,
        controllerHeartBeatTimeoutMills=DAY_MS,
        serverChannelMaxIdleTimeSeconds=0,
        clientChannelMaxIdleTimeSeconds=0,
    )
    # The duration of one pass of the warm-up over all rows.
    PASS_SECONDS = 30
    # The JVMs are warm if their compilers use less than this share of one core during a pass.
    COMPILER_SHARE_MAX = 0.05

    def __init__(self, *common, flush="ASYNC_FLUSH"):
        super().__init__(*common)
        self.flush = flush

    def prepare(self):
        self.deploy()
        reads = {row: self.write_backlog(row) for row in self.rows if row.kind == "lag"}
        deadline = time.monotonic() + self.args.warm_up
        while (begun := time.monotonic()) < deadline:
            compiled = self.compiler_seconds()
            for row in self.rows:
                self.warm_up(row, reads.get(row))
            share = (self.compiler_seconds() - compiled) / (time.monotonic() - begun)
            print(f"         JIT compilers: {share:.0%} of a core", file=sys.stderr)
            if share < self.COMPILER_SHARE_MAX:
                break
        else:
            print(f"warning: {self.name} is still compiling. Raise --warm-up", file=sys.stderr)
        self.signal(signal.SIGSTOP)

    def bench(self, row, warm_up, seconds):
        """Frees the disk space of a Java row, which writes over 10 GB."""
        earlier = self.full_segments()
        result = super().bench(row, warm_up, seconds)
        if row.kind.startswith("java"):
            # RocketMQ keeps these files mapped, so a deletion would free nothing.
            for path in self.full_segments() - earlier:
                size = str(path.stat().st_size)
                subprocess.run(["fallocate", "--punch-hole", "--length", size, path], check=True)
        return result

    def full_segments(self):
        """Returns the files of the commit logs, except the active and the preallocated ones."""
        patterns = ["n?/store/commitlog", "n?/store/dledger-*/data"]
        logs = {log for volume in self.volumes for each in patterns for log in volume.glob(each)}
        return {path for log in logs for path in sorted(log.iterdir())[:-3]}

    def warm_up(self, row, read_backlog):
        """Runs a row for its share of a pass. Another load would leave some code uncompiled."""
        seconds = self.PASS_SECONDS / len(self.rows)
        if read_backlog:
            deadline = time.monotonic() + seconds
            while time.monotonic() < deadline:
                self.wait_for(lambda: self.command(*read_backlog))
            return
        # RocketMQ deletes nothing during a run, so large messages would fill the disk.
        result = self.bench(row._replace(size=100), 0, seconds)
        if not (result.get("messages_per_s") or result.get("achieved_per_s")):
            why = result.get("failure") or result["errors"]
            print(f"warning: the warm-up of {row.text} had no throughput: {why}", file=sys.stderr)

    @contextlib.contextmanager
    def turn(self):
        self.signal(signal.SIGCONT)
        self.wait_until_idle()
        self.wait_for(self.require_ready)
        yield
        self.signal(signal.SIGSTOP)

    def signal(self, number):
        for process in self.processes.values():
            process.signal(number)

    def wait_until_idle(self):
        """Waits up to 15 s for the work that became due in the pause, such as POP's timers."""
        for _ in range(10):
            before = self.cpu_seconds()
            time.sleep(1.5)
            if self.cpu_seconds() - before < 0.75:
                return

    def start(self):
        builds.prepare("rocketmq")
        jvm = ["-Xms{heap}", "-Xmx{heap}", "-XX:+UseG1GC", "-XX:+AlwaysPreTouch"]
        # A compiler thread that ends would take its CPU time out of `compiler_seconds`.
        starter = rocketmq.RocketMq(self.out, [*jvm, "-XX:-UseDynamicNumberOfCompilerThreads"])
        keys = self.PATIENCE | dict(bindAddress="127.0.0.1")
        self.adopt(
            "namesrv", starter.name_server(self.machines[-1], **keys, **self.name_server_keys())
        )
        # The default segments of 1 GiB are allocated ahead, and would take too much space.
        keys.update(
            namesrvAddr=self.address("names"),
            flushDiskType=self.flush,
            mappedFileSizeCommitLog=128 << 20,
        )
        for node in self.prepare_nodes(starter, **keys, **self.mode_keys()):
            self.adopt(node.name, node.start())
        self.wait_for(self.require_ready)
        if any(row.is_grpc for row in self.rows):
            self.adopt("proxy", starter.proxy(self.address("names"), machine=self.machines[-1]))

    def name_server_keys(self):
        return {}

    def require_ready(self):
        """Raises OSError unless the whole group is working."""
        cluster = admin.call(self.address("names"), admin.GET_CLUSTER).decode()
        if not all(self.address("broker", node) in cluster for node in NODES):
            raise OSError(f"not all brokers are registered: {cluster}")
        self.leader()


class DLedger(RocketMq):
    def mode_keys(self):
        # A pause causes an election, and only the JVM of the first leader is warm.
        return dict(preferredLeaderId="n0")

    def require_ready(self):
        super().require_ready()
        if self.leader() != 0:
            raise OSError("the preferred leader does not lead")


class Controller(RocketMq):
    def name_server_keys(self):
        return rocketmq.controller_keys(self.address("peer"), self.dir)

    def mode_keys(self):
        return dict(mode=groups.no_mode, **rocketmq.controller_mode(self.address("peer")))

    def require_ready(self):
        rocketmq.require_in_sync(self.address("peer"), BROKER, len(NODES))
        super().require_ready()
