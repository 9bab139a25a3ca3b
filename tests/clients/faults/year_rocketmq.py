"""The installation with which year.py begins: RocketMQ's name servers, and DLedger with ACL 2.0."""

import json
import os
import sys

import admin
import hosts
import launcher
import network

sys.path.append(str(hosts.ROOT / "tests/benches"))
import systems

NAME = "broker-a"
BROKERS = ["10.0.0.21", "10.0.0.22", "10.0.0.23"]
NAME_SERVERS = ["10.0.0.31", "10.0.0.32"]
ENVIRONMENT = dict(NAMESRV_ADDR=";".join(f"{address}:9876" for address in NAME_SERVERS),
                   QUORUMLOG_ACCESS_KEY="root", QUORUMLOG_SECRET_KEY="password-of-root",
                   CLIENT_PASSWORD="made-up-secret-of-the-application")
UPDATE_CONSUMER_OFFSET, CREATE_USER, CREATE_ACL = 15, 3001, 3006
QUEUES = 4
START_SECONDS = 240


def class_path():
    """Returns RocketMQ's class path. The first call needs the network of the real machine."""
    return systems.jars("tests/integration/real_clients/programs", "java")


class Jvm(network.Machine):
    """A machine with one of RocketMQ's servers. The server's logs are in `out`/`address`."""

    is_preferred = False

    def __init__(self, address, out, main, heap, *options):
        home = out / address
        home.mkdir()
        command = [
            "env", f"ROCKETMQ_HOME={home}", "java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC",
            f"-Xmx{heap}", *systems.java_arguments(home, out / "store", class_path(), main)]
        super().__init__(address, [*command, *options], home / "output.log")

    def wait_for_boot(self):
        def attempt():
            if self.process.poll() is not None:
                sys.exit(f"error: RocketMQ has ended: see {self.log.parent}")
            if "boot success" not in self.log.read_text():
                raise OSError(f"RocketMQ has not started: see {self.log.parent}")

        admin.patiently(attempt, START_SECONDS)


def start_name_servers(out):
    for address in NAME_SERVERS:
        Jvm(address, out, "namesrv.NamesrvStartup", "256m").wait_for_boot()


def write_files(out):
    """Writes the file of each broker. `quorumlog init` later reads the same files."""
    package = "org.apache.rocketmq.auth"
    root = dict(username=os.environ["QUORUMLOG_ACCESS_KEY"],
                password=os.environ["QUORUMLOG_SECRET_KEY"])
    common = dict(
        brokerClusterName="DefaultCluster", brokerName=NAME, listenPort=10911,
        namesrvAddr=os.environ["NAMESRV_ADDR"], mappedFileSizeCommitLog=128 << 20,
        authenticationEnabled="true", authorizationEnabled="true",
        authenticationMetadataProvider=(
            f"{package}.authentication.provider.LocalAuthenticationMetadataProvider"),
        authorizationMetadataProvider=(
            f"{package}.authorization.provider.LocalAuthorizationMetadataProvider"),
        initAuthenticationUser=json.dumps(root),
        innerClientAuthenticationCredentials=json.dumps(
            dict(accessKey="inner", secretKey="made-up-secret-of-the-brokers")))
    peers = [f"{address}:40911" for address in BROKERS]
    for number, address in enumerate(BROKERS):
        own = dict(brokerIP1=address, storePathRootDir=out / "store" / address)
        launcher.write_config(out / f"broker-n{number}.conf", common, own,
                              launcher.dledger_keys(NAME, peers, number))


def start_brokers(out):
    brokers = [Jvm(address, out, "broker.BrokerStartup", "1g", "-c", out / f"broker-n{number}.conf")
               for number, address in enumerate(BROKERS)]
    for broker in brokers:
        broker.wait_for_boot()
    return brokers


def create_account(broker):
    """Creates the application's user at one broker. RocketMQ does not replicate users."""
    user = dict(username="shop", password=os.environ["CLIENT_PASSWORD"], userType="Normal")
    admin.call(broker, CREATE_USER, json.dumps(user).encode(), username="shop")
    # RocketMQ 5.5.0 authorizes the answer to a transaction check against its internal topic.
    entries = [dict(resource=resource, actions=["Pub", "Sub", "Get"], decision="Allow")
               for resource in ["Topic:shop*", "Group:shop*", "Topic:RMQ_SYS_TRANS_HALF_TOPIC"]]
    acl = dict(subject="User:shop", policies=[dict(policyType="Custom", entries=entries)])
    admin.call(broker, CREATE_ACL, json.dumps(acl).encode(), subject="User:shop")


def create_topic(leader, name):
    """Creates a topic and a consumer group, and waits for the routes. Raises OSError."""
    admin.create_group(leader, name)
    for topic, queues in [(name, QUEUES), (f"%RETRY%{name}", 1)]:
        admin.create_topic(leader, topic, queues)
        # A consumer without an offset could start after the first messages.
        for queue in range(queues):
            admin.call(leader, UPDATE_CONSUMER_OFFSET, consumerGroup=name, topic=topic,
                       queueId=queue, commitOffset=0)
        admin.patiently(lambda: admin.master(topic))
