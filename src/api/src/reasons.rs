//! The table of all [`Reason`] codes.
//!
//! The codes and the names of their values appear in `/status.json`, so they never change. The
//! texts may change. A finding is a clause, and an action consists of whole sentences. The web page
//! has a translation of each code in `zh-CN-reports.js`, and shows the English text of a code
//! that is missing there.

use std::collections::BTreeMap;
use std::fmt::Display;

use serde::Serialize;
use serde_json::json;

use super::reason::Reason;

/// Defines a constructor for each row. A second text applies if a list has several items.
macro_rules! reasons {
    ($($code:ident($($value:ident),*) = $text:literal $(| $plural:literal)?;)+) => {
        $(
            #[doc = concat!("Returns the reason \"", $text, "\"")]
            pub fn $code($($value: impl Display + Serialize),*) -> Reason {
                let reason = Reason {
                    code: stringify!($code).into(),
                    values: BTreeMap::from([$((stringify!($value).into(), json!($value))),*]),
                    text: format!($text),
                };
                $(if reason.is_plural() {
                    return Reason { text: format!($plural), ..reason };
                })?
                reason
            }
        )+

        /// Each code with its text.
        #[cfg(test)]
        const ALL: &[(&str, &str)] = &[$((stringify!($code), $text)),+];
    };
}

