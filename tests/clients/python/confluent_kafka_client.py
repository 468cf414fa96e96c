"""Test driver for confluent-kafka, which wraps librdkafka."""

import functools
import itertools
import os
import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, ConsumerGroupState, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic

import line

# Commit errors expected during a rebalance. Uncommitted records are redelivered.
REBALANCING = {22, 25, 27, 113}


def connection(brokers):
    def on_error(error):
        # librdkafka reports a failed login to this callback and reconnects.
        if error.code() == KafkaError._AUTHENTICATION:
            line.abort(error)

    settings = {"bootstrap.servers": brokers, "error_cb": on_error, **line.LIBRDKAFKA_SECURITY}
    if "token_file" in line.SECURITY:
        settings["oauth_cb"] = lambda _: (line.token(), time.time() + line.TIMEOUT_S)
    return settings


def produce(brokers, topic, codec, records, pause_s):
    producer = Producer({
        **connection(brokers),
        "compression.type": codec,
        "enable.idempotence": True,
        "partitioner": "murmur2_random",
        "linger.ms": 50,
    })
    failures = []

    def delivered(error, _):
        if error is not None:
            failures.append(str(error))

    for key, value in records:
        producer.produce(topic, key=key, value=value, headers={"codec": codec}, on_delivery=delivered)
        producer.poll(pause_s)
    left = producer.flush(line.TIMEOUT_S)
    assert left == 0 and not failures, (left, failures[:3])


def probe(brokers, topic, partitions):
    producer = Producer(connection(brokers))
    while True:
        errors = []
        for partition in range(partitions):
            producer.produce(topic, "probe", partition=partition, on_delivery=lambda error, _: errors.append(error))
        while len(errors) < partitions:
            producer.poll(0.01)
        assert not any(errors), errors
        line.emit({"response": None})
        producer.poll(0.01)


def pace(brokers, topic, rate):
    def delivered(number, due, error, message):
        if error is not None:
            line.abort(error)
        line.emit({"ack": [number, message.partition(), int(due * 1e6), int((time.time() - due) * 1e6)]})

    producer, began = Producer(connection(brokers)), time.time()
    for number in itertools.count():
        due = began + number / rate
        while (remaining := due - time.time()) > 0:
            # A timeout below a millisecond would spin.
            producer.poll(max(remaining, 0.001))
        producer.produce(topic, "pace", str(number), on_delivery=functools.partial(delivered, number, due))
        producer.poll(0)


def consume(brokers, topic, group, from_ms):
    protocol = {"session.timeout.ms": 10_000, "heartbeat.interval.ms": 500}
    uses_consumer_protocol = os.environ.get("CORELOG_GROUP_PROTOCOL") == "consumer"
    if uses_consumer_protocol:
        protocol = {"group.protocol": "consumer"}
    consumer = Consumer({
        **connection(brokers),
        "group.id": group or "none",
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
        **protocol,
    })
    if group:
        assigned = set()

        def on_change(update):
            def callback(_, partitions):
                update(item.partition for item in partitions)
                line.emit({"assigned": sorted(assigned)})
            return callback

        consumer.subscribe([topic], on_assign=on_change(assigned.update), on_revoke=on_change(assigned.difference_update))
    else:
        partitions = consumer.list_topics(topic, line.TIMEOUT_S).topics[topic].partitions
        start = [TopicPartition(topic, number, from_ms or OFFSET_BEGINNING) for number in partitions]
        consumer.assign(consumer.offsets_for_times(start, line.TIMEOUT_S) if from_ms else start)
    ended = line.stdin_closed()
    while not ended.is_set():
        messages = consumer.consume(500, 0.1)
        for message in messages:
            if message.error():
                raise KafkaException(message.error())
        if not messages:
            continue
        line.emit({"records": [
            line.record(item.partition(), item.offset(), item.timestamp()[1], item.key(), item.value(), item.headers())
            for item in messages
        ]})
        if group or uses_consumer_protocol:
            try:
                consumer.commit(asynchronous=False)
            except KafkaException as error:
                if error.args[0].code() not in REBALANCING:
                    raise
    consumer.close()


