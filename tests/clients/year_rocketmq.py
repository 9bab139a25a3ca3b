"""The installation before the first year: RocketMQ's name servers, and DLedger with ACL 2.0."""

import json
import os
import shutil

from clients.traffic import QUEUES
from harness import admin
from harness.rocketmq import acl
from harness.waiting import patiently

BROKERS = ["10.0.0.21", "10.0.0.22", "10.0.0.23"]
NAME_SERVERS = ["10.0.0.31", "10.0.0.32"]


def prepare(rocketmq, network):
    """Starts the name servers, and returns the group. `quorumlog init` later reads its files."""
    servers = [rocketmq.name_server(machine).address for machine in network.machines(NAME_SERVERS)]
    os.environ.update(
        NAMESRV_ADDR=";".join(servers), CLIENT_PASSWORD="made-up-secret-of-the-application"
    )
    inner = dict(accessKey="inner", secretKey="made-up-secret-of-the-brokers")
    group = rocketmq.prepare(
        network.machines(BROKERS),
        brokerClusterName="DefaultCluster",
        namesrvAddr=os.environ["NAMESRV_ADDR"],
        mappedFileSizeCommitLog=128 << 20,
        innerClientAuthenticationCredentials=json.dumps(inner),
        **acl(),
    )
    for node in group.nodes:
        shutil.copy(node.file, network.out / f"broker-{node.name}.conf")
    return group


def create_account(broker):
    """Creates the application's user at one broker. RocketMQ does not replicate users."""
    user = dict(username="shop", password=os.environ["CLIENT_PASSWORD"], userType="Normal")
    admin.call(broker, admin.CREATE_USER, user, username="shop")
    # RocketMQ 5.5.0 authorizes the answer to a transaction check against its internal topic.
    entries = [
        dict(resource=resource, actions=["Pub", "Sub", "Get"], decision="Allow")
        for resource in ["Topic:shop*", "Group:shop*", "Topic:RMQ_SYS_TRANS_HALF_TOPIC"]
    ]
    rights = dict(subject="User:shop", policies=[dict(policyType="Custom", entries=entries)])
    admin.call(broker, admin.CREATE_ACL, rights, subject="User:shop")


def create_topic(leader, name):
    """Creates a topic and a consumer group, and waits for the routes. Raises OSError."""
    admin.create_group(leader, name)
    for topic, queues in [(name, QUEUES), (f"%RETRY%{name}", 1)]:
        admin.create_topic(leader, topic, queues)
        # A consumer without an offset could start after the first messages.
        for queue in range(queues):
            admin.commit_offset(leader, name, topic, 0, queue)
        patiently(lambda: admin.master(topic))
