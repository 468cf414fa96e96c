# Three brokers in three zones on one machine, with TLS and authentication. See docs/deployment.md.
#
#   ./create-secrets
#   CREATE_CLUSTER=true docker compose up --wait    # the first start only: broker-a creates the cluster
#   docker compose up --wait
name: corelog

x-container: &container
  image: ${CORELOG_IMAGE:-corelog:0.2.0}
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-broker: &broker
  <<: *container
  command: [serve]
  stop_grace_period: 5m
  # A broker derives its memory budgets from this limit.
  mem_limit: ${BROKER_MEMORY:-2g}
  secrets: [cluster-secret, operator-password, ca.pem, broker.pem, broker.key]
  healthcheck:
    # The client settings below apply only to the addresses among them.
    test: [CMD, /usr/bin/corelog, cluster, status, --http, "localhost:8080", --ca-file, /run/secrets/ca.pem,
           --auth-user, admin, --auth-password-file, /run/secrets/operator-password]
    interval: 5s
    timeout: 10s
    start_period: 2m

# For the canary, and for `docker compose exec broker-a corelog ...`.
x-client-settings: &client-settings
  CORELOG_BOOTSTRAP: broker-a:9092,broker-b:9092,broker-c:9092
  CORELOG_CA_FILE: /run/secrets/ca.pem
  CORELOG_USER: admin
  CORELOG_PASSWORD_FILE: /run/secrets/operator-password

x-broker-settings: &broker-settings
  <<: *client-settings
  CORELOG_CORES: ${BROKER_CORES:-1}
  CORELOG_KAFKA_LISTEN: 0.0.0.0:9092
  CORELOG_HTTP_LISTEN: 0.0.0.0:8080
  CORELOG_PEER_LISTEN: 0.0.0.0:9192
  # For clients on the host.
  CORELOG_EXTERNAL_KAFKA_LISTEN: 0.0.0.0:9094
  CORELOG_EXTERNAL_ADVERTISED_HOST: localhost
  CORELOG_CLUSTER_SECRET_FILE: /run/secrets/cluster-secret
  CORELOG_AUTHENTICATION: required
  CORELOG_INITIAL_OPERATOR_PASSWORD_FILE: /run/secrets/operator-password
  CORELOG_TLS: required
  CORELOG_TLS_CERTIFICATE_FILE: /run/secrets/broker.pem
  CORELOG_TLS_KEY_FILE: /run/secrets/broker.key
  CORELOG_PEER_TLS: required
  CORELOG_PEER_TLS_CA_FILE: /run/secrets/ca.pem
  CORELOG_OBJECT_STORE_URL: file:///var/lib/corelog-objects

services:
  broker-a:
    <<: *broker
    environment:
      <<: *broker-settings
      CORELOG_BROKER_ID: 1
      CORELOG_ZONE: a
      CORELOG_ADVERTISED_HOST: broker-a
      CORELOG_EXTERNAL_ADVERTISED_PORT: 9092
      CORELOG_EXTERNAL_HTTP_ADVERTISED_PORT: 8080
      CORELOG_SEED_BROKERS: broker-b:9192,broker-c:9192
      CORELOG_CREATE_CLUSTER: ${CREATE_CLUSTER:-false}
    ports: ["127.0.0.1:9092:9094", "127.0.0.1:8080:8080"]
    volumes: ["data-a:/var/lib/corelog", "objects:/var/lib/corelog-objects"]

  broker-b:
    <<: *broker
    environment:
      <<: *broker-settings
      CORELOG_BROKER_ID: 2
      CORELOG_ZONE: b
      CORELOG_ADVERTISED_HOST: broker-b
      CORELOG_EXTERNAL_ADVERTISED_PORT: 9093
      CORELOG_EXTERNAL_HTTP_ADVERTISED_PORT: 8081
      CORELOG_SEED_BROKERS: broker-a:9192,broker-c:9192
    ports: ["127.0.0.1:9093:9094", "127.0.0.1:8081:8080"]
    volumes: ["data-b:/var/lib/corelog", "objects:/var/lib/corelog-objects"]

  broker-c:
    <<: *broker
    environment:
      <<: *broker-settings
      CORELOG_BROKER_ID: 3
      CORELOG_ZONE: c
      CORELOG_ADVERTISED_HOST: broker-c
      CORELOG_EXTERNAL_ADVERTISED_PORT: 9094
      CORELOG_EXTERNAL_HTTP_ADVERTISED_PORT: 8082
      CORELOG_SEED_BROKERS: broker-a:9192,broker-b:9192
    ports: ["127.0.0.1:9094:9094", "127.0.0.1:8082:8080"]
    volumes: ["data-c:/var/lib/corelog", "objects:/var/lib/corelog-objects"]

  # See docs/canary.md. It waits for all brokers, so that its topic gets three replicas.
  canary:
    <<: *container
    command: [canary, --state-dir, /var/lib/corelog/canary, --metrics-listen, "0.0.0.0:9464"]
    environment: *client-settings
    secrets: [operator-password, ca.pem]
    ports: ["127.0.0.1:9464:9464"]
    volumes: ["canary:/var/lib/corelog"]
    depends_on:
      broker-a: {condition: service_healthy}
      broker-b: {condition: service_healthy}
      broker-c: {condition: service_healthy}

volumes:
  canary:
  data-a:
  data-b:
  data-c:
  objects:

secrets:
  cluster-secret: {file: secrets/cluster-secret}
  operator-password: {file: secrets/operator-password}
  ca.pem: {file: secrets/ca.pem}
  broker.pem: {file: secrets/broker.pem}
  broker.key: {file: secrets/broker.key}
