"""Test driver for aiokafka."""

import asyncio
import sys

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, ConsumerRebalanceListener, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewPartitions, NewTopic, RecordsToDelete
from aiokafka.admin.config_resource import ConfigResource, ConfigResourceType
from aiokafka.errors import BrokerResponseError, CommitFailedError, for_code

import line


async def send_all(brokers, topic, codec, records, pause_s):
    producer = AIOKafkaProducer(
        bootstrap_servers=brokers,
        compression_type=None if codec == "none" else codec,
        enable_idempotence=True,
        linger_ms=50,
    )
    await producer.start()
    headers = [("codec", codec.encode())]
    sent = []
    for key, value in records:
        value = None if value is None else value.encode()
        sent.append(await producer.send(topic, key=key.encode(), value=value, headers=headers))
        if pause_s:
            await asyncio.sleep(pause_s)
    await asyncio.gather(*sent)
    await producer.stop()


def produce(*arguments):
    asyncio.run(send_all(*arguments))


class Listener(ConsumerRebalanceListener):
    def on_partitions_revoked(self, revoked):
        line.emit({"assigned": []})

    def on_partitions_assigned(self, assigned):
        line.emit({"assigned": [item.partition for item in assigned]})


async def read_all(brokers, topic, group, from_ms):
    consumer = AIOKafkaConsumer(
        bootstrap_servers=brokers,
        group_id=group,
        auto_offset_reset="earliest",
        enable_auto_commit=False,
        session_timeout_ms=10_000,
        heartbeat_interval_ms=500,
        # aiokafka retries the lookup of its first offset on a former leader until the next periodic refresh.
        metadata_max_age_ms=10_000,
    )
    if group:
        consumer.subscribe([topic], listener=Listener())
    await consumer.start()
    if not group:
        consumer.assign([TopicPartition(topic, number) for number in await partitions_of(brokers, topic)])
    if from_ms:
        result = await consumer.offsets_for_times({item: from_ms for item in consumer.assignment()})
        for partition, target in result.items():
            if target:
                consumer.seek(partition, target.offset)
            else:
                await consumer.seek_to_end(partition)
    ended = line.stdin_closed()
    while not ended.is_set():
        batches = await consumer.getmany(timeout_ms=100)
        if not batches:
            continue
        line.emit({"records": [
            line.record(item.partition, item.offset, item.timestamp, item.key, item.value, item.headers)
            for batch in batches.values() for item in batch
        ]})
        if group:
            try:
                await consumer.commit()
            except CommitFailedError:
                # Uncommitted records are redelivered.
                pass
    await consumer.stop()


async def partitions_of(brokers, topic):
    client = AIOKafkaAdminClient(bootstrap_servers=brokers)
    await client.start()
    (described,) = await client.describe_topics([topic])
    await client.close()
    return [item["partition"] for item in described["partitions"]]


def consume(*arguments):
    asyncio.run(read_all(*arguments))


def raise_on_error(code):
    if code:
        raise for_code(code)


async def administer(brokers):
    client = AIOKafkaAdminClient(bootstrap_servers=brokers)
    await client.start()

    async def create(topic, partitions, *configs):
        configs = dict(item.split("=") for item in configs)
        # aiokafka cannot request the broker's default replication factor.
        replicas = len(brokers.split(","))
        response = await client.create_topics([NewTopic(topic, int(partitions), replicas, topic_configs=configs)])
        raise_on_error(response.topic_errors[0][1])

    async def delete(topic):
        response = await client.delete_topics([topic])
        raise_on_error(response.topic_error_codes[0][1])

    async def groups():
        return [group for group, _ in await client.list_consumer_groups()]

    async def describe_group(group):
        (response,) = await client.describe_consumer_groups([group])
        described = response.groups[0]
        raise_on_error(described[0])
        return None if described[2] == "Dead" else len(described[5])

    async def offsets(topic, time_ms):
        consumer = AIOKafkaConsumer(bootstrap_servers=brokers)
        await consumer.start()
        partitions = [TopicPartition(topic, number) for number in sorted(await partitions_of(brokers, topic))]
        result = await consumer.offsets_for_times({item: int(time_ms) for item in partitions})
        await consumer.stop()
        return [result[item] and result[item].offset for item in partitions]

    async def delete_records(topic, partition, before):
        target = TopicPartition(topic, int(partition))
        return (await client.delete_records({target: RecordsToDelete(int(before))}))[target]

    async def add_partitions(topic, count):
        response = await client.create_partitions({topic: NewPartitions(int(count))})
        raise_on_error(response.topic_errors[0][1])

    async def configure(topic, config):
        configs = dict([config.split("=")])
        (response,) = await client.alter_configs([ConfigResource(ConfigResourceType.TOPIC, topic, configs)])
        raise_on_error(response.resources[0][0])

    async def config_of(topic, name):
        (response,) = await client.describe_configs([ConfigResource(ConfigResourceType.TOPIC, topic)])
        return next(item[1] for item in response.resources[0][4] if item[0] == name)

    async def publish(topic, length):
        async with AIOKafkaProducer(bootstrap_servers=brokers) as producer:
            await producer.send_and_wait(topic, b"x" * int(length))

    calls = {
        "create": create, "delete": delete, "groups": groups, "describe-group": describe_group, "offsets": offsets,
        "delete-records": delete_records, "add-partitions": add_partitions, "configure": configure,
        "config": config_of, "publish": publish,
    }
    loop = asyncio.get_running_loop()
    while words := (await loop.run_in_executor(None, sys.stdin.readline)).split():
        try:
            line.emit({"response": await calls[words[0]](*words[1:])})
        except BrokerResponseError as error:
            line.emit_error(error, error.errno)
    await client.close()


def admin(brokers):
    asyncio.run(administer(brokers))


line.run(produce, consume, admin)
