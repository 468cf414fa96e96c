"""MirrorMaker 2, configured as in docs/migration.md, copies records, topic settings and group offsets from Apache Kafka."""

import contextlib
import pathlib
import re

from confluent_kafka import Producer, TopicPartition

import kafka
from cluster import PARTITIONS, Cluster, assert_equal, kill, launch, repeating, wait_for
from processes import ROOT

DELETED = 100


def migration(target):
    kafka.install()
    broker = kafka.Kafka(pathlib.Path("kafka").resolve(), 1, {"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1},
                         heap_mb=384, quick=True)
    try:
        broker.start_cluster()
        migrate(Cluster(broker.bootstrap()), target)
    finally:
        broker.stop()


def migrate(source, target):
    (settings,) = re.findall(r"```properties\n(.*?)```", (ROOT / "docs/migration.md").read_text(), re.DOTALL)
    settings += f"kafka.bootstrap.servers = {source.brokers}\ncorelog.bootstrap.servers = {target.brokers}\n"
    pathlib.Path("mm2.properties").write_text(settings)

    def publish(number, count=3):
        source.publish("orders", [(index % PARTITIONS, f"key-{index}", f"order-{number}-{index}") for index in range(count)])

    source.create("orders", {"retention.ms": "86400000"})
    source.create("customers", {"cleanup.policy": "compact"})
    source.publish("customers", [(key % PARTITIONS, str(key), value) for value in ("old", "new") for key in range(30)] + [(0, "0", None)])
    # Deleted and aborted records make the offsets of the two clusters differ.
    publish("early", 2 * DELETED * PARTITIONS)
    for deletion in source.admin.delete_records([TopicPartition("orders", index, DELETED) for index in range(PARTITIONS)]).values():
        deletion.result()
    aborting = Producer(source.settings | {"transactional.id": "aborting"})
    aborting.init_transactions()
    aborting.begin_transaction()
    aborting.produce("orders", "aborted", partition=0)
    aborting.flush()
    aborting.abort_transaction()
    for group in ("lagging", "current"):
        commit(source, group, [DELETED] * PARTITIONS)

    process = launch("connect", "org.apache.kafka.connect.mirror.MirrorMaker", "mm2.properties")
    with repeating(publish):
        wait_for("the copy of the topic", lambda: "orders" in target.topics(), process)
        reader = target.reader("orders")
        reader.wait_for_more(DELETED * PARTITIONS + 50, process)
        # MirrorMaker cannot translate a position among the first records that it copies.
        commit(source, "lagging", source.end_offsets("orders", "read_committed"))
        target.kill_each_broker(reader, 100, process)
    commit(source, "current", source.end_offsets("orders", "read_committed"))
    orders = source.read("orders")
    wait_for("all orders", lambda: reader.poll() and len({record.value() for record in reader.records}) >= len(orders), process)
    wait_for("the offsets of the current group", lambda: target.committed("current", "orders") == target.end_offsets("orders", "read_committed"), process)
    wait_for("the offsets of the lagging group", lambda: min(target.committed("lagging", "orders")) >= 0, process)
    kill(process)

    for topic in ("orders", "customers"):
        assert_equal(topic, contents(target.read(topic)), contents(source.read(topic)))
    assert target.setting("orders", "retention.ms") == "86400000"
    assert target.setting("customers", "cleanup.policy") == "compact"
    skipped = set(unread(source, "lagging")) - set(unread(target, "lagging"))
    assert not skipped, f"the lagging group would skip {len(skipped)} records"


def commit(cluster, group, offsets):
    with contextlib.closing(cluster.consumer(group)) as consumer:
        consumer.commit(offsets=[TopicPartition("orders", *item) for item in enumerate(offsets)], asynchronous=False)


def contents(records):
    """Returns the records without their offsets and without duplicates."""
    return list(dict.fromkeys((record.partition(), record.timestamp(), record.key(), record.value()) for record in records))


def unread(cluster, group):
    offsets = cluster.committed(group, "orders")
    return contents(record for record in cluster.read("orders") if record.offset() >= offsets[record.partition()])
