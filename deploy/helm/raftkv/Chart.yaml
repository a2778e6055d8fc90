apiVersion: v2
name: raftkv
description: A key-value store that speaks the etcd v3 API and is replicated with Raft
type: application
version: 1.0.0-rc.3
appVersion: 1.0.0rc3
kubeVersion: ">=1.26.0-0"
keywords: [etcd, raft, key-value]
