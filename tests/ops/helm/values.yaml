# The release of test_install.py.
image: {repository: quorumlog}
groups:
  - name: broker-a
    external: {host: 192.0.2.1}
  - name: broker-b
    witness: true
    external:
      host: 10.0.0.100
      type: NodePort
      ports: {broker: 30011, grpc: 30081, namesrv: 30076}
security: {enabled: true}
monitoring: {podMonitor: true, loginSecretName: prometheus}
minReadySeconds: 2
# A busy machine must not cause elections, and its disk may be nearly full.
config:
  raftHeartbeatInterval: 300
  raftElectionTimeoutMin: 1000
  raftElectionTimeoutMax: 2000
  diskSpaceWarningLevelRatio: 100
  cleanFileForciblyEnable: false
