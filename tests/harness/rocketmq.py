"""The servers and the tools of a real RocketMQ. They need the build in `BUILDS`."""

import json

from . import admin, builds
from .groups import Groups, authentication
from .network import DEFAULT_PORTS, Loopback
from .processes import run

CURRENT = "5.5.1"
BUILDS = {CURRENT: "rocketmq", "4.9.1": "rocketmq-4.9.1", "4.9.7": "rocketmq-4.9.7"}
# RocketMQ 4 does not start without a configuration of its log.
LOGBACK = """<configuration>
  <appender name="out" class="ch.qos.logback.core.ConsoleAppender">
    <encoder><pattern>%d %p %m%n</pattern></encoder>
  </appender>
  <root level="WARN"><appender-ref ref="out"/></root>
</configuration>"""
MAIN_CLASSES = dict(
    broker="broker.BrokerStartup", namesrv="namesrv.NamesrvStartup", proxy="proxy.ProxyStartup"
)
# Several JVMs may start at the same time.
START_SECONDS = 300
GET_SYNC_STATE_DATA = 1006
# These keys make a broker's files small, and let it accept sends on a busy machine.
SMALL = dict(
    mappedFileSizeCommitLog=8 << 20,
    mappedFileSizeTimerLog=1 << 20,
    maxHashSlotNum=1000,
    maxIndexNum=100_000,
    waitTimeMillsInSendQueue=15_000,
    osPageCacheBusyTimeOutMills=15_000,
)


def acl():
    """Returns the keys of a broker with ACL 2.0, and logs all clients in as the first user."""
    keys = authentication()
    for kind in ["authentication", "authorization"]:
        provider = f"org.apache.rocketmq.auth.{kind}.provider.Local{kind.title()}MetadataProvider"
        keys[f"{kind}MetadataProvider"] = provider
    return keys


def controller_keys(address, folder):
    """Returns the keys of a name server that runs the only controller."""
    return dict(
        enableControllerInNamesrv="true",
        controllerDLegerGroup="controller",
        controllerDLegerPeers=f"n0-{address}",
        controllerDLegerSelfId="n0",
        controllerStorePath=folder / "controller",
        mappedFileSize=16 << 20,
    )


def controller_mode(address):
    """Returns the keys of a broker in controller mode. Two of three replicas acknowledge a send."""
    return dict(
        enableControllerMode="true",
        controllerAddr=address,
        brokerId=-1,
        brokerRole="SLAVE",
        allAckInSyncStateSet="false",
        totalReplicas=3,
        inSyncReplicas=2,
        minInSyncReplicas=2,
    )


def require_in_sync(controller, name, count):
    """Raises OSError unless the controller has `count` replicas of a broker group in sync."""
    reply = admin.call(controller, GET_SYNC_STATE_DATA, json.dumps([name]).encode())
    group = json.loads(reply)["replicasInfoTable"].get(name, {})
    if len(group.get("inSyncReplicas", [])) < count:
        raise OSError(f"not all replicas are in sync: {group}")


class RocketMq(Groups):
    """Starts RocketMQ's servers. The option `{heap}` in `jvm` stands for the size of the heap.

    A group reports no health or leader. `admin.members` finds its master.
    """

    start_seconds = START_SECONDS
    common_keys = {}

    def __init__(self, out, jvm=(*builds.QUICK_JVM, "-Xmx{heap}"), version=CURRENT):
        super().__init__(None, out, nice=None)
        self.jvm = jvm
        self.version = version

    def command(self, role, file):
        home = file.with_suffix("")
        (home / "conf").mkdir(parents=True, exist_ok=True)
        (home / f"conf/logback_{role}.xml").write_text(LOGBACK)
        jvm = [option.format(heap="256m" if role == "namesrv" else "1g") for option in self.jvm]
        java = builds.java(
            BUILDS[self.version], home, f"-Djava.io.tmpdir={self.out}/store", jvm=jvm
        )
        main = f"org.apache.rocketmq.{MAIN_CLASSES[role]}"
        return [
            "env",
            f"ROCKETMQ_HOME={home}",
            *java,
            main,
            "-pc" if role == "proxy" else "-c",
            file,
        ]

    def machine_keys(self, machine):
        keys = dict(listenPort=machine.ports.broker)
        if machine.ports != DEFAULT_PORTS:
            keys.update(brokerIP2=machine.ip, haListenPort=machine.ports.ha)
        return keys

    def start(self, *arguments, **keys):
        """Starts a group with the arguments of `prepare`, and waits until it has booted."""
        group = self.prepare(*arguments, **keys).start()
        for node in group.nodes:
            node.wait_for_output("boot success", START_SECONDS)
        return group

    def proxy(self, name_servers, cluster="DefaultCluster", machine=None, **keys):
        """Starts a proxy, and returns a `Server` with the `address` of its gRPC port."""
        machine = machine or Loopback()
        file = self.out / "proxy.json"
        keys.update(
            proxyMode="CLUSTER",
            rocketMQClusterName=cluster,
            namesrvAddr=name_servers,
            grpcServerPort=machine.ports.grpc,
            remotingListenPort=machine.ports.broker,
        )
        file.write_text(json.dumps(keys))
        return self.listener("proxy", file, machine, machine.ports.grpc)

    def mqadmin(self, words):
        main = "org.apache.rocketmq.tools.command.MQAdminStartup"
        return run(*builds.java("rocketmq", self.out), main, *words.split())
