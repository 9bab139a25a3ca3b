use quorumlog_runtime::env::faulty::FaultyFiles;
use quorumlog_runtime::env::recorded::Samples;
use quorumlog_store::read_file;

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
    let master = |is_promotion, accepts_loss, seconds: Option<u64>| {
        StartRole::Master(MasterClaim {
            is_promotion,
            accepts_loss,
            patience: seconds.map(Duration::from_secs),
        })
    };
    for (lines, previous, alone, expected) in [
        ("", None, false, StartRole::Voter),
        // Without a master role in the file there is no promotion.
        ("", Some(Slave), false, master(false, false, Some(30))),
        (ASYNC, None, false, master(false, false, Some(30))),
        (ASYNC, Some(Master), false, master(false, false, Some(30))),
        (
            ADAPTIVE,
            Some(Master),
            false,
            master(false, false, Some(30)),
        ),
        (SYNC, Some(Master), false, master(false, false, None)),
        (SYNC, Some(Master), true, master(false, true, None)),
        (SYNC, Some(Slave), false, master(true, false, None)),
        (ASYNC, Some(Slave), false, master(true, false, None)),
        (SYNC, Some(Slave), true, master(true, true, None)),
        (SLAVE, None, false, StartRole::Slave),
        (SLAVE, Some(Master), true, StartRole::Slave),
        (VOTER, None, false, StartRole::Voter),
        (VOTER, Some(Master), false, StartRole::ExpandToVoters),
        (VOTER, Some(Slave), false, StartRole::ExpandToVoters),
    ] {
        let planned = plan_start(&config(lines), &RoleHistory { previous, alone });
        assert_eq!(planned, expected, "{lines:?} after {previous:?}, {alone}");
    }
}

#[test]
fn a_learner_starts_with_the_voters() {
    let voters = "10.0.0.1:9878;10.0.0.2:9878;10.0.0.3:9878";
    let learner = Config {
        role: Some(BrokerRole::Learner),
        controllers: Some(voters.to_string()),
        ..config("")
    };
    let leaders = controller_voters(voters);
    assert_eq!(leaders.len(), 3);
    let planned = plan_start(&learner, &RoleHistory::default());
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
        assert_eq!(files.take().unwrap().previous, expected, "{role:?}");
    }
    // An acceptance of loss applies to one start.
    files.request_promotion(true).unwrap();
    for alone in [true, false] {
        disk.power_cycle();
        let history = files.take().unwrap();
        assert_eq!((history.previous, history.alone), (Some(Slave), alone));
    }
}

#[test]
fn the_role_files_are_frozen() {
    let env = Env {
        files: Arc::new(FaultyFiles::new(1)),
        ..Env::real()
    };
    let (dir, mut samples) = (Path::new("/node"), Samples::default());
    let mut add = |name: &str| samples.add(name, &read_file(&*env.files, &dir.join(name)).unwrap());
    let files = RoleFiles::new(&env, dir);
    for role in [BrokerRole::Slave { broker_id: 1 }, BrokerRole::Master] {
        files.record_role(Some(role)).unwrap();
        add("brokerRole");
    }
    files.request_promotion(true).unwrap();
    add("brokerRole");
    add("alone");
    samples.assert_recorded("level-1/role-files.txt");
}
