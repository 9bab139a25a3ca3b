// The clauses of the nodes' reports in Simplified Chinese. The first pattern that matches a whole
// clause applies. The placeholders of a pattern must be in ascending order.

export default {
  // Clauses that contain other clauses.
  "writes are refused because {0}": "写入被拒绝，因为{0}",
  "{0} cannot become the master without risk: {1}": "{0} 成为 Master 存在风险：{1}",
  "{0} cannot become the master: {1}": "{0} 无法成为 Master：{1}",
  "On {0}, {1}": "在 {0} 上，{1}",
  "{0} (see {1})": "{0}（参阅 {1}）",

  // Advice.
  "Start {0}, or check the network": "请启动 {0}，或检查网络",
  "Check the bandwidth, the latency and the firewall of the link to {0}":
    "请检查到 {0} 的链路的带宽、延迟和防火墙",
  ["Do not delete the data of {0} or of any other node: each history may hold the only "
    + "copy of some messages"]:
    "不要删除 {0} 或其他任何节点的数据：每份历史都可能保存着某些消息的唯一副本",
  "Choose one ({0})": "请选择其中一份（{0}）",
  "Check that {0} and the leader have the same version, and see {1}":
    "请检查 {0} 与 Leader 的版本是否相同，并参阅 {1}",
  "Free disk space on {0}": "请释放 {0} 的磁盘空间",
  "Delete other files on the file system of {0}": "请删除 {0} 的文件系统上的其他文件",
  "Move the data of {0} to another file system, or set diskReserveBytes=0":
    "请把 {0} 的数据移到其他文件系统，或设置 diskReserveBytes=0",
  "The tail on {0} is deleted when all data nodes have caught up":
    "所有数据节点追平后，{0} 上的日志尾部会被删除",
  "If they cannot, enlarge the disk ({0})": "如果无法追平，请扩容磁盘（{0}）",
  "The log of {0} is repaired automatically if another replica has the data":
    "如果其他副本有这些数据，{0} 的日志会自动修复",
  "check the disk": "请检查磁盘",
  "Stop no other node meanwhile": "在此期间不要停止其他节点",
  "If the lag does not shrink, run `quorumlog doctor` on {0}":
    "如果落后量没有减少，请在 {0} 上运行 `quorumlog doctor`",
  "Stop no node until the resync of {0} is complete": "{0} 完成重新同步之前，不要停止任何节点",
  "Check the time synchronization (NTP) of {0}, and then of the other nodes":
    "请先检查 {0} 的时间同步（NTP），再检查其他节点",
  "When the work is done, run {0}": "维护完成后，请运行 {0}",
  "Replace a witness by a data node, or the group cannot fail over":
    "请用数据节点替换一个见证节点，否则副本组无法故障切换",
  "Check the firewall and the peer addresses of those nodes, and stop no node until then ({0})":
    "请检查这些节点的防火墙和节点间地址，在此之前不要停止任何节点（{0}）",
  "Other nodes may accept writes": "其他节点可能接受写入",
  "Writes resume automatically when a majority is reachable again":
    "多数派重新可达后，写入会自动恢复",
  ["Only if the data of a majority is permanently lost, run `quorumlog recover` on a "
    + "surviving node: it loses the messages that this node lacks"]:
    "仅当多数派的数据永久丢失时，才在幸存节点上运行 `quorumlog recover`：该节点缺少的消息将会丢失",
  "The group waits for the other data node": "副本组正在等待另一个数据节点",
  "Do not delete its data": "不要删除它的数据",
  "Writes resume afterwards": "之后写入会恢复",
  "Stop no node meanwhile": "在此期间不要停止任何节点",
  "An election takes about a second": "选举大约需要一秒",
  "If this persists, see {0}": "如果问题持续，请参阅 {0}",
  "Only if the data of a majority is permanently lost, see `quorumlog recover`":
    "仅当多数派的数据永久丢失时，才考虑 `quorumlog recover`",
  "Sends return SEND_OK again when enough replicas are in sync":
    "同步副本足够后，发送会重新返回 SEND_OK",
  "{0} is becoming the master": "{0} 正在成为 Master",
  "If the master does not return, run `{0}` on {1}": "如果 Master 无法恢复，请在 {1} 上运行 `{0}`",
  "To accept a loss of messages, run `{0}` there": "如果可以接受消息丢失，请在该节点上运行 `{0}`",

  // The health of a group.
  "{0} leads, {1} of {2} in sync": "{0} 是 Leader，{2} 个节点中有 {1} 个已同步",
  "{0} accepts writes, {1} of {2} in sync": "{0} 接受写入，{2} 个节点中有 {1} 个已同步",
  "sends return SLAVE_NOT_AVAILABLE": "发送返回 SLAVE_NOT_AVAILABLE",
  "{0} is unreachable": "{0} 不可达",
  "{0} are unreachable": "{0} 不可达",
  "{0} responds to the leader but has sent no status in time": "{0} 能响应 Leader，但未及时返回状态",
  "{0} respond to the leader but have sent no status in time": "{0} 能响应 Leader，但未及时返回状态",
  "{0} has a log with a different history": "{0} 的日志历史不同",
  "{0} have logs with a different history": "{0} 的日志历史不同",
  "{0} has applied the log with a different result than the leader":
    "{0} 应用日志的结果与 Leader 不同",
  "{0} have applied the log with a different result than the leader":
    "{0} 应用日志的结果与 Leader 不同",
  "{0} has a full disk": "{0} 的磁盘已满",
  "{0} have full disks": "{0} 的磁盘已满",
  "{0} has too few free inodes": "{0} 的空闲 inode 不足",
  "{0} have too few free inodes": "{0} 的空闲 inode 不足",
  "{0} has a file system that reports a size of 0": "{0} 的文件系统报告的容量为 0",
  "{0} have file systems that report a size of 0": "{0} 的文件系统报告的容量为 0",
  "{0} is a witness with a full disk": "见证节点 {0} 的磁盘已满",
  "{0} are witnesses with full disks": "见证节点 {0} 的磁盘已满",
  "{0} has a damaged log": "{0} 的日志已损坏",
  "{0} have damaged logs": "{0} 的日志已损坏",
  "{0} is behind": "{0} 尚未追平",
  "{0} are behind": "{0} 尚未追平",
  "{0} is resyncing": "{0} 正在重新同步",
  "{0} are resyncing": "{0} 正在重新同步",
  "{0} has a system clock that differs from group wall time": "{0} 的系统时钟与副本组的时间不一致",
  "{0} have system clocks that differ from group wall time": "{0} 的系统时钟与副本组的时间不一致",
  "{0} is in maintenance": "{0} 处于维护状态",
  "this node cannot connect to {0}, which leads": "本节点无法连接 Leader {0}",
  "{0} cannot connect to {1}": "{0} 无法连接 {1}",
  "new messages have only one copy": "新消息只有一个副本",
  "only one voter is a data node": "只有一个投票节点是数据节点",
  "there is no master": "没有 Master",
  "the nodes with this node's history have no leader": "与本节点历史相同的节点中没有 Leader",
  "the majority is lost ({0} of {1} nodes, {2} are needed)":
    "失去了多数派（{1} 个节点中有 {0} 个可达，需要 {2} 个）",
  "no running data node has the log before the tail of the witness":
    "运行中的数据节点都缺少见证节点日志尾部之前的日志",
  "the witness {0} is passing its tail to a data node ({1} bytes are left)":
    "见证节点 {0} 正在把日志尾部传给数据节点（剩余 {1} 字节）",
  "no leader is reachable": "没有可达的 Leader",
  "the remote replica {0} lags by {1} bytes and {2} s": "异地副本 {0} 落后 {1} 字节、{2} 秒",
  "the remote replica {0} lags by {1} bytes and an unknown time":
    "异地副本 {0} 落后 {1} 字节，时长未知",
  "the remote replica {0} lags by an unknown amount": "异地副本 {0} 的落后量未知",

  // Generations and warnings.
  "the disk of the witness is full, and a data node is down or behind":
    "见证节点的磁盘已满，且有数据节点宕机或尚未追平",
  "Start that node and let it catch up, or free disk space on the witness":
    "请启动该节点并让它追平，或释放见证节点的磁盘空间",
  "this group is {0}, and a node of the earlier generation {1} runs at {2}":
    "本副本组是 {0}，而较早一代 {1} 的节点正在 {2} 上运行",
  "this group is {0}, and a node of the later generation {1} runs at {2}":
    "本副本组是 {0}，而较新一代 {1} 的节点正在 {2} 上运行",
  "Stop that node, and keep its data": "请停止该节点，并保留其数据",
  "Both can acknowledge messages": "两者都可能确认消息",
  "Stop one group, and keep its data": "请停止其中一个副本组，并保留其数据",
  "the old member at {0} runs, and rejects the fencing calls of {1}":
    "位于 {0} 的旧成员正在运行，并拒绝了 {1} 的隔离请求",
  "Stop it, or check clusterSecretFile and its peerWhitelist":
    "请停止它，或检查 clusterSecretFile 和它的 peerWhitelist",
  "the file fence-list cannot be read: {0}": "无法读取文件 fence-list：{0}",
  "Repair it": "请修复该文件",
  "the earlier generation {0} ran at {1} beside {2}":
    "较早一代 {0} 曾在 {1} 上与 {2} 同时运行",
  "Send its messages again": "请重新发送它的消息",
  "the old member at {0} does not respond": "位于 {0} 的旧成员没有响应",
  "If it runs, it may acknowledge messages that {0} lacks":
    "如果它仍在运行，可能会确认 {0} 中没有的消息",
  "the witness {0} must copy up to {1} MiB, and {2}":
    "见证节点 {0} 最多需要复制 {1} MiB，而{2}",
  "it last had room for {0} MiB": "它最近报告的可用空间为 {0} MiB",
  "its free space is unknown": "它的可用空间未知",
  "Let it catch up while both data nodes run, or enlarge its disk ({0})":
    "请在两个数据节点都运行时让它追平，或扩容其磁盘（{0}）",
  "one-way requests, such as offset commits, were dropped ({0} since the start): {1}":
    "位点提交等单向请求被丢弃（启动以来共 {0} 个）：{1}",
  "retention has deleted unread messages in the last hour":
    "过去一小时内，保留策略删除了未读消息",
  "The web page and the log name the consumer groups ({0})":
    "网页和日志中列出了相关消费组（{0}）",
  "{0} has {1} in use, which is {2}% of the usage at which a client is rejected":
    "{0} 已使用 {1}，达到拒绝客户端时用量的 {2}%",
  "Use less, or raise the limit ({0})": "请减少用量，或提高上限（{0}）",
  "disk usage forces the deletion of messages that have not expired":
    "磁盘使用率过高，未过期的消息被强制删除",
  "Free disk space, or unread messages can be lost ({0})":
    "请释放磁盘空间，否则未读消息可能丢失（{0}）",

  // Other broker groups.
  "The name servers have lost all of its nodes": "它的所有节点都已与 NameServer 失联",
  "No node responds": "没有节点响应",
  "Check the nodes, the network and the cluster secret": "请检查节点、网络和集群密钥",
  "It rejects this node": "它拒绝了本节点",
  "Give both groups the same clusterSecretFile": "请为两个副本组配置相同的 clusterSecretFile",
  "It sends no status report": "它没有返回状态报告",
  "It may be a RocketMQ broker": "它可能是 RocketMQ 的 Broker",

  // Messages and failed queries.
  "recalled, rolled back or discarded": "已撤回、已回滚或已丢弃",
  "waiting for its transaction to commit": "等待事务提交",
  "waiting for its delivery time": "等待投递时间",
  "the parameter {0} is invalid: use a whole number": "参数 {0} 无效：请使用整数",
  "this node has no {0}: check the name, or open the page of another broker group":
    "本节点上没有 {0}：请检查名称，或打开其他副本组的页面",
  "more than {0} queues of this topic hold messages: browse one queue at a time":
    "此 Topic 中有消息的队列超过 {0} 个：请逐个队列浏览",
  "this node has no message with that id in the topic: it may have expired":
    "本节点的该 Topic 中没有此 ID 的消息：它可能已过期",
  "keys and tags are hidden: enable authentication, or set webShowMessages=true":
    "Key 和 Tag 已隐藏：请启用认证，或设置 webShowMessages=true",
  "this system topic has no index of keys and tags: search all topics for the key":
    "此系统 Topic 没有 Key 和 Tag 的索引：请在所有 Topic 中搜索该 Key",
  "Open the page of another node": "请打开其他节点的页面",

  // Names.
  "queue {0} of topic {1}": "Topic {1} 的队列 {0}",
  "topic {0}": "Topic {0}",
  "consumer group {0}": "消费组 {0}",
  "them": "这些节点",
  "this node": "本节点",
  "the master": "Master",
  "the master at {0}": "Master {0}",
  "the former master at {0}": "原 Master {0}",
  "slave {0} at {1}": "Slave {0}（{1}）",
  "a new slave": "新的 Slave",
  "single broker": "单 Broker",
  "master/slave": "主从",
  "master/slave (asynchronous)": "主从（异步）",
  "master/slave (synchronous, {0} copies)": "主从（同步，{0} 个副本）",
  "master/slave (adaptive, up to {0} copies)": "主从（自适应，最多 {0} 个副本）",
  "master/slave (all in-sync replicas)": "主从（所有同步副本）",
};
