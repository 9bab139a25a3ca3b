"""`quorumlog migrate` copies the accounts of a real RocketMQ group with ACL 2.0 or 1.0."""

import json
import os

import pytest

from clients.reports import KEYS
from harness import admin
from harness.groups import ROOT_USER, master_slave, no_mode, slow_elections
from harness.processes import quorumlog
from harness.rocketmq import SMALL, START_SECONDS, acl

GET_TOPICS = 21
UPDATE_USER = 3002
LIST_USERS = 3005
TOPICS = ["orders", "payroll", "near", "far"]
# Every password contains this word.
WEAK = "planted"
# The user, the policy, the decision, the topic and any sources.
ENTRIES = [
    "drifted Custom Allow *",
    "gone Custom Allow *",
    "half Custom Allow ord*",
    "holed Custom Allow *",
    "holed Custom Deny %RETRY%billing",
    "shop Default Allow *",
    "shop Custom Deny pay*",
    "shop Custom Deny near 127.0.0.0/8",
    "shop Custom Deny far 192.0.2.1",
    "taken Custom Allow *",
    "weak Custom Allow orders",
    "weak Custom Allow %RETRY%billing",
]


def login(name, password=None):
    return admin.User(name, password or f"planted-password-of-{name}")


# ACL 1.0 needs names of seven characters.
ADMIN = login("operator")
SHOPPER = login("shopper")


def add_user(broker, user):
    admin.call(broker, admin.CREATE_USER, dict(password=user.password), username=user.username)


def add_entry(broker, words):
    name, policy, decision, topic, *sources = words.split()
    entry = dict(resource=f"Topic:{topic}", actions=["Pub"], decision=decision, sourceIps=sources)
    body = dict(subject=f"User:{name}", policies=[dict(policyType=policy, entries=[entry])])
    admin.call(broker, admin.CREATE_ACL, body, subject=body["subject"])


def create_accounts(broker):
    for name in "boss drifted gone half holed shop taken weak".split():
        add_user(broker, login(name))
    for entry in ENTRIES:
        add_entry(broker, entry)
    admin.call(broker, UPDATE_USER, dict(userType="Super"), username="boss")
    admin.call(broker, UPDATE_USER, dict(userStatus="disable"), username="gone")
    admin.call(broker, UPDATE_USER, dict(password=WEAK), username="weak")


def writable(broker, user):
    """Returns the topics to which a user can send."""
    allowed = []
    for topic in TOPICS:
        try:
            admin.send(broker, topic, user=user)
            allowed.append(topic)
        except admin.Rejected as error:
            assert error.code == admin.NO_PERMISSION
    return allowed


def check_rights(broker):
    """Checks the rights that both groups must grant."""
    assert writable(broker, login("boss")) == TOPICS
    assert writable(broker, login("gone")) == []
    assert writable(broker, login("half")) == ["orders"]
    assert writable(broker, login("shop")) == ["orders", "far"]
    assert writable(broker, login("weak", WEAK)) == ["orders"]


def start_old_group(rocketmq, names):
    """Starts a master and a slave. Like DLedger members, they share no accounts."""
    inner = json.dumps(dict(accessKey=ROOT_USER.username, secretKey=ROOT_USER.password))
    keys = (
        SMALL
        | acl()
        | dict(initAuthenticationUser=None, innerClientAuthenticationCredentials=inner)
    )
    group = rocketmq.prepare(2, "old", master_slave, namesrvAddr=names, **keys)
    group.nodes[0].configure(brokerRole="ASYNC_MASTER")
    group.start()
    master, slave = admin.members(names, "old", 2, START_SECONDS)
    for topic in TOPICS:
        admin.create_topic(master, topic, 1)
    create_accounts(master)
    create_accounts(slave)
    # The master has missed a revocation.
    add_entry(slave, "drifted Custom Deny payroll")
    check_rights(master)


def migrate(names, options, status):
    words = "migrate --from old --into broker-a --json --route-wait 1s --settle 1s --timeout 2m"
    abandoned = [f"--abandon={topic}" for topic in TOPICS]
    output = quorumlog(f"{words} {options} --namesrv {names}", *abandoned, status=status)
    assert WEAK not in output
    return output


def planned(output, plan):
    return " ".join(
        row["user"] for row in output.json()["accounts"]["users"] if row["plan"] == plan
    )