reasons! {
    // A text without a code of its own, such as an error message.
    other(detail) = "{detail}";

    // The writes of a group.
    leads(node, in_sync, members) = "{node} leads, {in_sync} of {members} in sync";
    accepts_writes(node, in_sync, members) =
        "{node} accepts writes, {in_sync} of {members} in sync";
    lacks_slaves() = "sends return SLAVE_NOT_AVAILABLE";
    await_slaves() = "Sends return SEND_OK again when enough replicas are in sync.";
    slaves_missing(count) = "totalReplicas expects {count} more slave(s)";
    start_slaves() = "Start the slaves with the same brokerName, or lower totalReplicas.";
    writes_refused(cause) = "writes are refused because {cause}";
    leader_not_reached(node) = "this node cannot connect to {node}, which leads";
    try_other_nodes() = "Other nodes may accept writes.";
    no_master() = "there is no master";
    history_without_leader() = "the nodes with this node's history have no leader";
    majority_lost(reachable, voters, needed) =
        "the majority is lost ({reachable} of {voters} nodes, {needed} are needed)";
    await_majority() =
        "Writes resume automatically when a majority is reachable again. If a node logs an \
         input/output error, stop it, unmount its file system and mount it again. If a node \
         cannot start, see docs/guides/runbooks.md.";
    majority_empty(nodes) = "{nodes} have lost their data, and are a majority";
    recover_survivor() =
        "Waiting does not help. If their volumes or disks still exist, attach them again. \
         Otherwise see docs/guides/runbooks.md#recover-from-the-last-surviving-node.";
    no_full_log() = "no running data node has the log before the tail of the witness";
    await_data_node() = "The group waits for the other data node. Do not delete its data.";
    passing_tail(node, bytes) =
        "the witness {node} is passing its tail to a data node ({bytes} bytes are left)";
    await_tail() = "Writes resume afterwards. Stop no node meanwhile.";
    no_leader() = "no leader is reachable";
    election_obstacle(node, detail) = "{node} {detail}";
    await_election() =
        "An election takes about a second. If this persists, see \
         docs/guides/failover.md#conditions-for-a-leader.";
    leader_changing(title) = "the {title} is changing";
    read_only() = "brokerPermission does not allow writes (see `quorumlog broker-group resume`)";
    too_few_replicas(detail) = "{detail}";
    no_space(detail) = "{detail}";
    blocked_by_witness() =
        "the disk of the witness is full, and a data node is down or behind. Start that node \
         and let it catch up, or free disk space on the witness";

    // The problems of members, each followed by its action.
    unreachable(nodes) = "{nodes} is unreachable" | "{nodes} are unreachable";
    start_nodes(nodes) = "Start {nodes}, or check the network.";
    report_missing(nodes) =
        "{nodes} responds to the leader but has sent no status in time"
        | "{nodes} respond to the leader but have sent no status in time";
    check_bandwidth(nodes) =
        "Check the bandwidth, the latency and the firewall of the link to {nodes}.";
    forked(nodes) =
        "{nodes} has a log with a different history"
        | "{nodes} have logs with a different history";
    choose_history(nodes) =
        "Do not delete the data of {nodes} or of any other node: each history may hold the only \
         copy of some messages. Choose one (docs/guides/runbooks.md#resolve-two-histories).";
    histories(detail) = "{detail}";
    other_state(nodes) =
        "{nodes} has applied the log with a different result than the leader"
        | "{nodes} have applied the log with a different result than the leader";
    check_versions(nodes) =
        "Check that {nodes} and the leader have the same version, and see \
         docs/reference/durability.md#state-digests.";
    disk_full(nodes) = "{nodes} has a full disk" | "{nodes} have full disks";
    free_space(nodes) = "Free disk space on {nodes}.";
    no_inodes(nodes) = "{nodes} has too few free inodes" | "{nodes} have too few free inodes";
    free_inodes(nodes) = "Delete other files on the file system of {nodes}.";
    no_disk_size(nodes) =
        "{nodes} has a file system that reports a size of 0"
        | "{nodes} have file systems that report a size of 0";
    move_data(nodes) =
        "Move the data of {nodes} to another file system, or set diskReserveBytes=0.";
    witness_full(nodes) =
        "{nodes} is a witness with a full disk"
        | "{nodes} are witnesses with full disks";
    enlarge_witness(nodes) =
        "The tail on {nodes} is deleted when all data nodes have caught up. If they cannot, \
         enlarge the disk (docs/guides/witness.md#while-a-data-node-is-down).";
    damaged(nodes) = "{nodes} has a damaged log" | "{nodes} have damaged logs";
    await_repair(nodes) =
        "The log of {nodes} is repaired automatically if another replica has the data; check \
         the disk.";
    damage(node, detail) = "On {node}, {detail}.";
    behind(nodes) = "{nodes} is behind" | "{nodes} are behind";
    await_catch_up(nodes) =
        "Stop no other node meanwhile. If the lag does not shrink, run `quorumlog doctor` on \
         {nodes}.";
    slow_nodes(nodes) = "{nodes} is slow" | "{nodes} are slow";
    sends_wait(nodes) = "sends wait for {nodes}";
    slow_leader(node) = "{node} is slow to reach any replica";
    slow_link(from, to) = "the link from {from} to {to} is slow";
    check_slow_nodes() =
        "Check the network for loss and for at least 40 Mbit/s, and check the disks \
         (docs/guides/failover.md#slow-nodes).";
    slow_disk(node) = "{node} has a slow disk";
    check_slow_disk(node) = "Remove other load from the disk of {node}, or replace that disk.";
    gave_way() =
        "this node gave up the leadership within the last 30 minutes, because its links were too \
         slow (docs/guides/failover.md#slow-nodes)";
    resyncing(nodes) = "{nodes} is resyncing" | "{nodes} are resyncing";
    await_resync(nodes) = "Stop no node until the resync of {nodes} is complete.";
    clock_skew(nodes) =
        "{nodes} has a system clock that differs from group wall time"
        | "{nodes} have system clocks that differ from group wall time";
    check_clocks(nodes) =
        "Check the time synchronization (NTP) of {nodes}, and then of the other nodes.";
    in_maintenance(node) = "{node} is in maintenance";
    end_maintenance(node) = "When the work is done, run `quorumlog maintenance end {node}`.";
    one_data_voter() = "only one voter is a data node";
    replace_witness() = "Replace a witness by a data node, or the group cannot fail over.";
    link_missing(from, to) = "{from} cannot connect to {to}";
    check_links() =
        "Check the firewall and the peer addresses of those nodes, and stop no node until then \
         (docs/guides/failover.md#one-way-links).";
    forced_deletion() = "disk usage forces the deletion of messages that have not expired";
    end_forced_deletion() =
        "Free disk space, or unread messages can be lost \
         (docs/guides/runbooks.md#free-disk-space).";

    // Replicas, and the promotion of a slave.
    single_copy() = "new messages have only one copy";
    remote_lag(node, bytes, seconds) =
        "the remote replica {node} lags by {bytes} bytes and {seconds} s";
    remote_lag_bytes(node, bytes) =
        "the remote replica {node} lags by {bytes} bytes and an unknown time";
    remote_lag_unknown(node) = "the remote replica {node} lags by an unknown amount";
    await_promotion(address) = "{address} is becoming the master.";
    promote(file, address) =
        "If the master does not return, run `quorumlog promote {file}` on {address}.";
    promote_alone(address, detail, file) =
        "{address} cannot become the master without risk: {detail}. To accept a loss of \
         messages, run `quorumlog promote --alone {file}` there.";
    promotion_blocked(address, detail) = "{address} cannot become the master: {detail}.";

    // Conflicts and generations.
    broker_conflict(detail) = "{detail}";
    name_conflict(detail) = "{detail}";
    earlier_generation_runs(own, group, address) =
        "this group is {own}, and a node of the earlier generation {group} runs at {address}. \
         Stop that node, and keep its data (see docs/guides/runbooks.md#fence-the-old-group)";
    later_generation_runs(own, group, address) =
        "this group is {own}, and a node of the later generation {group} runs at {address}. \
         Both can acknowledge messages. Stop one group, and keep its data (see \
         docs/guides/runbooks.md#fence-the-old-group)";
    other_log_runs(own, group, address) =
        "this group is {own}, and a node of {group} with another log runs at {address}. Both \
         can acknowledge messages. Stop one group, and keep its data. If that node belongs to \
         another cluster, remove its address with --dismiss (see \
         docs/guides/runbooks.md#fence-the-old-group)";
    fencing_rejected(address, own) =
        "the old member at {address} runs, and rejects the fencing calls of {own}. Stop it, or \
         check clusterSecretFile and its peerWhitelist. If that node belongs to another cluster, \
         remove its address with --dismiss (see \
         docs/guides/runbooks.md#fence-the-old-group)";
    fence_list_unreadable(detail) =
        "the file fence-list cannot be read: {detail}. Repair it (see \
         docs/guides/runbooks.md#fence-the-old-group)";
    earlier_generation_ran(group, address, own) =
        "the earlier generation {group} ran at {address} beside {own}. Send its messages again \
         (see docs/guides/runbooks.md#fence-the-old-group)";
    old_member_silent(address, own) =
        "the old member at {address} does not respond. If it runs, it may acknowledge messages \
         that {own} lacks (see docs/guides/runbooks.md#fence-the-old-group)";
    two_generations(own, group) = "this group is {own}, and nodes of {group} also run";
    isolate_rehearsal(group) =
        "Keep the addresses of {group} away from the clients of the original \
         (docs/guides/runbooks.md#rehearse-a-recovery).";
    stop_generation(group) =
        "Both generations can acknowledge messages. Stop the nodes of {group}, and keep their \
         data (docs/guides/runbooks.md#fence-the-old-group).";

    // Warnings.
    witness_backlog(node, mib, room) =
        "the witness {node} must copy up to {mib} MiB, and {room}. Let it catch up while both \
         data nodes run, or enlarge its disk (docs/guides/witness.md#size-the-disk)";
    witness_room(mib) = "it last had room for {mib} MiB";
    witness_room_unknown() = "its free space is unknown";
    one_way_dropped(count, detail) =
        "one-way requests, such as offset commits, were dropped ({count} since the start): \
         {detail}";
    unread_deleted() =
        "retention has deleted unread messages in the last hour. The web page and the log name \
         the consumer groups (docs/reference/retention.md#unread-messages)";
    deletion_frees_nothing() =
        "the disk is nearly full, and deleted segments free no space. Remove the hard links or \
         snapshots of the data directory (docs/reference/retention.md#deletions-that-free-nothing)";
    log_held(groups) =
        "the log cannot shrink, because retention keeps the unread messages of {groups}. Start \
         the consumers, or sends will be refused (docs/reference/retention.md#unread-messages)";
    group_holds(group, mib, command) =
        "{group} holds {mib} MiB of the log. To give up its unread messages, run `{command}`";
    readers_unknown(why) = "no message expires, and sends will be refused. {why}";
    more_groups_hold(count) =
        "{count} consumer groups hold the log in all. `quorumlog group list` shows their lag";
    instances_hold(count, patterns) =
        "{count} consumer groups hold the log in all, and many have one prefix. If each belongs \
         to one instance of an application, run `quorumlog config set 'disposableGroups={patterns}'`";
    groups_abandoned(count, groups) =
        "{count} abandoned consumer group(s), such as {groups}, hold no unread message until a \
         consumer returns. Delete them if they are unused (docs/reference/retention.md#unread-messages)";
    disk_too_small(hours) =
        "at the recent rate, the disk fills before its messages expire, and sends will be refused. \
         Enlarge it, or run `quorumlog config set fileReservedTime={hours}`";
    transactions_unanswered(count) =
        "at least {count} transaction(s) have no outcome after 15 checks. Repair their checkers, or \
         end them (`quorumlog transaction list`)";
    version_deletes_unread(node, version) =
        "{node} runs version {version}, which deletes unread messages while it leads";
    protection_broadcasts(groups) =
        "keep.unread does not protect the broadcasting consumers of {groups}. Set \
         consumeBroadcastEnable=false, or remove keep.unread";
    filters_conflict(groups) =
        "the members of {groups} have different filters, so their queues can pause. Give all \
         members of a group the same subscriptions (docs/reference/protocol.md#consumer-groups)";
    limit_near(key, limit, used, percent) =
        "{key}={limit} has {used} in use, which is {percent}% of the usage at which a client is \
         rejected. Use less, or raise the limit (docs/reference/limits.md)";

    // The scheduled backup.
    backup_good(node, age) = "the last good backup of {node} began {age} ago";
    backup_running(node, age, step) =
        "a backup of {node} began {age} ago, and has not finished the step {step}";
    backup_failed(step) =
        "the last backup failed in the step {step}. Read `journalctl -u quorumlog-backup`";
    backup_links_removed() =
        "the last backup failed, because the node needed the disk space of its links. Enlarge the \
         disk, retain less, or make the upload faster (docs/guides/changes.md#send-only-new-data)";
    backup_other_history(count, ids) =
        "the storage has {count} backup(s) of another history, which this group never deletes: \
         {ids}. Remove them when they are no longer needed \
         (docs/guides/changes.md#backups-of-another-history)";
    backup_node_silent(host) =
        "the age of the last backup is unknown. The node on {host} takes the backups, and does not \
         respond";
    backup_missing() = "no scheduled backup has succeeded yet";
    backup_old(hours) =
        "there is no good backup of the last {hours} hours. Read `journalctl -u quorumlog-backup`";

    // The verdict of one node. The text follows the node's name.
    node_starting() = "has not caught up since its start";
    node_behind() = "is behind the other nodes";
    node_forked() = "has a log with a different history";
    node_bypassed() = "receives no entries from the leader";
    node_full() = "has no disk space for the leader's entries";
    node_without_leader() = "does not reach a leader";
    node_without_users() = "is loading its users";

    // The names of nodes and modes.
    node(name) = "{name}";
    master() = "the master";
    master_at(address) = "the master at {address}";
    former_master_at(address) = "the former master at {address}";
    new_slave() = "a new slave";
    slave_at(id, address) = "slave {id} at {address}";
    mode_controller() = "controller";
    mode_dledger() = "DLedger";
    mode_single() = "single broker";
    mode_master_slave() = "master/slave";
    mode_asynchronous() = "master/slave (asynchronous)";
    mode_synchronous(copies) = "master/slave (synchronous, {copies} copies)";
    mode_adaptive(copies) = "master/slave (adaptive, up to {copies} copies)";
    mode_all_in_sync() = "master/slave (all in-sync replicas)";

    // The web page: other broker groups, messages and failed queries.
    group_lost() = "The name servers have lost all of its nodes. Start them, or check the network.";
    group_silent() = "No node responds. Check the nodes, the network and the cluster secret.";
    group_rejects() = "It rejects this node. Give both groups the same clusterSecretFile.";
    group_without_report() = "It sends no status report. It may be a RocketMQ broker.";
    message_cancelled() = "recalled, rolled back or discarded";
    message_awaits_commit() = "waiting for its transaction to commit";
    message_awaits_time() = "waiting for its delivery time";
    state_outdated(cause) = "this node {cause}. Open the page of another node";
    not_a_number(name) = "the parameter {name} is invalid: use a whole number";
    not_found(item) =
        "this node has no {item}: check the name, or open the page of another broker group";
    topic(name) = "topic {name}";
    queue(id, topic) = "queue {id} of topic {topic}";
    consumer_group(name) = "consumer group {name}";
    too_many_queues(limit) =
        "more than {limit} queues of this topic hold messages: browse one queue at a time";
    no_message() = "this node has no message with that id in the topic: it may have expired";
    content_hidden() =
        "keys and tags are hidden: enable authentication, or set webShowMessages=true";
    not_indexed() =
        "this system topic has no index of keys and tags: search all topics for the key";

    // The group address.
    address_served(address, nodes) = "the group address {address} is served by {nodes}";
    address_not_checked(address) =
        "the nodes do not check the group address {address} (brokerGroupAddressCheck)";
    address_unverified(address, nodes) =
        "the server at the group address {address} refuses the probes of {nodes}, so its \
         identity is unknown";
    address_dead(address, nodes) = "the group address {address} does not respond to {nodes}";
    address_misdirected(address, servers) =
        "the group address {address} leads to {servers}, which is no data node of this group"
        | "the group address {address} leads to {servers}, which are no data nodes of this group";
    restore_address() =
        "Applications may be unable to connect. Check keepalived or the load balancer \
         (docs/guides/runbooks.md#restore-the-group-address).";
    several_holders(nodes, address) = "{nodes} hold the group address {address} at the same time";
    check_vrrp(nodes) =
        "Check that keepalived runs on {nodes}, and that VRRP passes between them \
         (docs/guides/runbooks.md#restore-the-group-address).";
    keepalived_silent(nodes) = "keepalived does not probe {nodes}";
    start_keepalived(nodes) =
        "Start keepalived on {nodes}, or the group address cannot move there.";
    address_unusable_here(address) = "the group address {address} does not work from this machine";

    // Settings.
    settings_differ(keys) = "the nodes differ in {keys}";
    many_settings_differ(count, keys) = "the nodes differ in {count} settings, such as {keys}";
    setting_value(nodes, key, value) = "On {nodes}, {key} is `{value}`.";
    setting_unset(nodes, key) = "On {nodes}, {key} is not set.";
    align_settings() =
        "Complete the rolling change, or correct the files and restart those nodes \
         (docs/guides/monitoring.md#differing-settings).";
    settings_agree() = "the settings of all nodes agree";
    settings_unknown(nodes) = "the settings of {nodes} are unknown";

    // Versions.
    version_too_old(node, version) = "{node} runs version {version}, which is too old";
    upgrade_in_steps(oldest) =
        "A rolling upgrade starts from {oldest}. Bring all nodes to {oldest} first, or stop the \
         whole group and upgrade all nodes (docs/guides/upgrades.md).";
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::Names;

    #[test]
    fn a_reason_has_its_values_beside_its_text() {
        let nodes = |names: &str| names.split(' ').collect::<Names>();
        assert_eq!(unreachable(nodes("n1")).text, "n1 is unreachable");
        let expected = json!({
            "code": "unreachable",
            "values": {"nodes": ["n0", "n1", "n2"]},
            "text": "n0, n1 and n2 are unreachable",
        });
        assert_eq!(json!(unreachable(nodes("n0 n1 n2"))), expected);
    }

    /// Returns the placeholders and the commands of a text.
    fn untranslated_parts(text: &str) -> BTreeSet<&str> {
        let placeholders = text.split(['{', '}']).skip(1).step_by(2);
        let commands = text.split('`').skip(1).step_by(2);
        placeholders.chain(commands).collect()
    }

    #[test]
    #[ignore = "a translation may lag until a release"]
    fn each_code_has_a_translation_with_the_same_values_and_commands() {
        let lines = include_str!("../../broker/src/server/web/page/zh-CN-reports.js").lines();
        let rows = lines.filter_map(|line| line.trim().split_once(": \""));
        let mut translations: BTreeMap<_, _> = rows.collect();
        for (code, text) in ALL {
            let parts = translations.remove(code).map(untranslated_parts);
            assert_eq!(parts, Some(untranslated_parts(text)), "{code}");
        }
        assert!(translations.is_empty(), "unused: {translations:?}");
    }
}
