"""Runs docs/migration.md: from Apache Kafka to ordered retries with MirrorMaker 2, and back."""

import contextlib
import json
import os
import pathlib
import re
import shlex
import socket
import struct

from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AclBinding, AclBindingFilter

import kafka
from cluster import PARTITIONS, Cluster, assert_equal, kill, launch, repeating, wait_for
from processes import ROOT, progress, try_run

DELETED = 100
KEYS = 600
TOPICS = ["orders", "customers", "documents.replica"]
ANY_PARTITION = -1
WEEK_MS = "604800000"
KAFKA_BROKERS = "kafka-1:9092,kafka-2:9092,kafka-3:9092"
CORELOG_BROKERS = "corelog-1:9092,corelog-2:9092,corelog-3:9092"
CHECK = "migrate check --source kafka --target corelog"
CREATE = "--create --write-mirror-maker mm2.properties"
VERIFY = "migrate verify --source kafka --target corelog"


class Guide:
    """Runs the commands of the guide as they are written, with the addresses of the test."""

    def __init__(self, program, source, target):
        self.program = program
        text = (ROOT / "docs/migration.md").read_text()
        self.unused = set(re.findall(r"^ *corelog (.*)", "".join(re.findall(r"```sh\n(.*?)```", text, re.DOTALL)), re.MULTILINE))
        self.addresses = {KAFKA_BROKERS: source.brokers, CORELOG_BROKERS: target.brokers}
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("CORELOG_")}
        self.environment["XDG_CONFIG_HOME"] = os.getcwd()

    def attempt(self, command):
        self.unused.discard(command)
        words = [self.addresses.get(word, word) for word in shlex.split(command)]
        return try_run(self.program, "--json", *words, env=self.environment, input="")

    def run(self, command, confirms=False):
        result = self.attempt(command)
        if confirms and "--yes" in result.stderr:
            result = self.attempt(f"{command} --yes")
        assert result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
        return result.stdout

    def findings(self, command):
        """Returns the findings of `migrate` as `LEVEL SUBJECT: DETAIL`, and whether it has succeeded."""
        result = self.attempt(command)
        findings = ["{level} {subject}: {detail}".format(**json.loads(line)) for line in result.stdout.splitlines()]
        progress("\n  ".join([command, *findings, result.stderr]))
        return findings, result.returncode == 0

    def expect(self, command, *patterns):
        """Requires a finding for each pattern, and a failure if and only if one of them is an error."""
        findings, has_succeeded = self.findings(command)
        for pattern in patterns:
            assert any(re.match(pattern, finding) for finding in findings), f"no finding matches {pattern}"
        assert has_succeeded != any(pattern.startswith("error") for pattern in patterns)


def start_copy():
    return launch("connect", "org.apache.kafka.connect.mirror.MirrorMaker", "mm2.properties")