def test_copied_users_have_the_same_rights_and_no_user_is_replaced(groups, rocketmq):
    names = rocketmq.name_server().address
    start_old_group(rocketmq, names)
    keys = KEYS | slow_elections() | groups.secure(tls=False)
    group = groups.start(namesrvAddr=names, clusterSecretForNamesrv=False, **keys)
    new = admin.members(names, group.name, 3)[0]
    # A command that is killed between its two requests leaves such a user.
    add_user(new, login("half"))
    kept = login("taken", "planted-password-of-another")
    add_user(new, kept)

    before = admin.query(new, LIST_USERS)
    plan = migrate(names, "--dry-run", 1)
    assert planned(plan, "blocked") == "drifted holed taken"
    assert planned(plan, "present") == "root"
    assert "omits Allow" in plan.stdout
    assert "--exclude-user holed" in migrate(names, "--yes", 1).stderr
    migrate(names, "--dry-run --no-accounts", 0)
    assert admin.query(new, LIST_USERS) == before
    assert "orders" not in admin.query(new, GET_TOPICS)["topicConfigTable"]

    options = "--yes --exclude-user drifted --exclude-user holed --exclude-user taken"
    for copied in ["boss gone half shop weak", ""]:
        assert planned(migrate(names, options, 0), "copy") == copied
        check_rights(new)
    for name in ["drifted", "holed", "taken"]:
        assert "authentication failed" in admin.error_of(
            admin.call, new, LIST_USERS, user=login(name)
        )
    assert writable(new, kept) == []
    add_entry(new, "taken Custom Allow far")
    assert writable(new, kept) == ["far"]


def start_plain_broker(rocketmq, names):
    """Starts a broker of RocketMQ 4 with ACL 1.0, and returns its address."""
    old = rocketmq.prepare(1, "old", no_mode, namesrvAddr=names, aclEnable=True, **SMALL)
    accounts = [
        dict(accessKey=ADMIN.username, secretKey=ADMIN.password, admin=True),
        dict(
            accessKey=SHOPPER.username,
            secretKey=SHOPPER.password,
            defaultTopicPerm="PUB",
            topicPerms=["payroll=DENY", "near=SUB"],
        ),
    ]
    plain = dict(globalWhiteRemoteAddresses=["192.0.2.*"], accounts=accounts)
    (rocketmq.out / "old-n0/conf/plain_acl.yml").write_text(json.dumps(plain))
    old.start()
    return admin.members(names, "old", 1, START_SECONDS)[0]


@pytest.mark.parametrize("rocketmq", ["4.9.1", "4.9.7"], indirect=True)
def test_version_4_moves_with_its_accounts_and_returns(groups, rocketmq):
    names = os.environ["NAMESRV_ADDR"] = rocketmq.name_server().address
    old = start_plain_broker(rocketmq, names)
    keys = groups.secure(tls=False) | dict(initAuthenticationUser=json.dumps(ADMIN._asdict()))
    os.environ.update(QUORUMLOG_ACCESS_KEY=ADMIN.username, QUORUMLOG_SECRET_KEY=ADMIN.password)
    for topic in TOPICS:
        admin.create_topic(old, topic, 1)
    admin.create_group(old, "billing")
    admin.commit_offset(old, "billing", "payroll", 0)
    groups.start(1, "open", namesrvAddr=names, **KEYS)
    admin.members(names, "open", 1)
    assert "authenticationEnabled" in quorumlog("migrate --from old --into open -y", status=1)

    groups.start(1, namesrvAddr=names, clusterSecretForNamesrv=False, **KEYS | keys)
    new = admin.members(names, "broker-a", 1)[0]
    assert "--drop-whitelists" in migrate(names, "--yes", 1)
    assert planned(migrate(names, "--yes --drop-whitelists --ordered far", 0), "copy") == "shopper"
    assert "forbidden" in admin.error_of(admin.send, old, "far")
    assert writable(new, SHOPPER) == ["orders", "far"]
    assert writable(new, login("stranger")) == []

    migrate(names, "--undo --ordered far", 0)
    admin.send(old, "far", user=SHOPPER)
    migrate(names, "--yes --drop-whitelists", 0)
    migrate(names, "--undo", 0)
    quorumlog("broker-group drain broker-a --accept-reorder far")
    assert "billing" in quorumlog("group list")
    backlog = "broker-group backlog broker-a --settle 1s --timeout 5s --abandon orders,far"
    assert "billing" in quorumlog(backlog, status=1)
    quorumlog(f"{backlog} --assume-moved billing")
