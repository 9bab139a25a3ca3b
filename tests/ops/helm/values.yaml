# The release of test_install.py.
groups:
  - name: broker-a
    external: {host: 192.0.2.1}
  - name: broker-b
    witness: true
    external:
      host: 10.0.0.11
      type: NodePort
      ports: {broker: 30011, grpc: 30081, namesrv: 30076}
security: {enabled: true}
monitoring: {podMonitor: true, loginSecretName: prometheus}
data:
  labels: {team: shop}
  env: [{name: TZ, value: UTC}]
  volumes: [{name: scratch, emptyDir: {}}]
  volumeMounts: [{name: scratch, mountPath: /scratch}]
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: In, values: [linux]}]}]
backup: {claimName: backups}
