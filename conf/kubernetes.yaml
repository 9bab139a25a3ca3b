# A group of three nodes, for Kubernetes 1.28 or later with three worker nodes. Push the image of
# conf/Containerfile to your registry, and set `image` below. Then run:
#
#   quorumlog secret cluster-secret
#   kubectl create secret generic quorumlog --from-file=cluster-secret
#   kubectl apply -f conf/kubernetes.yaml
#
# Clients in the cluster use the name server quorumlog.NAMESPACE.svc:9876. See docs/containers.md.

# The group address and the name server.
apiVersion: v1
kind: Service
metadata:
  name: quorumlog
spec:
  selector: {app.kubernetes.io/name: quorumlog}
  ports:
    - {name: grpc, port: 8081}
    - {name: namesrv, port: 9876}
    - {name: vip, port: 10909}
    - {name: broker, port: 10911}
---
# The names of the pods. A pod becomes ready only after it has reached its peers, so the names must
# resolve before that.
apiVersion: v1
kind: Service
metadata:
  name: quorumlog-nodes
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: quorumlog}
  ports:
    - {name: peer, port: 40911}
    - {name: http, port: 5557}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorumlog
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: quorumlog}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorumlog
spec:
  # This number must match QUORUMLOG_DLEGER_PEERS. Scaling does not change the voters.
  replicas: 3
  serviceName: quorumlog-nodes
  # A new group forms only when all three pods run.
  podManagementPolicy: Parallel
  # Clients and the other nodes settle before an update stops the next pod.
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: quorumlog}
  template:
    metadata:
      labels: {app.kubernetes.io/name: quorumlog}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: quorumlog}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: quorumlog}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: quorumlog
          image: registry.example.com/quorumlog:VERSION
          env:
            - name: NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: INDEX
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - name: QUORUMLOG_BROKER_IP1
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - {name: NODES, value: "quorumlog-nodes.$(NAMESPACE).svc:40911"}
            - {name: QUORUMLOG_ENABLE_DLEGER_COMMIT_LOG, value: "true"}
            - {name: QUORUMLOG_DLEGER_GROUP, value: broker-a}
            - {name: QUORUMLOG_DLEGER_SELF_ID, value: "n$(INDEX)"}
            - name: QUORUMLOG_DLEGER_PEERS
              value: n0-quorumlog-0.$(NODES);n1-quorumlog-1.$(NODES);n2-quorumlog-2.$(NODES)
            - {name: QUORUMLOG_BROKER_GROUP_ADDRESS, value: "quorumlog.$(NAMESPACE).svc:10911"}
            - {name: QUORUMLOG_METRICS_PROM_EXPORTER_PORT, value: "5557"}
            - {name: QUORUMLOG_CLUSTER_SECRET_FILE, value: /run/secrets/quorumlog/cluster-secret}
          ports:
            - {name: grpc, containerPort: 8081}
            - {name: namesrv, containerPort: 9876}
            - {name: vip, containerPort: 10909}
            - {name: broker, containerPort: 10911}
            - {name: peer, containerPort: 40911}
            - {name: http, containerPort: 5557}
          # A pod is not ready until it has caught up, so updates and evictions wait for it. The
          # threshold is a week, because a restart would not help a pod that waits for its peers.
          startupProbe:
            httpGet: {path: "/readyz?for=replica", port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 302400
          # Afterwards, a pod stays in the Service while it responds. With /readyz, a lost majority
          # would empty the Service, and clients would not receive IN_SYNC_REPLICAS_NOT_ENOUGH.
          readinessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 1
            failureThreshold: 2
          # A Service does not close open connections. Only a restart frees the clients of a hung pod.
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 5
            terminationGracePeriodSeconds: 1
          # A CPU limit would throttle heartbeats and cause elections.
          resources:
            requests: {cpu: "1", memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorumlog}
            - {name: secret, mountPath: /run/secrets/quorumlog, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: quorumlog, defaultMode: 288} # 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