def transform(brokers, source, destination, name):
    # Without these, send_offsets_to_transaction can hang after a broker has failed (librdkafka's issue 5511).
    workarounds = {"metadata.recovery.strategy": "none", "connections.max.idle.ms": 10_000}
    producer = Producer({**connection(brokers), **workarounds, "transactional.id": name})
    producer.init_transactions(line.TIMEOUT_S)
    consumer = Consumer({
        **connection(brokers),
        "group.id": name,
        "group.instance.id": name,
        "auto.offset.reset": "earliest",
        "enable.auto.commit": False,
    })
    consumer.subscribe([source])

    def commit(messages):
        for item in messages:
            producer.produce(destination, item.value().upper(), item.key(), item.partition())
        producer.flush()
        if line.step("produced") == "abort":
            return False
        offsets = {item.partition(): TopicPartition(source, item.partition(), item.offset() + 1) for item in messages}
        try:
            producer.send_offsets_to_transaction(list(offsets.values()), consumer.consumer_group_metadata(), line.TIMEOUT_S)
            line.step("offsets-sent")
            producer.commit_transaction(line.TIMEOUT_S)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            return False
        return True

    while True:
        messages = consumer.consume(10, 0.1)
        for message in messages:
            if message.error():
                raise KafkaException(message.error())
        if not messages:
            continue
        producer.begin_transaction()
        line.step("consumed")
        if commit(messages):
            line.step("committed")
            continue
        producer.abort_transaction(line.TIMEOUT_S)
        for partition, offset in {item.partition(): item.offset() for item in reversed(messages)}.items():
            consumer.seek(TopicPartition(source, partition, offset))
        line.step("aborted")


def admin(brokers):
    client = AdminClient(connection(brokers))

    def result(futures):
        (future,) = futures.values()
        return future.result(line.TIMEOUT_S)

    def create(topic, partitions, *configs):
        config = dict(item.split("=") for item in configs)
        result(client.create_topics([NewTopic(topic, int(partitions), config=config)]))

    def delete(topic):
        result(client.delete_topics([topic]))

    def groups():
        listed = client.list_consumer_groups().result(line.TIMEOUT_S)
        if listed.errors:
            raise KafkaException(listed.errors[0])
        return [item.group_id for item in listed.valid]

    # The admin client never refreshes its cached group coordinator, so use a new client.
    def describe_group(group):
        client = AdminClient(connection(brokers))
        described = result(client.describe_consumer_groups([group]))
        return len(described.members) if described.state != ConsumerGroupState.DEAD else None

    def delete_group(group):
        client = AdminClient(connection(brokers))
        result(client.delete_consumer_groups([group]))

    def offsets(topic, time_ms):
        consumer = Consumer({**connection(brokers), "group.id": "none"})
        partitions = consumer.list_topics(topic, line.TIMEOUT_S).topics[topic].partitions
        wanted = [TopicPartition(topic, number, int(time_ms)) for number in sorted(partitions)]
        found = consumer.offsets_for_times(wanted, line.TIMEOUT_S)
        consumer.close()
        return [item.offset if item.offset >= 0 else None for item in found]

    def delete_records(topic, partition, before):
        return result(client.delete_records([TopicPartition(topic, int(partition), int(before))])).low_watermark

    def add_partitions(topic, count):
        result(client.create_partitions([NewPartitions(topic, int(count))]))

    def configure(topic, config):
        name, value = config.split("=")
        entry = ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource(ConfigResource.Type.TOPIC, topic, incremental_configs=[entry])
        result(client.incremental_alter_configs([resource]))

    def config_of(topic, name):
        return result(client.describe_configs([ConfigResource(ConfigResource.Type.TOPIC, topic)]))[name].value

    def publish(topic, length):
        outcomes = []
        producer = Producer(connection(brokers))
        producer.produce(topic, value=b"x" * int(length), on_delivery=lambda error, _: outcomes.append(error))
        assert producer.flush(line.TIMEOUT_S) == 0
        if outcomes[0] is not None:
            raise KafkaException(outcomes[0])

    @functools.cache
    def running_producer():
        return Producer(connection(brokers))

    def send(topic, keys, value):
        acknowledged = []

        def delivered(error, message):
            if error is None:
                acknowledged.append(message.key().decode())

        for number in range(int(keys)):
            running_producer().produce(topic, key=f"k{number}", value=value, on_delivery=delivered)
        assert running_producer().flush(line.TIMEOUT_S) == 0
        return acknowledged

    calls = {
        "create": create, "delete": delete, "groups": groups, "describe-group": describe_group,
        "delete-group": delete_group, "offsets": offsets, "delete-records": delete_records,
        "add-partitions": add_partitions, "configure": configure, "config": config_of,
        "publish": publish, "send": send,
    }

    for call, *words in line.read_commands():
        try:
            line.emit({"response": calls[call](*words)})
        except KafkaException as error:
            line.emit_error(error, error.args[0].code())


line.run(produce, consume, admin, probe, transform, pace)
