//! Malicious admin requests (R8): commands that would modify files, and names that are
//! file paths.

use quorumlog_drills::cluster::Network;
use quorumlog_drills::wire::Topic;

use super::neighbour::Neighbour;
use crate::scenario::prelude::*;

/// The address of the client without admin rights.
const STRANGER: &str = "203.0.113.9";
/// Topic for a message that is not recorded in the history.
const KEYS_TOPIC: &str = "keys";

pub async fn malicious_commands(run: &mut Run) -> Result {
    // The stranger must be served, or it would not reach the checks of admin rights.
    let clients = format!("{}/24;{STRANGER}", Network::CLIENTS);
    run.start(run.setup().with("clientWhitelist", &clients))
        .await?;
    run.cluster.create_topic(KEYS_TOPIC, 1).await?;
    let leader = run.cluster.leader().await?;
    let neighbour = Neighbour::start(run, leader).await?;
    // The directory into which the commands try to make the node write.
    let target = run.dir.join("outside");
    fs_err::create_dir_all(&target).map_err(invalid)?;
    let before = foreign_files(run)?;

    let fault = run.fault("malicious-commands", format!("n{leader}"));
    for (port, address) in [
        ("broker", run.cluster[leader].address),
        ("name server", run.cluster[leader].name_server),
    ] {
        let stranger = connect_as_stranger(address).await?;
        require_no_administration(run, &stranger, port, &target).await;
    }
    // Even an administrator must not be able to use these names.
    let broker = run.cluster.connect(leader).await?;
    paths_as_names(run, &broker, &target).await;
    system_topics(run, &broker).await;
    drop(fault);

    let now = foreign_files(run)?;
    run.require(now == before, || {
        let names: Vec<_> = now.keys().collect();
        format!("files outside the data directories changed: {names:?}")
    });
    require_only_own_files_open(run, leader)?;
    neighbour.require_progress("after the commands").await?;
    neighbour.end(run).await
}

/// Opens a connection without admin rights. A loopback client has those rights, unless its PROXY
/// header names another machine.
async fn connect_as_stranger(to: SocketAddr) -> Result<Connection> {
    let (read, mut write) = TcpStream::connect(to).await?.into_split();
    let header = format!("PROXY TCP4 {STRANGER} {} 40000 {}\r\n", to.ip(), to.port());
    write.write_all(header.as_bytes()).await?;
    Ok(Connection::over(read, write, to, CLIENT_LIMIT))
}

/// RocketMQ admin request codes that are restricted or not supported.
const COMMANDS: &[(i32, &str)] = &[
    (25, "update the broker's configuration"),
    (43, "get all consumer offsets"),
    (45, "get all delay offsets"),
    (100, "put a name server's key"),
    (103, "register a broker"),
    (104, "unregister a broker"),
    (200, "update a subscription group"),
    (205, "wipe a broker's write permission"),
    (207, "delete a subscription group"),
    (220, "reset a client's offsets"),
    (222, "invoke a reset of offsets"),
    (306, "clean expired queues"),
    (316, "clean unused topics"),
    (318, "update the name server's configuration"),
    (329, "delete expired log files"),
    (901, "notify of a new minimum broker id"),
    (1001, "controller: alter the in-sync set"),
    (1002, "controller: elect a master"),
    (1003, "controller: register a broker"),
    (1009, "controller: update its configuration"),
    (1010, "controller: get its configuration"),
    (1011, "controller: clean a broker's data"),
    (2003, "membership: append"),
    (2010, "membership: transfer the lead"),
    (3001, "create a user"),
    (3006, "create an access rule"),
];

/// Sends each admin command with the parameters of known exploits, and requires a rejection.
async fn require_no_administration(run: &mut Run, to: &Connection, port: &str, target: &Path) {
    let path = target.join("written").display().to_string();
    let body = format!(
        "rocketmqHome={path}\nfilterServerNums=5\nbrokerConfigPath={path}\nconfigStorePath={path}\n\
         kvConfigPath={path}\nstorePathRootDir={path}\nbrokerName=;touch {path};\n"
    );
    for (request, what) in COMMANDS {
        let frame = Frame::request(*request)
            .with("configPath", &path)
            .with("namespace", "../..")
            .with("key", &path)
            .with("value", &path)
            .with("group", "g")
            .with("topic", TOPIC)
            .with("brokerName", "broker-a")
            .with_body(body.clone());
        let answer = to.request(frame).await;
        let refused = answer.as_ref().is_ok_and(|reply| {
            let reported = String::from_utf8_lossy(&reply.body).into_owned() + reply.remark_text();
            [code::NOT_SUPPORTED, code::NO_PERMISSION].contains(&reply.code)
                && !reported.contains("storePath")
                && !reported.contains(&*run.dir.to_string_lossy())
        });
        run.require(refused, || {
            format!("{port}: {request} ({what}) was answered with {answer:?}")
        });
    }
}

