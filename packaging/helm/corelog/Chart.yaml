apiVersion: v2
name: corelog
description: A Kafka-compatible distributed log, replicated across three zones
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.27.0-0"
