# Three nodes behind HAProxy, for Docker Compose 2.6 or later. Run these commands in this directory:
#
#   echo "CLUSTER_SECRET=$(openssl rand -base64 32)" > .env
#   docker compose up --build --wait
#   docker compose exec n0 quorumlog status
#
# Clients use the name server 127.0.0.1:9876. See docs/guides/containers.md.

name: quorumlog

x-environment: &environment
  QUORUMLOG_ENABLE_DLEGER_COMMIT_LOG: "true"
  QUORUMLOG_DLEGER_GROUP: broker-a
  QUORUMLOG_DLEGER_PEERS: n0-n0:40911;n1-n1:40911;n2-n2:40911
  # For clients on other machines, set HOST_IP to an address of this machine, and list their
  # addresses or networks in CLIENT_WHITELIST.
  QUORUMLOG_CLIENT_WHITELIST: 172.29.109.0/24;${CLIENT_WHITELIST:-}
  QUORUMLOG_BROKER_GROUP_ADDRESS: ${HOST_IP:-127.0.0.1}:10911
  QUORUMLOG_PROXY_PROTOCOL_FROM: 172.29.109.2
  QUORUMLOG_METRICS_PROM_EXPORTER_PORT: "5557"
  # A proxy can make every client look local, so commands in a container prove the cluster secret.
  QUORUMLOG_LOCAL_ADMIN_ENABLED: "false"
  QUORUMLOG_CLUSTER_SECRET_FILE: /run/secrets/cluster-secret

x-node: &node
  # Set QUORUMLOG_IMAGE to the image of a release, and replace --build with --no-build.
  image: ${QUORUMLOG_IMAGE:-}
  build: {context: .., dockerfile: conf/packaging/Containerfile}
  restart: unless-stopped
  stop_grace_period: 30s
  secrets: [cluster-secret]
  healthcheck:
    test: [CMD, quorumlog, status]
    interval: 5s

services:
  n0:
    <<: *node
    environment: {<<: *environment, QUORUMLOG_DLEGER_SELF_ID: n0, QUORUMLOG_BROKER_IP1: n0}
    volumes: ["n0:/var/lib/quorumlog"]
    # The web page.
    ports: ["127.0.0.1:5557:5557"]
  n1:
    <<: *node
    environment: {<<: *environment, QUORUMLOG_DLEGER_SELF_ID: n1, QUORUMLOG_BROKER_IP1: n1}
    volumes: ["n1:/var/lib/quorumlog"]
    ports: ["127.0.0.1:5558:5557"]
  n2:
    <<: *node
    environment: {<<: *environment, QUORUMLOG_DLEGER_SELF_ID: n2, QUORUMLOG_BROKER_IP1: n2}
    volumes: ["n2:/var/lib/quorumlog"]
    ports: ["127.0.0.1:5559:5557"]
  haproxy:
    image: haproxy:3.2
    restart: unless-stopped
    environment: {NODE0: n0, NODE1: n1, NODE2: n2}
    volumes: ["./haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    ports:
      - ${HOST_IP:-127.0.0.1}:8081:8081
      - ${HOST_IP:-127.0.0.1}:9876:9876
      - ${HOST_IP:-127.0.0.1}:10909:10909
      - ${HOST_IP:-127.0.0.1}:10911:10911
    # The nodes trust the PROXY header of this address.
    networks: {default: {ipv4_address: 172.29.109.2}}

networks:
  default:
    ipam:
      config: [{subnet: 172.29.109.0/24, ip_range: 172.29.109.128/25}]

volumes: {n0: {}, n1: {}, n2: {}}

secrets:
  cluster-secret: {environment: CLUSTER_SECRET}
