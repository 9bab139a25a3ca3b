//! `quorumlog migrate` copies the accounts of a real RocketMQ group with ACL 2.0.

use std::net::SocketAddr;
use std::path::Path;

use super::rocketmq::start;
use crate::common::prelude::*;
use crate::security::fixture::{
    NO_PERMISSION, add_user, connect, identity, login, password, secure,
};
use crate::storage::import::fixture::setup;

/// Generous, because three JVMs start at the same time.
const PATIENCE: Duration = Duration::from_secs(300);
const POLL: Duration = Duration::from_millis(200);
const TOPICS: [&str; 4] = ["orders", "payroll", "near", "far"];
const WEAK: &str = "planted";

/// Starts the master or a slave of the group `old`. Like DLedger members, they share no accounts.
fn start_broker(dir: &Path, name_server: SocketAddr, id: u32) -> Running {
    let home = dir.join(format!("old{id}"));
    std::fs::create_dir(&home).unwrap();
    let port = free_port();
    let role = if id == 0 { "ASYNC_MASTER" } else { "SLAVE" };
    let root = json!({"accessKey": "root", "secretKey": password("root")});
    let keys = format!(
        "brokerName=old\nbrokerId={id}\nbrokerRole={role}\nbrokerIP1=127.0.0.1\n\
         brokerIP2=127.0.0.1\nlistenPort={}\nhaListenPort={}\nnamesrvAddr={name_server}\n\
         mappedFileSizeCommitLog=8388608\nmappedFileSizeTimerLog=1048576\nmaxHashSlotNum=1000\n\
         maxIndexNum=100000\nwaitTimeMillsInSendQueue=15000\nosPageCacheBusyTimeOutMills=15000\n\
         authenticationEnabled=true\nauthorizationEnabled=true\n\
         innerClientAuthenticationCredentials={root}\n\
         authenticationMetadataProvider=org.apache.rocketmq.auth.authentication.provider.\
         LocalAuthenticationMetadataProvider\n\
         authorizationMetadataProvider=org.apache.rocketmq.auth.authorization.provider.\
         LocalAuthorizationMetadataProvider\n",
        port + 2,
        port + 3
    );
    start("broker.BrokerStartup", &keys, &home)
}

/// Waits until the group `name` has a master and `count` members. Returns the master first.
async fn members(name_server: SocketAddr, name: &str, count: usize) -> Vec<Connection> {
    let attempt = async || {
        let naming = Connection::open(name_server, PATIENCE).await?;
        let table = naming.cluster().await?.broker_addr_table;
        let addresses = &table.get(name).ok_or("not registered")?.broker_addrs;
        let master = addresses.get(&0).filter(|_| addresses.len() == count);
        master.ok_or("a member is missing")?;
        let mut connections = Vec::new();
        for address in addresses.values() {
            connections.push(Connection::open(address.parse()?, PATIENCE).await?);
        }
        Ok::<_, Box<dyn std::error::Error>>(connections)
    };
    retry(PATIENCE, POLL, attempt).await.expect("all members")
}

async fn update_user(at: &Connection, user: &str, fields: Value) {
    let request = Frame::request(3002).with("username", user);
    call_ok(at, request.with_body(fields.to_string())).await;
}

/// Adds an entry about sends. `words` has the user, policy, decision, topic and any sources.
async fn add_entry(at: &Connection, words: &str) {
    let words: Vec<&str> = words.split(' ').collect();
    let subject = format!("User:{}", words[0]);
    let entry = json!({"resource": format!("Topic:{}", words[3]), "actions": ["Pub"],
        "decision": words[2], "sourceIps": &words[4..]});
    let policy = json!({"policyType": words[1], "entries": [entry]});
    let body = json!({"subject": subject, "policies": [policy]});
    let request = Frame::request(3006).with("subject", subject);
    call_ok(at, request.with_body(body.to_string())).await;
}

async fn create_accounts(member: &Connection) {
    for user in "boss drifted gone half holed shop taken weak".split(' ') {
        add_user(member, user, None).await;
    }
    for entry in [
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
    ] {
        add_entry(member, entry).await;
    }
    update_user(member, "boss", json!({"userType": "Super"})).await;
    update_user(member, "gone", json!({"userStatus": "disable"})).await;
    update_user(member, "weak", json!({"password": WEAK})).await;
}

/// Returns the topics to which a user can send.
async fn writable(broker: SocketAddr, user: &str, secret: &str) -> String {
    let mut allowed = Vec::new();
    for topic in TOPICS {
        let client = connect(&login(user, secret), broker).await;
        let send = send_request(&Message::new(topic, 0, user, "body"));
        match code_of(&client, send).await {
            0 => allowed.push(topic),
            refusal => assert_eq!(refusal, NO_PERMISSION, "{user} to {topic}"),
        }
    }
    allowed.join(" ")
}

