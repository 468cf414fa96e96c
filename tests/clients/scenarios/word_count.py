"""A stream processor counts each word exactly once, although it is killed and brokers fail."""

import collections
import os
import random
import shutil
import time

from cluster import PARTITIONS, assert_equal, kill, launch, repeating, wait_for

WORDS = [f"word-{number}" for number in range(50)]


def word_count(cluster, program):
    cluster.create("lines")
    cluster.create("counts")
    expected, generator, state = collections.Counter(), random.Random(0), os.path.abspath("state")

    def publish(number):
        # Each word of the first line occurs once, so its count survives only in the oldest part of the state.
        words = generator.choices(WORDS, k=8) if number else [f"rare-{word}" for word in WORDS]
        expected.update(words)
        cluster.publish("lines", [(number % PARTITIONS, None, " ".join(words))])

    reader = cluster.reader("counts")
    process = launch(program, cluster.brokers, state)
    with repeating(publish):
        reader.wait_for_more(200, process)
        # Flink keeps its state in checkpoints. The others restore it from a changelog.
        changelog = next((topic for topic in cluster.topics() if "changelog" in topic), None)
        assert bool(changelog) == (program != "flink")
        if changelog:
            assert cluster.setting(changelog, "cleanup.policy") == "compact"
            cluster.configure(changelog, {"segment.ms": "1000", "min.cleanable.dirty.ratio": "0.01"})
        for index in range(cluster.size):
            with cluster.broker_killed(index):
                target, deadline = reader.poll() + 200, time.monotonic() + 30
                # librdkafka can hang when the group's coordinator leaves the metadata (its issue 5511). Only a restart helps.
                wait_for("progress", lambda: reader.poll() >= target or program == "quix" and time.monotonic() > deadline, process)
                if reader.poll() < target:
                    kill(process)
                    process = launch(program, cluster.brokers, state)
                    reader.wait_for_more(200, process)
        if changelog:
            wait_for("compaction of the changelog", lambda: is_compacted(cluster, changelog), process)
        kill(process)
        if changelog:
            shutil.rmtree(state)
        process = launch(program, cluster.brokers, state)
        reader.wait_for_more(500, process)
    publish(0)
    check_counts(cluster, reader, process, expected)


def word_count_after_cutover(cluster, program):
    """The new application has committed nothing, so an ordinary group would not get the added partitions yet."""
    cluster.create("lines", {"corelog.order": "key", "corelog.partitioner": "client"})
    cluster.create("counts")

    def publish(partitions):
        cluster.publish("lines", [(partition, f"key-{partition}", " ".join(WORDS)) for partition in range(partitions)])

    publish(PARTITIONS)
    cluster.grow("lines", 2 * PARTITIONS)
    publish(2 * PARTITIONS)
    process = launch(program, cluster.brokers, os.path.abspath("state"))
    check_counts(cluster, cluster.reader("counts"), process, collections.Counter(WORDS * 3 * PARTITIONS))


def check_counts(cluster, reader, process, expected):
    wait_for("all counts", lambda: reader.poll() >= expected.total(), process)
    cluster.wait_for_transactions("counts", process)
    kill(process)

    counts = collections.defaultdict(list)
    for record in cluster.read("counts"):
        counts[record.key().decode()].append(int(record.value()))
    assert_equal("the words", sorted(counts), sorted(expected))
    for word, count in expected.items():
        assert_equal(f"the counts of {word}", counts[word], range(1, count + 1))


def is_compacted(cluster, changelog):
    """Whether the older half of each partition has at most one record per key."""
    ends = cluster.end_offsets(changelog, "read_committed")
    older = collections.Counter((record.partition(), record.key()) for record in cluster.read(changelog, "read_uncommitted")
                                if record.offset() < ends[record.partition()] // 2)
    return older and max(older.values()) == 1
