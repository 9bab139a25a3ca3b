"""The life of a group in containers, for the Compose file."""

from harness import admin
from harness.containers import start_image
from harness.processes import quorumlog
from harness.waiting import matches, patiently, wait_for_text

NUMBERS = range(3)
LOCAL = "--broker 127.0.0.1:10911"


class Platform:
    """A subclass defines `subnet`, `group_address`, `describe`, `host_name` and `settle`.

    `describe` returns a node's variables, and the paths of its volume and of the cluster secret.
    `settle` waits until the group address leads to the given nodes.
    """

    def __init__(self, network, groups):
        self.network = network
        self.secret = groups.secret()
        self.nodes = [None for _ in NUMBERS]
        network.publish({})

    def start(self, number, ip):
        variables, data, secret = self.describe(number, ip)
        volume = self.network.out / f"store/n{number}"
        volume.mkdir(exist_ok=True)
        self.nodes[number] = start_image(
            self.network, f"n{number}", ip, variables, {data: volume, secret: self.secret}
        )

    def publish(self):
        self.network.publish(
            {self.host_name(number): [self.nodes[number].ip] for number in NUMBERS}
        )

    def client(self, words, **options):
        return quorumlog(words, "--broker", self.group_address, **options)

    def wait_for_status(self, number, pattern, options=LOCAL):
        return wait_for_text(
            lambda: self.nodes[number].quorumlog(f"status {options}", status=None), pattern
        )

    def serves(self, word):
        self.wait_for_status(0, "^healthy", "")
        self.settle(self.nodes)
        patiently(lambda: self.client(f"send orders {word}"))

    def the_group_forms_when_its_names_resolve_late(self):
        for number in NUMBERS:
            self.start(number, f"{self.subnet}.{130 + number}")
        for node in self.nodes:
            node.wait_for_output("waiting until the group is ready")
        self.publish()
        patiently(lambda: self.nodes[1].quorumlog(f"topic create orders {LOCAL}"))
        self.serves("first")
        for node in self.nodes:
            matches(node.output(), "^(?!.*(is unknown|has no effect))")

    def a_client_of_the_group_address_is_no_admin(self):
        wait_for_text(lambda: self.client("topic create other", status=None), "adminWhitelist")

    def a_proxy_beside_a_node_is_no_admin(self):
        for node in self.nodes:
            for address in ["127.0.0.1:10911", f"{node.ip}:10911"]:
                with node.machine.entered():
                    error = admin.error_of(admin.create_topic, address, "other", 1)
                matches(error, "code 16: .*adminWhitelist")

    def a_command_in_a_container_administers_every_node(self):
        for node in self.nodes:
            self.nodes[0].quorumlog(f"topic create at-{node.name} --broker {node.name}:10911")

    def the_leader_vanishes_and_returns_under_a_new_address(self):
        number = int(self.wait_for_status(0, r'"leader": ?"n(\d)"', "--json")[1])
        self.nodes[number].vanish()
        self.start(number, f"{self.subnet}.{140 + number}")
        # Its name still has the old address for a while.
        self.wait_for_status(number, "^(unavailable|degraded|healthy)")
        self.publish()
        self.serves("second")

    def without_a_majority_a_send_is_refused_with_the_reason(self):
        for node in self.nodes[1:]:
            node.vanish()
        self.wait_for_status(0, "^unavailable")
        self.settle(self.nodes[:1])
        wait_for_text(
            lambda: admin.error_of(admin.send, self.group_address, "orders", timeout=5),
            f"code 1: .*{admin.NO_MAJORITY}",
        )

    def each_node_returns_under_the_former_address_of_another(self):
        self.nodes[0].vanish()
        before = [node.ip for node in self.nodes]
        for number in NUMBERS:
            self.start(number, before[number - 1])
        for number in NUMBERS:
            self.wait_for_status(number, "^unavailable")
        self.publish()
        self.serves("third")
        for word in ["first", "second", "third"]:
            wait_for_text(lambda: self.client("read orders"), word)

    def exercise(self):
        self.the_group_forms_when_its_names_resolve_late()
        self.a_client_of_the_group_address_is_no_admin()
        self.a_proxy_beside_a_node_is_no_admin()
        self.a_command_in_a_container_administers_every_node()
        self.the_leader_vanishes_and_returns_under_a_new_address()
        self.without_a_majority_a_send_is_refused_with_the_reason()
        self.each_node_returns_under_the_former_address_of_another()
