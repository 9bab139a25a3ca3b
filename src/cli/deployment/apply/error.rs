//! The reasons why a run is refused, or ends early.

use quorumlog_api::version::OLDEST_PEER;
use quorumlog_store::space::SpaceError;

use super::machines::HostError;
use crate::client::RequestError;
use crate::deployment::error::FolderError;
use crate::deployment::revision::Revision;

/// The message states the cause, and then the action for the operator.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApplyError {
    #[error(transparent)]
    Folder(#[from] FolderError),
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error("{0}. Correct the cause, and repeat the command")]
    Request(#[from] RequestError),
    #[error(
        "the package is for {package}, but {host} has {own}. Name the right file in `package`. For \
         mixed machines, omit that field, and install the packages yourself"
    )]
    Architecture {
        host: String,
        own: String,
        package: String,
    },
    #[error("the package is on hold on {0}. Run `ssh {0} sudo apt-mark unhold quorumlog`")]
    Held(String),
    #[error(
        "{file} on {host} has other content than this tool installed.{differences}\nPut the edit \
         into cluster.yaml, or discard it with --overwrite"
    )]
    Edited {
        host: String,
        file: String,
        differences: String,
    },
    #[error(
        "{what} differs on {host}, and cannot change one node at a time. See docs/guides/{page}"
    )]
    CannotRoll {
        host: String,
        what: &'static str,
        page: &'static str,
    },
    #[error(
        "{0} has a newer certificate than this folder. Get the current folder from the other \
         admin, or pass --renew-certificate"
    )]
    OldCertificate(String),
    #[error(
        "cluster.yaml has not seen the revision {latest} of the hosts, and could undo its changes. \
         Get the current file from Git or from the other admin, or with `ssh {host} sudo cat \
         /etc/quorumlog/installed/cluster.yaml`. Also compare secrets.conf and restic/. After \
         you have merged the changes, or to undo them on purpose, set `revision: {latest}`"
    )]
    Outdated { host: String, latest: Revision },
    #[error(
        "{group} would delete messages that it keeps now, even unread messages, because of {keys}. \
         Restore the earlier values, or confirm with --allow-deletion"
    )]
    UnconfirmedDeletion { group: String, keys: String },
    #[error(
        "only forced deletion keeps the disks of {0} from filling, and the new version has it off \
         by default, so the group would refuse sends. Enlarge the disks, or lower \
         fileReservedTime. To go on deleting unread messages, add `cleanFileForciblyEnable: true` \
         to the keys, and pass --allow-deletion"
    )]
    DependsOnForcedDeletion(String),
    #[error("node/server.pem has no certificate. Restore it from another admin, or from a host")]
    NoCertificate,
    #[error(
        "the certificate is valid from {start} to {end}, but the hosts have the time {now}. \
         If that time is right, pass --renew-certificate"
    )]
    InvalidCertificate {
        start: String,
        end: String,
        now: String,
    },
    #[error(
        "this machine has the time {own}, but the hosts have {hosts}. Clients could reject a \
         certificate from this machine. Correct the clocks, and repeat the command"
    )]
    WrongClock { own: String, hosts: String },
    #[error(
        "--skip names most hosts of {0}, or all its data nodes. Use --render-only, and run the \
         script `install` of a host's folder on that host"
    )]
    TooManySkipped(String),
    #[error(
        "a change of the voters needs the host of {0}. Restore its SSH access, or replace that \
         machine first: docs/guides/changes.md#replace-a-machine"
    )]
    NeedsHost(String),
    #[error("the hosts keep changing during this run. Check `quorumlog status`, and repeat it")]
    Unsteady,
    #[error(
        "{0} has no automatic failover, so a restart stops writes. Accept that with \
         --force-restart, or follow docs/guides/runbooks.md#restart-a-group with the files from \
         --render-only"
    )]
    NeedsPromotion(String),
    #[error(
        "{group} allows no maintenance: {cause}\nIf this change ends the outage, pass \
         --force-restart"
    )]
    Unavailable { group: String, cause: String },
    #[error("this command runs on {0}, and would end with its reboot. Run it on another machine")]
    RebootsItself(String),
    #[error(
        "only DLedger mode can change its members while it runs. For {0}, see \
         docs/guides/runbooks.md#move-nodes-to-new-addresses or docs/guides/runbooks.md#add-a-slave"
    )]
    FixedMembers(String),
    #[error(
        "{owner} has version {version}, and this command works only with {OLDEST_PEER} or later. \
         Upgrade to {OLDEST_PEER} first, with that version's program. Or stop all nodes of the \
         group, and name a later `package`. See docs/guides/upgrades.md#from-an-earlier-release"
    )]
    TooOld { owner: String, version: String },
    #[error(
        "{host} has no backup script that version {version} can run with the present `backup` of \
         cluster.yaml. Restore the earlier `backup`, or run this command with the program of \
         version {version}, which writes that script. To upgrade instead, name a later `package`"
    )]
    NoFormerScript { host: String, version: String },
    #[error(
        "the id of {0} belongs or belonged to another machine. Give the new machine an unused id"
    )]
    ReusedId(String),
    #[error(
        "{0} has a data directory, but is no member. Move /var/lib/quorumlog/store to a safe place"
    )]
    ForeignData(String),
    #[error(
        "{host} has the data of the removed member {id}. Run `ssh {host} sudo systemctl disable \
         --now quorumlog`, and move /var/lib/quorumlog/store there to a safe place"
    )]
    FormerMember { host: String, id: String },
    #[error(
        "{0} has data from before a restore or a recovery, and cannot rejoin. Run `ssh {0} sudo mv \
         -T /var/lib/quorumlog/store /var/lib/quorumlog/store.fenced`, and pass --replace {0}"
    )]
    Fenced(String),
    #[error(
        "{group} rejects the admin: {cause}\nIf the password has changed, write it into the \
         folder's client.conf. If it is lost, see docs/guides/changes.md#lost-files. Otherwise \
         check adminWhitelist and clientWhitelist"
    )]
    Denied { group: String, cause: String },
    #[error("cluster.yaml lacks the member {0}. Restore its entry, or confirm with --remove {1}")]
    UnconfirmedRemoval(String, String),
    #[error(
        "{0} is a voter without a data directory. Mount its disk, or confirm with --replace {1}"
    )]
    UnconfirmedReplacement(String, String),
    #[error("{0} would have too few voters with data. Change fewer machines at a time")]
    TooManyChanges(String),
    #[error(
        "{0} is down, and the change needs it. Start that machine and its node, or see \
         docs/guides/changes.md#replace-a-machine"
    )]
    Down(String),
    #[error(
        "{0} is in a maintenance that this tool did not begin. When that work is done, run \
         `quorumlog maintenance end {1}`"
    )]
    InMaintenance(String, String),
    #[error(
        "{group} cannot be changed without a leader: {cause}\nIf new keys end the outage, pass \
         --force-restart. Otherwise restore the description that it runs with, or see \
         docs/guides/runbooks.md. For a recovery, --no-start installs the files of a stopped group"
    )]
    NoLeader { group: String, cause: String },
    #[error(
        "no host of {0} has its data, so the group would start empty under its old name. Mount the \
         disks, restore a backup with `quorumlog restore --replace-group`, or import RocketMQ's store. To start \
         without data, pass --empty"
    )]
    WouldStartEmpty(String),
    #[error("{0} is a master without its data. Follow docs/guides/runbooks.md#on-a-master")]
    EmptyMaster(String),
    #[error(
        "{0} runs version {1}, and not that of the package. Check `systemctl cat quorumlog` there"
    )]
    OtherProgram(String, String),
    #[error("this run has no lock on a majority of {0}. Check the hosts, and repeat the command")]
    LockLost(String),
    #[error(
        "{node} keeps running, and is back in service: {cause}\nIf this change repairs the other \
         nodes, pass --force-restart"
    )]
    NotSafeToStop { node: String, cause: String },
    #[error("{node} keeps running: {cause}")]
    NotSpare { node: String, cause: String },
    #[error(
        "{0} has not returned from its reboot: {1}\nCheck its console. When it runs, repeat the \
         command"
    )]
    NotRebooted(String, String),
    #[error(
        "{source}\n{node} stays in maintenance until a run completes, or until you run \
         `quorumlog maintenance end {name}`"
    )]
    LeftInMaintenance {
        source: Box<ApplyError>,
        node: String,
        name: String,
    },
    #[error(
        "{node} is not ready: {cause}\nThe run has stopped here. Read `journalctl -u quorumlog` on \
         that machine. Then correct or restore cluster.yaml, and repeat the command"
    )]
    NotReady { node: String, cause: String },
    #[error(
        "the hosts have their changes, but {group} is not healthy: {cause}\nCorrect the cause, and \
         repeat the command"
    )]
    Unhealthy { group: String, cause: String },
    #[error(
        "the hosts have their changes, but a node or the address of {group} is unreachable: \
         {cause}\nCheck the firewall, and `journalctl -u quorumlog -u keepalived` on the hosts. \
         Then repeat the command"
    )]
    Unreachable { group: String, cause: String },
    #[error("no group fences {0}. `quorumlog status` names the fenced addresses")]
    NotFenced(String),
}

