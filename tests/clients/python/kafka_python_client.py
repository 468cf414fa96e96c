"""Test driver for kafka-python."""

import logging
import time

from kafka import ConsumerRebalanceListener, KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition, errors
from kafka.admin import ConfigResource, NewTopic
from kafka.errors import BrokerResponseError, CommitFailedError, RebalanceInProgressError
from kafka.net.sasl.oauth import AbstractTokenProvider

import line


class LoginFailureHandler(logging.Handler):
    """kafka-python only logs a failed login, and retries until its bootstrap timeout."""

    def emit(self, record):
        if errors.SaslAuthenticationFailedError.__name__ in record.getMessage():
            line.abort(record.getMessage())


class TokenProvider(AbstractTokenProvider):
    def token(self):
        return line.token()


def connection(brokers):
    security = line.security_settings(
        protocol="security_protocol", ca_file="ssl_cafile", certificate_file="ssl_certfile", key_file="ssl_keyfile",
        mechanism="sasl_mechanism", user="sasl_plain_username", password="sasl_plain_password",
    )
    return {"bootstrap_servers": brokers.split(","), "sasl_oauth_token_provider": TokenProvider(), **security}


def produce(brokers, topic, codec, records, pause_s):
    producer = KafkaProducer(
        **connection(brokers),
        compression_type=None if codec == "none" else codec,
        enable_idempotence=True,
        linger_ms=50,
    )
    headers = [("codec", codec.encode())]
    sent = []
    for key, value in records:
        value = None if value is None else value.encode()
        sent.append(producer.send(topic, key=key.encode(), value=value, headers=headers))
        time.sleep(pause_s)
    producer.flush(line.TIMEOUT_S)
    for item in sent:
        item.get(line.TIMEOUT_S)
    producer.close()


class Listener(ConsumerRebalanceListener):
    def on_partitions_revoked(self, revoked):
        line.emit({"assigned": []})

    def on_partitions_assigned(self, assigned):
        line.emit({"assigned": [item.partition for item in assigned]})


def consume(brokers, topic, group, from_ms):
    consumer = KafkaConsumer(
        **connection(brokers),
        group_id=group,
        auto_offset_reset="earliest",
        enable_auto_commit=False,
        session_timeout_ms=10_000,
        heartbeat_interval_ms=500,
    )
    if group:
        consumer.subscribe([topic], listener=Listener())
        # A leader that learns the partitions after its first join must rejoin. kafka-python abandons
        # such a join if `poll` times out during its SyncGroup.
        consumer.partitions_for_topic(topic)
    else:
        consumer.assign([TopicPartition(topic, number) for number in consumer.partitions_for_topic(topic)])
    if from_ms:
        for partition, result in consumer.offsets_for_times({item: from_ms for item in consumer.assignment()}).items():
            if result:
                consumer.seek(partition, result.offset)
            else:
                consumer.seek_to_end(partition)
    ended = line.stdin_closed()
    while not ended.is_set():
        batches = consumer.poll(timeout_ms=100)
        if not batches:
            continue
        line.emit({"records": [
            line.record(item.partition, item.offset, item.timestamp, item.key, item.value, item.headers)
            for batch in batches.values() for item in batch
        ]})
        if group:
            try:
                consumer.commit()
            except (CommitFailedError, RebalanceInProgressError):
                # Uncommitted records are redelivered.
                pass
    consumer.close()


def admin(brokers):
    client = KafkaAdminClient(**connection(brokers))

    def create(topic, partitions, *configs):
        configs = dict(item.split("=") for item in configs)
        client.create_topics([NewTopic(topic, int(partitions), -1, topic_configs=configs)])

    def delete(topic):
        client.delete_topics([topic])

    def groups():
        return [item["group_id"] for item in client.list_groups()]

    # The admin client never refreshes its cached group coordinator, so use a new client.
    def describe_group(group):
        client = KafkaAdminClient(**connection(brokers))
        described = client.describe_groups([group])[group]
        client.close()
        return None if described["group_state"] == "Dead" else len(described["members"])

    def delete_group(group):
        client = KafkaAdminClient(**connection(brokers))
        name = client.delete_groups([group])[group]
        client.close()
        if name != "OK":
            raise getattr(errors, name)

    def offsets(topic, time_ms):
        consumer = KafkaConsumer(**connection(brokers))
        partitions = [TopicPartition(topic, number) for number in sorted(consumer.partitions_for_topic(topic))]
        result = consumer.offsets_for_times({item: int(time_ms) for item in partitions})
        consumer.close()
        return [result[item] and result[item].offset for item in partitions]

    def delete_records(topic, partition, before):
        target = TopicPartition(topic, int(partition))
        return client.delete_records({target: int(before)})[target]["low_watermark"]

    def add_partitions(topic, count):
        client.create_partitions({topic: int(count)})

    def configure(topic, config):
        resource = ConfigResource("topic", topic, dict([config.split("=")]))
        outcome = client.alter_configs([resource], raise_on_unknown=False)["topic"][topic]
        # kafka-python reports errors as strings that start with "[Error CODE]".
        if outcome != "OK":
            raise errors.for_code(int(outcome.split("]")[0].split()[1]))

    def config_of(topic, name):
        described = client.describe_configs([ConfigResource("topic", topic)], config_filter="all")
        return described["topic"][topic][name]["value"]

    def publish(topic, length):
        producer = KafkaProducer(**connection(brokers))
        try:
            producer.send(topic, b"x" * int(length)).get(line.TIMEOUT_S)
        finally:
            producer.close()

    calls = {
        "create": create, "delete": delete, "groups": groups, "describe-group": describe_group,
        "delete-group": delete_group, "offsets": offsets, "delete-records": delete_records,
        "add-partitions": add_partitions, "configure": configure, "config": config_of,
        "publish": publish,
    }
    for call, *words in line.read_commands():
        try:
            line.emit({"response": calls[call](*words)})
        except BrokerResponseError as error:
            line.emit_error(error, error.errno)
    client.close()


logging.getLogger("kafka").addHandler(LoginFailureHandler())
line.run(produce, consume, admin)