def migration(target, program):
    kafka.install()
    settings = {"offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1} | kafka.authorizer_settings("admin")
    broker = kafka.Kafka(pathlib.Path("kafka").resolve(), 1, settings, heap_mb=384, quick=True)
    try:
        broker.start_cluster()
        source = Cluster(broker.bootstrap())
        guide = Guide(program, source, target)
        fill(source)
        create_topics(guide, source, target)
        copy(guide, source, target)
        find_differences(guide, source, target)
        use_ordered_retries(guide, target)
        return_to_kafka(guide, source, target)
        assert not guide.unused, f"the test does not run {guide.unused}"
    finally:
        broker.stop()


def fill(source):
    source.create("orders")
    # With its defaults, MirrorMaker skips this topic and fails on this record.
    source.create("documents.replica")
    compressing = Producer(source.settings | {"compression.type": "zstd", "message.max.bytes": 5_000_000})
    compressing.produce("documents.replica", "line " * 400_000, partition=0)
    compressing.flush()
    source.create("customers", {"cleanup.policy": "compact", "max.message.bytes": str(50 << 20), "unclean.leader.election.enable": "true"})
    source.publish("customers", [(key % PARTITIONS, str(key), value) for value in ("old", "new") for key in range(30)] + [(0, "0", None)])
    # Deleted and aborted records make the offsets of the two clusters differ.
    publish(source, "early", KEYS)
    for deletion in source.admin.delete_records([TopicPartition("orders", index, DELETED) for index in range(PARTITIONS)]).values():
        deletion.result()
    with open_transaction(source):
        pass
    for group in ("lagging", "billing"):
        commit(source, group, [DELETED] * PARTITIONS)
    acls = [AclBinding("topic", "orders", "literal", "User:alice", "*", "read", "allow"),
            AclBinding("topic", "orders", "literal", "Group:interns", "*", "read", "deny")]
    for creation in source.admin.create_acls(acls).values():
        creation.result()
    set_quota(source, "client-id", "batch", "producer_byte_rate")
    set_quota(source, "ip", "192.0.2.1", "connection_creation_rate")


def create_topics(guide, source, target):
    guide.run(f"profile create kafka -b {KAFKA_BROKERS}")
    guide.run(f"profile create corelog -b {CORELOG_BROKERS}")
    guide.run("profile use corelog")
    refusals = ["error topic customers: .* refuses max.message.bytes", "error topic customers: .* refuses unclean.leader",
                "error ACL Group:interns: corelog refuses", "error ACL User:alice: .* while a denial is refused"]
    guide.expect(CHECK, *refusals, f"error topic orders: missing .*retention.ms={WEEK_MS}", "warning user alice",
                 "warning quota client-id=batch: .*corelog quota", "warning quota ip=192.0.2.1: .*INVALID_REQUEST")
    assert "orders" not in target.topics()
    guide.expect(VERIFY, "error topic orders: missing")
    guide.expect(f"{CHECK} {CREATE}", *refusals, "info topic orders: created")
    assert "customers" not in target.topics()

    source.configure("customers", {"max.message.bytes": str(8 << 20)})
    for deletion in source.admin.delete_acls([AclBindingFilter("any", None, "any", "Group:interns", None, "any", "any")]).values():
        deletion.result()
    wait_for("the creation", lambda: guide.findings(f"{CHECK} {CREATE} --exclude-setting 'unclean.*'")[1])
    guide.expect(CHECK, "error topic customers: unclean.leader.election.enable is true in the source and false")
    source.configure("customers", {"unclean.leader.election.enable": "false"})
    wait_for("equal settings", lambda: guide.findings(CHECK)[1])
    assert '"alice"' in guide.run("acl list")
    guide.expect(VERIFY, "error topic orders/0: the target lacks", "error topic customers/0: the target lacks",
                 "error group billing: has no valid offset")
    for arguments in ("--source corelog --target corelog", "--source kafka --target corelog orders misspelled"):
        assert guide.attempt(f"migrate verify {arguments}").returncode != 0, arguments


def copy(guide, source, target):
    process = start_copy()
    with repeating(lambda number: publish(source, number)):
        reader = target.reader("orders")
        reader.wait_for_more(KEYS - DELETED * PARTITIONS + 50, process)
        # MirrorMaker cannot translate a position among the first records that it copies.
        commit(source, "lagging", source.end_offsets("orders", "read_committed"))
        # The records at that position are copied before the failures, so they have no duplicates.
        ends = source.end_offsets("orders", "read_committed")
        wait_for("the lagging position", lambda: all(
            copied > end - DELETED for copied, end in zip(target.end_offsets("orders", "read_committed"), ends)), process)
        target.kill_each_broker(reader, 100, process)
        assert not guide.findings(VERIFY)[1], "the switch is called safe while a producer runs"
    commit(source, "billing", source.end_offsets("orders", "read_committed"))
    wait_for("the offsets of billing", lambda: target.committed("billing", "orders") == target.end_offsets("orders", "read_committed")
             and guide.findings(VERIFY)[1], process)
    kill(process)

    # Checks the verdict with another client.
    for topic in TOPICS:
        assert_equal(topic, contents(target.read(topic)), contents(source.read(topic)))
    assert target.setting("orders", "retention.ms") == WEEK_MS
    assert target.setting("customers", "cleanup.policy") == "compact"
    skipped = set(unread(source, "lagging")) - set(unread(target, "lagging"))
    assert not skipped, f"the lagging group would skip {len(skipped)} records"


def find_differences(guide, source, target):
    """Makes each kind of change after a complete copy."""
    commit(target, "lagging", target.end_offsets("orders", "read_committed"))
    guide.expect(VERIFY, "error group lagging: may skip")
    target.admin.delete_consumer_groups(["lagging"])["lagging"].result()
    findings, _ = guide.findings(VERIFY)
    for remedy in re.findall(r"group lagging: has no valid offset .* `corelog (.*)`", "\n".join(findings)):
        guide.run(remedy)
    guide.expect(VERIFY)
    commit(target, "lagging", [0] * PARTITIONS)
    guide.expect(VERIFY, "warning group lagging: will receive")
    with contextlib.closing(source.consumer("billing")) as member:
        member.subscribe(["orders"])
        wait_for("the assignment", lambda: (member.poll(0.1), member.assignment())[1])
        guide.expect(VERIFY, "error group billing: has members in the source")
    with open_transaction(source):
        guide.expect(VERIFY, "error topic orders: has an open transaction")
    source.wait_for_transactions("orders")
    target.publish("customers", [(1, "1", "changed")])
    guide.expect(VERIFY, "error topic customers/1: the target lacks the latest record of 1 key")
    guide.expect(f"{VERIFY} orders", "info topic orders: [1-9][0-9]+ records equal")
    for cluster in (source, target):
        cluster.admin.delete_consumer_groups(["lagging"])["lagging"].result()


def use_ordered_retries(guide, target):
    publish(target, "switched", 30)
    guide.expect(f"{VERIFY} orders", "error topic orders/0: the record at offset .* is not in the source")
    guide.run("topic alter orders -c corelog.order=key")
    publish(target, "ordered", 30)
    guide.run("group reset billing-workers --topic orders --share --to-group billing")
    worker = 'value=$(cat); [ "$value $CORELOG_ATTEMPT" != "order-switched-0 1" ] && echo "$value" >> processed'
    guide.run(f"consume orders --group billing-workers --share --max-records 61 --exit-when-idle 20s --exec {shlex.quote(worker)}")
    processed = pathlib.Path("processed").read_text().split()
    assert_equal("processed", sorted(processed), sorted(orders("switched", 30) + orders("ordered", 30)))
    assert processed.index("order-switched-0") < processed.index("order-ordered-0"), "the retry has lost the order of its key"

    publish(target, "late", 30)
    guide.run("group reset billing --topic orders --to-group billing-workers", confirms=True)
    guide.run("group delete billing-workers", confirms=True)
    guide.run("topic alter orders -c corelog.order=none")
    assert_equal("unread", sorted(value.decode() for *_, value in unread(target, "billing")), sorted(orders("late", 30)))


def return_to_kafka(guide, old, new):
    for deletion in old.admin.delete_topics(TOPICS).values():
        deletion.result()
    wait_for("the deletion", lambda: not set(TOPICS) & set(old.topics()))
    arguments = "--source corelog --target kafka --exclude-setting 'corelog.*'"
    guide.expect(f"migrate check {arguments} {CREATE}", "info topic orders: created")
    commit(new, "billing", new.end_offsets("orders", "read_committed"))
    process = start_copy()
    wait_for("the copy to Kafka", lambda: min(old.committed("billing", "orders")) >= 0 and guide.findings(f"migrate verify {arguments}")[1], process)
    kill(process)
    for topic in TOPICS:
        assert_equal(topic, contents(old.read(topic)), contents(new.read(topic)))


def orders(label, count):
    return [f"order-{label}-{index}" for index in range(count)]


def publish(cluster, label, count=10):
    """The first ten keys cover all partitions."""
    cluster.publish("orders", [(ANY_PARTITION, f"key-{index}", value) for index, value in enumerate(orders(label, count))])


@contextlib.contextmanager
def open_transaction(cluster):
    """Publishes a record in a transaction, and aborts it after the block."""
    producer = Producer(cluster.settings | {"transactional.id": "aborting"})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("orders", "aborted", partition=0)
    producer.flush()
    yield
    producer.abort_transaction()


def set_quota(cluster, entity_type, entity, key):
    """Sends AlterClientQuotas version 0, which librdkafka lacks."""

    def string(text):
        return struct.pack(">h", len(text)) + text.encode()

    one = struct.pack(">i", 1)
    request = struct.pack(">hhi", 49, 0, 0) + string("test") + one + one + string(entity_type) + string(entity)
    request += one + string(key) + struct.pack(">d??", 1e6, False, False)
    host, port = cluster.brokers.split(":")
    with socket.create_connection((host, int(port))) as connection:
        connection.sendall(struct.pack(">i", len(request)) + request)
        *_, error_code = struct.unpack(">iiiih", connection.recv(18, socket.MSG_WAITALL))
    assert error_code == 0, f"quota {key}: error {error_code}"


def commit(cluster, group, offsets):
    with contextlib.closing(cluster.consumer(group)) as consumer:
        consumer.commit(offsets=[TopicPartition("orders", *item) for item in enumerate(offsets)], asynchronous=False)


def contents(records):
    """Returns the records without their offsets and without duplicates."""
    return list(dict.fromkeys((record.partition(), record.timestamp(), record.key(), record.value()) for record in records))


def unread(cluster, group):
    offsets = cluster.committed(group, "orders")
    return contents(record for record in cluster.read("orders") if record.offset() >= offsets[record.partition()])
