apiVersion: v2
name: quorumlog
description: A RocketMQ-compatible message broker whose commit log is a Raft log
type: application
version: 2.0.0-dev
appVersion: 2.0.0-dev
# A node takes its id from the label apps.kubernetes.io/pod-index.
kubeVersion: ">=1.28.0-0"