/// The errors that only a restore has.
#[derive(Debug, thiserror::Error)]
pub(super) enum RestoreError {
    #[error("cluster.yaml has no group with that name. Correct --broker-name")]
    UnknownGroup,
    #[error(
        "{0} needs a `backup` in cluster.yaml whose node is not skipped, and is no slave. That \
         node's host must reach the backups. To leave the group out, name another with --broker-name"
    )]
    NoNode(String),
    #[error(
        "the storage has no verified backup of {0}. Check its mount, and the `backup` of the group in \
         cluster.yaml"
    )]
    NoBackups(String),
    #[error("{0} has no such backup. Pass a time or an id from the list with --backup")]
    NoBackup(String),
    #[error("several backups of {0} began at that time. Pass an id from the list with --backup")]
    AmbiguousTime(String),
    #[error(
        "the backups of {0} belong to several histories, as after a restore or a trial. The newest \
         may not be yours. Choose one from the list with --backup"
    )]
    SeveralHistories(String),
    #[error(
        "the clock of {0} is behind the generation {1}, whose machines the restored group could \
         not fence. Correct the clock, or restore a backup of that generation. If its machines can \
         never return, remove its backups (docs/guides/changes.md#backups-of-another-history)"
    )]
    ClockBehind(String, String),
    #[error(
        "an old member of the group is running on {0}. To try a backup, restore cluster.yaml, and \
         use --rehearse. To replace the group, stop its nodes first"
    )]
    OldGroupRuns(String),
    #[error(
        "{0} is a machine of this cluster, is fenced, or has the data of a node. Name a spare machine"
    )]
    NotSpare(String),
    #[error(
        "each of the {0} group(s) needs its own machine. Repeat --rehearse, or select one group with \
         --broker-name"
    )]
    HostPerGroup(usize),
    #[error("the backup does not fit on {0}. {1}")]
    NoRoomToRehearse(String, SpaceError),
    #[error("{0} has restored the backup, but its node is still {1}")]
    RehearsalNotReady(String, String),
    #[error(
        "{group} has data on {hosts}. The restore would replace it by the backup of {backup}, and \
         rename the directories. Confirm that with --discard. To keep the later messages, run \
         `quorumlog apply` instead, or see \
         docs/guides/runbooks.md#recover-from-the-last-surviving-node"
    )]
    HasData {
        group: String,
        hosts: String,
        backup: String,
    },
    #[error(
        "the backup does not fit beside the present data on {0}. {1}. To make room, stop the nodes, \
         and move the directories /var/lib/quorumlog/store* of each machine to another disk"
    )]
    NoSpace(String, SpaceError),
    #[error("{0} is restoring a backup. Repeat `quorumlog restore`, which then starts the group")]
    Running(String),
    #[error(
        "a restore of {group} has renamed data, and has not ended. To finish it, repeat `quorumlog \
         restore`. To return to the earlier data instead, run these commands, and repeat this \
         one:{commands}"
    )]
    Unfinished { group: String, commands: String },
    #[error(
        "the restore on {host} has failed:\n{log}\nAll nodes stay stopped. Correct the cause and \
         repeat the command, or choose another backup with --backup. To return to the earlier \
         data, run `quorumlog apply`, which shows the commands"
    )]
    Failed { host: String, log: String },
}
