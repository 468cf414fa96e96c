"""Access to the cluster under test, and the programs and the load that run against it."""

import concurrent.futures
import contextlib
import itertools
import os
import pathlib
import threading

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic

import processes

PROGRAMS = pathlib.Path(os.environ["CORELOG_CLIENTS"])
PARTITIONS = 3
TIMEOUT_S = 180


def launch(name, *arguments, **options):
    """Starts an installed program. It is killed when the scenario exits."""
    return processes.start([PROGRAMS / name, *arguments], f"{name}.log", **options)


def kill(process):
    process.kill()
    process.wait()


def wait_for(label, condition, *running):
    processes.progress(f"waiting for {label}")
    return processes.wait_for(label, condition, running, TIMEOUT_S, interval_s=0.25)


def assert_equal(label, actual, expected):
    """Compares two lists and reports their first difference."""
    for index, (found, wanted) in enumerate(itertools.zip_longest(actual, expected)):
        assert found == wanted, f"{label}: item {index} is {found}, expected {wanted} ({len(actual)} items, expected {len(expected)})"


@contextlib.contextmanager
def repeating(action):
    """Calls `action` with 0, 1, 2 and so on in the background, ten times per second at most."""
    stopped = threading.Event()

    def repeat():
        for number in itertools.count():
            action(number)
            if stopped.wait(0.1):
                return

    with concurrent.futures.ThreadPoolExecutor() as executor:
        result = executor.submit(repeat)
        try:
            yield
        finally:
            stopped.set()
            result.result()


class Reader:
    """Reads a topic from its beginning."""

    def __init__(self, consumer, topic):
        self.consumer, self.records, self.at_end = consumer, [], set()
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])

    def poll(self):
        """Reads the available records, and returns the number of records read so far."""
        for message in self.consumer.consume(100_000, 0.1):
            if not message.error():
                self.records.append(message)
            elif message.error().code() == KafkaError._PARTITION_EOF:
                self.at_end.add(message.partition())
            else:
                raise KafkaException(message.error())
        return len(self.records)

    def wait_for_more(self, count, *running):
        target = self.poll() + count
        wait_for(f"{target} records", lambda: self.poll() >= target, *running)


class Cluster:
    def __init__(self, brokers):
        self.brokers, self.size = brokers, len(brokers.split(","))
        self.settings = {"bootstrap.servers": brokers, "log_level": 2}
        self.admin = AdminClient(self.settings)
        self.producer = Producer(self.settings | {"enable.idempotence": True})

    @contextlib.contextmanager
    def broker_killed(self, index):
        """Kills a broker and restarts it after the block. The only broker of a cluster is restarted before the block."""
        processes.progress(f"killing broker {index + 1}")
        input(f"kill {index}\n")
        if self.size == 1:
            input("restart\n")
        yield
        input("restart\n")

    def kill_each_broker(self, reader, count, *running):
        """Kills the brokers in turn, so that every leader and coordinator fails. `count` records must arrive in each outage."""
        for index in range(self.size):
            with self.broker_killed(index):
                reader.wait_for_more(count, *running)

    def topics(self):
        return self.admin.list_topics(timeout=TIMEOUT_S).topics

    def create(self, topic, settings=None):
        self.admin.create_topics([NewTopic(topic, PARTITIONS, config=settings or {})])[topic].result()
        wait_for(f"topic {topic}", lambda: topic in self.topics())

    def grow(self, topic, partitions):
        self.admin.create_partitions([NewPartitions(topic, partitions)])[topic].result()
        wait_for(f"{partitions} partitions of {topic}",
                 lambda: len(self.producer.list_topics(topic, TIMEOUT_S).topics[topic].partitions) == partitions)

    def configure(self, topic, settings):
        entries = [ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET) for name, value in settings.items()]
        resource = ConfigResource("topic", topic, incremental_configs=entries)
        self.admin.incremental_alter_configs([resource])[resource].result()

    def setting(self, topic, name):
        resource = ConfigResource("topic", topic)
        return self.admin.describe_configs([resource])[resource].result()[name].value

    def publish(self, topic, records):
        """Publishes (partition, key, value) tuples and waits for their acknowledgments."""
        errors = []
        for partition, key, value in records:
            self.producer.produce(topic, value, key, partition, on_delivery=lambda error, _: errors.append(error))
        assert self.producer.flush(TIMEOUT_S) == 0 and not any(errors), errors

    def consumer(self, group="reader", isolation="read_committed"):
        return Consumer(self.settings | {"group.id": group, "enable.auto.commit": False, "isolation.level": isolation,
                                         "enable.partition.eof": True, "fetch.wait.max.ms": 100, "check.crcs": True})

    def reader(self, topic, isolation="read_committed"):
        return Reader(self.consumer(isolation=isolation), topic)

    def read(self, topic, isolation="read_committed"):
        """Returns the records of a topic, by partition and offset."""
        reader = self.reader(topic, isolation)
        processes.wait_for(f"the end of {topic}", lambda: reader.poll() >= 0 and len(reader.at_end) == PARTITIONS)
        reader.consumer.close()
        return sorted(reader.records, key=lambda record: record.partition())

    def committed(self, group, topic):
        """Returns a group's offset in each partition, or a negative number where it has none."""
        with contextlib.closing(self.consumer(group)) as consumer:
            partitions = [TopicPartition(topic, partition) for partition in range(PARTITIONS)]
            return [item.offset for item in consumer.committed(partitions, TIMEOUT_S)]

    def end_offsets(self, topic, isolation):
        with contextlib.closing(self.consumer(isolation=isolation)) as consumer:
            return [consumer.get_watermark_offsets(TopicPartition(topic, partition), TIMEOUT_S)[1] for partition in range(PARTITIONS)]

    def wait_for_transactions(self, topic, *running):
        """Waits until a topic has no open transaction, which could hide a duplicate from a read_committed consumer."""
        wait_for(f"the transactions in {topic} to end",
                 lambda: self.end_offsets(topic, "read_committed") == self.end_offsets(topic, "read_uncommitted"), *running)
