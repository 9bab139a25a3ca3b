# The values that every installed release needs on one shared machine.
image: {repository: images.test/quorumlog, tag: test}
data: {resources: {requests: {cpu: 100m}}}
witness: {resources: {requests: {cpu: 100m}}}
minReadySeconds: 2
# A busy machine must not cause elections, and its disk may be nearly full.
config:
  clientWhitelist: 0.0.0.0/0
  raftHeartbeatInterval: 300
  raftElectionTimeoutMin: 1000
  raftElectionTimeoutMax: 2000
  diskSpaceWarningLevelRatio: 100
  cleanFileForciblyEnable: false