/// Checks the rights that both groups must grant.
async fn check_rights(broker: SocketAddr) {
    for (user, topics) in [
        ("boss", "orders payroll near far"),
        ("gone", ""),
        ("half", "orders"),
        ("shop", "orders far"),
    ] {
        let allowed = writable(broker, user, &password(user)).await;
        assert_eq!(allowed, topics, "{user} at {broker}");
    }
    assert_eq!(writable(broker, "weak", WEAK).await, "orders");
}

/// Runs the command, and checks its exit status and that it prints no password.
fn migrate(name_server: SocketAddr, options: &str, status: i32) -> Finished {
    let words = format!(
        "migrate --namesrv {name_server} --from old --into {BROKER} --json --route-wait 1s \
         --settle 1s --timeout 2m --abandon {} {options}",
        TOPICS.join(" --abandon ")
    );
    let output = cli(&words)
        .env("QUORUMLOG_ACCESS_KEY", "root")
        .env("QUORUMLOG_SECRET_KEY", password("root"))
        .finish();
    assert_eq!(output.code, Some(status), "{output}");
    assert!(!output.to_string().contains("planted"), "{output}");
    output
}

/// Returns the names of the users that have this plan.
fn planned(output: &Finished, plan: &str) -> String {
    let report: Value = serde_json::from_str(&output.stdout).unwrap();
    let rows = report["accounts"]["users"].as_array().unwrap().iter();
    let rows = rows.filter(|row| row["plan"] == plan);
    let names: Vec<_> = rows.map(|row| row["user"].as_str().unwrap()).collect();
    names.join(" ")
}

#[tokio::test]
#[ignore = "runs RocketMQ"]
async fn copied_users_have_the_same_rights_and_no_user_is_replaced() {
    let mut cluster = Cluster::prepare(setup()).await;
    secure(&mut cluster);
    let dir = tempfile::tempdir().unwrap();
    let naming = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let keys = format!("listenPort={}\n", naming.port());
    let _name_server = start("namesrv.NamesrvStartup", &keys, dir.path());
    let _brokers = [0, 1].map(|id| start_broker(dir.path(), naming, id));
    let old = members(naming, "old", 2).await;
    cluster.configure_all(&format!("namesrvAddr={naming}"));
    cluster.configure_all("clusterSecretForNamesrv=false");
    cluster.restart_dead().await;
    let new = members(naming, BROKER, 3).await.remove(0);

    for topic in TOPICS {
        old[0].create_topic(&Topic::new(topic, 1)).await.unwrap();
    }
    for member in &old {
        create_accounts(member).await;
    }
    // The master has missed a revocation.
    add_entry(&old[1], "drifted Custom Deny payroll").await;
    check_rights(old[0].peer()).await;
    // A command that is killed between its two requests leaves such a user.
    add_user(&new, "half", None).await;
    add_user(&new, "taken", None).await;
    update_user(&new, "taken", json!({"password": password("another")})).await;

    let before = json_of(&new, Frame::request(3005)).await;
    let plan = migrate(naming, "--dry-run", 1);
    assert_eq!(planned(&plan, "blocked"), "drifted holed taken");
    assert_eq!(planned(&plan, "present"), "root");
    assert!(plan.stdout.contains("omits Allow"), "{plan}");
    let refused = migrate(naming, "--yes", 1);
    assert!(refused.stderr.contains("--exclude-user holed"), "{refused}");
    migrate(naming, "--dry-run --no-accounts", 0);
    assert_eq!(json_of(&new, Frame::request(3005)).await, before);
    let topics = json_of(&new, Frame::request(21)).await;
    assert!(topics["topicConfigTable"]["orders"].is_null());

    let options = "--yes --exclude-user drifted --exclude-user holed --exclude-user taken";
    for copied in ["boss gone half shop weak", ""] {
        assert_eq!(planned(&migrate(naming, options, 0), "copy"), copied);
        check_rights(new.peer()).await;
    }
    for user in ["drifted", "holed", "taken"] {
        let client = connect(&identity(user), new.peer()).await;
        let reply = client.request(Frame::request(3005)).await.unwrap();
        assert!(reply.remark_text().starts_with("authentication failed"));
    }
    // The broker may have closed the idle connection.
    let new = members(naming, BROKER, 3).await.remove(0);
    let kept = password("another");
    assert_eq!(writable(new.peer(), "taken", &kept).await, "");
    add_entry(&new, "taken Custom Allow far").await;
    assert_eq!(writable(new.peer(), "taken", &kept).await, "far");
}
