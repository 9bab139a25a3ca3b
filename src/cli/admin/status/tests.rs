use super::nodes::leader;
use super::*;

const LEADER: &str = r#"{"group":"G","name":"n1","role":"leader","term":7,"leader":"n1",
    "ready":true,"appended":120,"durable":119,"committed":118,"applied":118,
    "end_position":5000,"applied_position":4900,"lease_ms":300,"since_quorum_ms":12,
    "replicas":[{"name":"n0","label":"n0","in_sync":true,"matched":118,"last_answer_ms":9},
        {"name":"n2","label":"n2","in_sync":false}],
    "in_sync":2,"mode":"DLedger","outages":{"total_ms":7420,"last_ms":420,"current_ms":0},
    "send_results":{"SEND_OK":7,"REFUSED":1,"OTHER":0},
    "setting_changes":["n1: flushDiskType SYNC_FLUSH -> ASYNC_FLUSH"]}"#;
const FOLLOWER: &str = r#"{"group":"G","name":"n0","role":"follower","term":7,"leader":"n1",
    "ready":false,"appended":118,"durable":118,"applied":117,
    "end_position":4900,"applied_position":4800,"lease_ms":300,"send_results":{"SEND_OK":2}}"#;

fn decode(body: &[u8]) -> Result<NodeReport, ClientError> {
    of_quorumlog(serde_json::from_slice(body).unwrap())
}

fn node(address: &str, body: &str) -> NodeStatus {
    NodeStatus {
        address: address.into(),
        report: Ok(decode(body.as_bytes()).unwrap()),
    }
}

fn unreachable(address: &str) -> NodeStatus {
    NodeStatus {
        address: address.into(),
        report: Err(RequestError {
            servers: address.into(),
            source: ClientError::Timeout(TIMEOUT),
        }),
    }
}

fn member(name: &str, address: &str, broker_id: u64, votes: bool) -> Member {
    Member {
        name: name.into(),
        label: name.into(),
        broker_id: Some(broker_id),
        address: Some(address.into()),
        votes,
        is_witness: false,
        in_maintenance: false,
        report: None,
    }
}

#[test]
fn the_default_name_servers_are_used_without_options() {
    use clap::Parser;

    #[derive(Parser)]
    struct Alone {
        #[command(flatten)]
        args: StatusArgs,
    }
    let servers = |words: &[&str]| {
        let words = ["status"].iter().chain(words);
        Alone::try_parse_from(words).map(|alone| alone.args.servers)
    };
    let default = servers(&[]).unwrap();
    assert_eq!(
        (default.namesrv.as_str(), default.broker.len()),
        (client::default_name_servers(), 0)
    );
    assert_eq!(servers(&["--broker", "h:1,h:2"]).unwrap().broker.len(), 2);
    assert!(servers(&["--broker", "h:1", "--namesrv", "h:2"]).is_err());
}

#[test]
fn a_group_with_a_leader_a_follower_and_a_dead_node_is_shown() {
    let nodes = [
        node("h:2", LEADER),
        node("h:1", FOLLOWER),
        unreachable("h:3"),
    ];
    assert_eq!(
        render(&nodes, &[member("n2", "h:3", 3, true)], true),
        "\
NODE  ADDRESS  ROLE      STATE        TERM  LEADER  APPENDED  DURABLE  COMMITTED  APPLIED  END   \
         LAG
n0    h:1      follower  catching up  7     n1      118       118      -          117      4900  \
         100 B
n1    h:2      leader    serving      7     n1      120       119      118        118      5000  0 \
         B
n2    h:3      -         unreachable  -     -       -         -        -          -        -     -

group G, mode DLedger: n1 is the leader in term 7, lease valid (last quorum response 12 ms ago, \
         lease duration 300 ms)
  n0: durable up to index 118, last response 9 ms ago
  n2: progress unknown, no response yet
  in-sync replicas: 2
time without writes: 7.4 s in total, 0.4 s in the latest outage
send results since the nodes started: 1 REFUSED, 9 SEND_OK
audit: n1: flushDiskType SYNC_FLUSH -> ASYNC_FLUSH
unreachable: h:3: no response within 2s
"
    );
}

#[test]
fn master_slave_mode_is_shown_in_its_own_terms() {
    let slave = r#"{"master_slave":true,"name":"n2","role":"learner","broker_id":1,
        "term":9007199254740993,"epoch":2,"end_position":4900,"group":"G","mode":"master/slave",
        "outages":{"total_ms":1000,"last_ms":1000,"current_ms":6000}}"#;
    let nodes = [node("h:1", slave), unreachable("h:2")];
    assert_eq!(
        render(&nodes, &[member("n1", "h:2", 0, true)], true),
        "\
brokerId  ADDRESS  ROLE    STATE        EPOCH  APPENDED  DURABLE  COMMITTED  APPLIED  END   LAG
0         h:2      master  unreachable  -      -         -        -          -        -     -
1         h:1      slave   no master    2      -         -        -          -        4900  -

group G, mode master/slave
no master: writes fail until the master returns or a slave is promoted \
         (docs/guides/runbooks.md#promote-a-slave)
time without writes: 7.0 s in total, 6.0 s in the current outage
send results since the nodes started: none
unreachable: h:2: no response within 2s
"
    );
}

