apiVersion: v2
name: ostraka
description: A distributed, transactional key-value database that etcd's clients use unchanged
type: application
version: 0.15.0
appVersion: "0.15.0"
kubeVersion: ">=1.25.0-0"
