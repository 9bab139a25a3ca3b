"""A real RocketMQ beside a new group, with the programs JavaMigrates and JavaKeepsOrder."""

import contextlib
import os
import subprocess

from clients import reports
from clients.traffic import KEYS, key_of
from harness import admin
from harness.groups import slow_elections
from harness.ledger import Ledger
from harness.processes import quorumlog
from harness.rocketmq import SMALL, START_SECONDS
from harness.waiting import patiently

PATIENCE = 600
# The number of acknowledged sends before and after a migration.
PROGRESS = 200
# RocketMQ records commits in batches, every 3 s by default. If it checks transactions more often
# than that, it can check and commit the same transaction again and again.
TRANSACTIONS = dict(
    transactionCheckInterval=2000,
    transactionTimeOut=2000,
    transactionCheckMax=1000,
    transactionOpBatchInterval=200,
)


def number_of(body):
    """Returns the number of the body "KEY STEP", or None for a message of the topic `later`."""
    key, step = body.split()
    return None if key == "later" else int(step) * KEYS + int(key)


def bodies(rows, event):
    return [row[event] for row in rows if event in row]


class Migration:
    """RocketMQ's name server, and the files of the group `new`."""

    def __init__(self, groups, rocketmq):
        self.rocketmq = rocketmq
        self.out = groups.out
        self.names = rocketmq.name_server().address
        self.new = groups.prepare(
            namesrvAddr=self.names,
            transactionCheckInterval=2000,
            **reports.KEYS,
            **slow_elections(900),
        )
        self.words = f"migrate --namesrv {self.names} --route-wait 4s --settle 2s"

    def start_old(self, machines, **keys):
        self.old = self.rocketmq.start(
            machines, "old", namesrvAddr=self.names, **SMALL, **TRANSACTIONS, **keys
        )

    def start_both(self, count, **keys):
        """Starts `count` old brokers and the new group, and returns the old master's address."""
        self.start_old(count, **keys)
        self.master(self.new.start())
        return self.master(self.old)

    def master(self, group):
        return admin.members(self.names, group.name, len(group.nodes), START_SECONDS)[0]

    def expect(self, options, status, part):
        output = quorumlog(f"{self.words} {options}", status=status)
        assert part in output, f"{options}: {output}"

    @contextlib.contextmanager
    def reaching(self, options, step):
        """Runs the command during the block, which begins when the command has printed `step`."""
        command = [os.environ["QUORUMLOG"], *self.words.split(), *options.split()]
        streams = dict(stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        with subprocess.Popen(command, text=True, **streams) as process:
            output = ""
            while step not in output:
                line = process.stdout.readline()
                assert line, f"{options}: the command ended before {step!r}:\n{output}"
                output += line
            yield process

    def start_clients(self, topics, program, *arguments):
        for topic in topics:
            admin.create_topic(self.master(self.old), topic)
            patiently(lambda: admin.master_of(self.names, topic, self.old.name))
        self.clients = reports.java(self.out, program, self.names, *arguments)
        self.wait_for_progress()

    def wait_for_progress(self):
        self.clients.wait_for_more(PROGRESS, lambda row: "sent" in row, PATIENCE)
        self.clients.wait_for_more(PROGRESS // 2, lambda row: "received" in row, PATIENCE)

    def wait_for_all(self):
        """Waits for the messages that are acknowledged by now, and returns their reports."""
        sent = [row for row in self.clients.read() if "sent" in row]
        wanted = set(bodies(sent, "sent"))
        self.clients.wait_for(lambda rows: wanted <= set(bodies(rows, "received")), PATIENCE)
        early = [row for row in self.clients.rows if row.get("early")]
        assert not early, early[:3]
        return sent

    def steps(self, sent):
        """Returns the ledger of the topic `steps` for the reports `sent`."""
        ledger = Ledger()
        for row in sent:
            if (number := number_of(row["sent"])) is not None:
                ledger.send(number, queue=row.get("queue"), offset=row.get("offset"))
        for row in self.clients.rows:
            if "received" in row and (number := number_of(row["received"])) is not None:
                ledger.deliver(number, row["queue"])
        return ledger

    def check_order(self):
        """Checks that each key stays in one queue and in order, and returns the ledger."""
        ledger = self.steps(self.wait_for_all())
        ledger.check("steps", **ledger.order_violations(key_of))
        assert len(set(map(key_of, ledger.deliveries))) == KEYS
        return ledger
