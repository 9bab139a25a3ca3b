use quorumlog_raft::env::faulty::FaultyFiles;

use super::RecordedRole::{Master, Slave};
use super::*;

const SYNC: &str = "brokerRole=SYNC_MASTER\ninSyncReplicas=2";
const ADAPTIVE: &str =
    "brokerRole=SYNC_MASTER\ninSyncReplicas=2\nminInSyncReplicas=1\nenableAutoInSyncReplicas=true";
const ASYNC: &str = "brokerRole=ASYNC_MASTER";
const SLAVE: &str = "brokerRole=SLAVE\nbrokerId=1";
const VOTER: &str = "enableDLegerCommitLog=true\ndLegerGroup=g\ndLegerSelfId=n0\n\
                     dLegerPeers=n0-10.0.0.1:1;n1-10.0.0.2:1;n2-10.0.0.3:1";

fn config(lines: &str) -> Config {
    Config::parse(&format!("brokerIP1=127.0.0.1\n{lines}"), "test").unwrap()
}

#[test]
fn the_start_role_follows_from_the_configuration_the_previous_role_and_the_flag() {
    let wait = |seconds: Option<u64>| LearnerWait {
        timeout: seconds.map(Duration::from_secs),
        lost: [7].into(),
    };
    let sole = |seconds| StartRole::SoleVoter(wait(seconds));
    let promote = |seconds| StartRole::Promote(wait(seconds));
    let learner = || StartRole::Learner {
        leaders: BTreeMap::new(),
    };
    for (lines, previous, alone, expected) in [
        ("", None, false, sole(Some(30))),
        // Without a master role in the file there is no promotion.
        ("", Some(Slave), false, sole(Some(30))),
        (ASYNC, None, false, sole(Some(30))),
        (ASYNC, Some(Master), false, sole(Some(30))),
        (ADAPTIVE, Some(Master), false, sole(Some(30))),
        (SYNC, Some(Master), false, sole(None)),
        (SYNC, Some(Master), true, sole(Some(2))),
        (SYNC, Some(Slave), false, promote(None)),
        (ASYNC, Some(Slave), false, promote(None)),
        (SYNC, Some(Slave), true, promote(Some(2))),
        (SLAVE, None, false, learner()),
        (SLAVE, Some(Master), true, learner()),
        (VOTER, None, false, StartRole::Voter),
        (VOTER, Some(Master), false, StartRole::ExpandToVoters),
        (VOTER, Some(Slave), false, StartRole::ExpandToVoters),
    ] {
        let history = RoleHistory {
            previous,
            lost_slaves: [7].into(),
        };
        let planned = plan_start(&config(lines), &history, alone, None);
        assert_eq!(planned, expected, "{lines:?} after {previous:?}, {alone}");
    }
}

#[test]
fn a_slave_starts_with_its_master_and_a_learner_with_the_voters() {
    let master = (3, "10.0.0.3:10912".to_string());
    let history = RoleHistory::default();
    let planned = plan_start(&config(SLAVE), &history, false, Some(master.clone()));
    let leaders = [master].into();
    assert_eq!(planned, StartRole::Learner { leaders });

    let voters = "10.0.0.1:9878;10.0.0.2:9878;10.0.0.3:9878";
    let learner = Config {
        role: Some(BrokerRole::Learner),
        controllers: Some(voters.to_string()),
        ..config("")
    };
    let leaders = controller_voters(voters);
    assert_eq!(leaders.len(), 3);
    let planned = plan_start(&learner, &history, false, None);
    assert_eq!(planned, StartRole::Learner { leaders });
}

#[test]
fn the_recorded_role_is_read_back_after_a_power_loss() {
    let disk = FaultyFiles::new(1);
    let env = Env {
        files: Arc::new(disk.clone()),
        ..Env::real()
    };
    let files = RoleFiles::new(&env, Path::new("/node"));
    for (role, expected) in [
        (None, None),
        (Some(BrokerRole::Learner), None),
        (Some(BrokerRole::Slave { broker_id: 1 }), Some(Slave)),
        (Some(BrokerRole::Master), Some(Master)),
    ] {
        files.record_role(role).unwrap();
        disk.power_cycle();
        assert_eq!(files.read().previous, expected, "{role:?}");
    }
}