/// Uses paths as topics, groups and keys. A name from a client must never become a file name.
async fn paths_as_names(run: &mut Run, to: &Connection, target: &Path) {
    let absolute = target.join("written").display().to_string();
    for name in [
        "../../../../tmp/written",
        "..",
        "a/b",
        "/etc/passwd",
        "a\0b",
        &absolute,
    ] {
        let created = to.create_topic(&Topic::new(name, 1)).await;
        let message = Message::new(name, 0, "k", &b"x"[..]);
        let sent = to.send(&message, &SendOptions::default()).await;
        // Both requests use the name as a topic. It is tried as a group below.
        let both = matches!(created, Err(WireError::Code { .. }))
            && matches!(
                sent,
                SendOutcome::Fail { .. } | SendOutcome::Info { code: Some(_), .. }
            );
        run.require(both, || {
            format!("topic {name:?}: created {created:?}, sent {sent:?}")
        });
        // The broker may accept such a group, as RocketMQ does. The later comparison of files
        // detects any effect.
        let member = Consumer::new(name, TOPIC, "*", 1);
        let _answer = to.heartbeat("evil", &[name], &[member]).await;
        let _answer = to.commit_offset(name, TOPIC, 0, 1).await;
    }
    // A message key is free text and must not be interpreted as a path.
    let message =
        Message::new(KEYS_TOPIC, 0, &absolute, &b"x"[..]).with_property("KEYS", &absolute);
    let sent = to.send(&message, &SendOptions::default()).await;
    let answered = !matches!(sent, SendOutcome::Info { code: None, .. });
    run.require(answered, || {
        format!("a message with a path for a key: {sent:?}")
    });
}

/// Requires that system topics cannot be deleted or overwritten.
async fn system_topics(run: &mut Run, to: &Connection) {
    for name in [
        "SCHEDULE_TOPIC_XXXX",
        "TBW102",
        "DefaultCluster",
        "broker-a",
        "OFFSET_MOVED_EVENT",
        "",
    ] {
        let deleted = to.delete_topic(name).await;
        let created = to.create_topic(&Topic::new(name, 1)).await;
        let refused = |answer| matches!(answer, &Err(WireError::Code { .. }));
        run.require(refused(&deleted) && refused(&created), || {
            format!("{name:?}: deleted {deleted:?}, created {created:?}")
        });
    }
}

/// Requires that the node has only its own files open and has no child process.
fn require_only_own_files_open(run: &mut Run, at: usize) -> Result {
    let pid = run.cluster[at].pid()?;
    let log = run.dir.join(format!("n{at}.log"));
    let mut open = usage::open_files(pid)?;
    open.retain(|file| !file.starts_with(&run.cluster[at].store) && *file != log);
    let children = usage::children(pid)?;
    run.require(open.is_empty() && children.is_empty(), || {
        format!("n{at} has foreign files {open:?} open and has child processes {children:?}")
    });
    Ok(())
}

/// Returns the files in the run directory, with their content, except for the history and the
/// nodes' data and logs.
fn foreign_files(run: &Run) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut own = vec![run.dir.join("history.jsonl")];
    for at in 0..3 {
        own.push(run.cluster[at].store.to_owned());
        own.push(run.dir.join(format!("n{at}.log")));
    }
    let mut files = BTreeMap::new();
    let mut open = vec![run.dir.clone()];
    while let Some(dir) = open.pop() {
        for entry in fs_err::read_dir(&dir).map_err(invalid)? {
            let path = entry.map_err(invalid)?.path();
            if own.contains(&path) {
                continue;
            }
            if path.is_dir() {
                open.push(path);
            } else {
                let content = fs_err::read(&path).map_err(invalid)?;
                files.insert(path, content);
            }
        }
        files.insert(dir, Vec::new());
    }
    Ok(files)
}