#[test]
fn a_witness_is_shown_with_its_tail_and_also_while_it_is_down() {
    let witness = r#"{"name":"n2",
        "witness":{"bytes":3145728,"available_bytes":9437184,"seconds_left":90}}"#;
    let text = render(&[node("h:2", LEADER), node("h:3", witness)], &[], false);
    let line = "witness n2: tail 3.00 MiB, room for 9.00 MiB more, full in 2 min";
    assert!(text.contains(line), "{text}");
    let down = Member {
        is_witness: true,
        ..member("n2", "h:3", 3, true)
    };
    let group = GroupStatus {
        reasons: Vec::new(),
        notes: Vec::new(),
        probes: BTreeMap::new(),
        name: String::new(),
        state: Some(State::Degraded),
        summary: String::new(),
        nodes: vec![node("h:2", LEADER)],
        members: vec![down],
        indirect: Vec::new(),
        others: generations::Others::new(),
    };
    let rows = output::to_json(&group.json(&Across::default()));
    assert_eq!(rows[1]["node"], "n2");
    assert_eq!(rows[1]["health"], "degraded");
    let text = group.text(false);
    assert!(text.contains("witness  unreachable"), "{text}");
}

#[test]
fn the_json_has_the_remaining_time_of_a_catch_up() {
    let leader = LEADER.replace(r#""in_sync":false"#, r#""catch_up_seconds":90"#);
    let object = output::to_json(&NodeFields::of(&node("h:2", &leader)));
    assert!(object["replicas"][0]["catch_up_seconds"].is_null());
    assert_eq!(object["replicas"][1]["catch_up_seconds"], 90);
}

#[test]
fn a_missing_leader_is_reported() {
    let follower = FOLLOWER.replace(r#""leader":"n1""#, r#""leader":null"#);
    let text = render(&[node("h:1", &follower), unreachable("h:2")], &[], true);
    assert!(text.contains("no leader: writes are rejected"), "{text}");
    assert!(text.contains("none"), "{text}");
}

#[test]
fn an_expired_lease_is_reported() {
    let old = LEADER.replace(":12,", ":900,");
    let text = render(&[node("h:2", &old)], &[], true);
    assert!(
        text.contains("lease EXPIRED (last quorum response 900 ms ago"),
        "{text}"
    );
    assert!(!decode(old.as_bytes()).unwrap().has_majority());
    assert!(decode(LEADER.as_bytes()).unwrap().has_majority());
}

#[test]
fn nodes_that_are_missing_from_the_name_server_are_queried_too() {
    let addresses = r#""addresses":["h:1","h:2","h:3"],"group":"G""#;
    let leader = LEADER.replace(r#""group":"G""#, addresses);
    assert_eq!(missing(&[node("h:2", &leader)]), ["h:1", "h:3"]);
    assert!(missing(&[node("h:2", LEADER)]).is_empty());
}

#[test]
fn a_node_behind_a_group_address_is_listed_once_under_its_own_address() {
    let at = |body: &str, address| body.replacen('{', &format!(r#"{{"address":"{address}","#), 1);
    let (leading, following) = (at(LEADER, "h:2"), at(FOLLOWER, "h:1"));
    let members = [Member {
        report: decode(leading.as_bytes()).ok(),
        ..member("n1", "h:2", 0, true)
    }];
    let mut nodes = vec![
        node("balancer:1", &following),
        node("h:1", &following),
        unreachable("h:2"),
    ];
    assert_eq!(complete(&mut nodes, &members).len(), 1);
    assert_eq!(
        Vec::from_iter(nodes.iter().map(|node| &*node.address)),
        ["h:1", "h:2"]
    );
    assert!(leader(&nodes).is_some());
}

#[test]
fn the_table_agrees_with_the_summary_after_an_election() {
    let elected = LEADER.replacen('{', r#"{"address":"h:2","#, 1);
    let candidate = elected.replace(r#""role":"leader""#, r#""role":"candidate""#);
    let members = [Member {
        report: decode(elected.as_bytes()).ok(),
        ..member("n1", "h:2", 0, true)
    }];
    let mut nodes = vec![node("h:2", &candidate)];
    assert!(complete(&mut nodes, &members).is_empty());
    let text = render(&nodes, &members, true);
    assert!(!text.contains("no leader"), "{text}");
}

#[test]
fn a_new_leader_has_a_majority_if_it_accepts_sends() {
    let mut new = decode(LEADER.as_bytes()).unwrap();
    new.leading.since_quorum_ms = None;
    assert!(new.has_majority());
    new.leading.refuses = Some("the leader is changing".into());
    assert!(!new.has_majority());
}

#[test]
fn the_leader_with_the_highest_term_is_selected() {
    let old = LEADER
        .replace(r#""term":7"#, r#""term":6"#)
        .replace(r#""name":"n1""#, r#""name":"n2""#);
    let nodes = [node("h:3", &old), node("h:2", LEADER)];
    assert_eq!(leader(&nodes).map(|l| &*l.name), Some("n1"));
    assert_eq!(leader(&nodes[..1]).map(|l| &*l.name), Some("n2"));
    assert!(leader(&[node("h:1", FOLLOWER)]).is_none());
}

#[test]
fn runtime_info_of_a_rocketmq_broker_is_not_a_node_report() {
    assert!(decode(br#"{"table":{"putTps":"0 0 0"}}"#).is_err());
    assert!(decode(b"{}").is_err());
    assert!(serde_json::from_slice::<NodeReport>(b"[]").is_err());
}
