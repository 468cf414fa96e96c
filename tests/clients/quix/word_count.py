"""Writes the running count of each word in the topic "lines" to the topic "counts". Arguments: BROKERS STATE_DIRECTORY."""

import os
import sys

from confluent_kafka import KafkaError, KafkaException
from quixstreams import Application


def increment(_word, state):
    state.set("count", state.get("count", 0) + 1)
    return str(state.get("count"))


application = Application(
    broker_address=sys.argv[1],
    state_dir=sys.argv[2],
    consumer_group="word-count",
    processing_guarantee="exactly-once",
    auto_offset_reset="earliest",
    commit_interval=0.5,
    consumer_extra_config={"session.timeout.ms": 10_000},
    producer_extra_config={"transaction.timeout.ms": 30_000},
)
lines = application.dataframe(application.topic("lines", value_deserializer="str"))
words = lines.apply(str.split, expand=True).group_by(lambda word: word, name="word", key_serializer="str", key_deserializer="str")
words.apply(increment, stateful=True).to_topic(application.topic("counts", key_serializer="str", value_serializer="str"))
try:
    application.run()
except KafkaException as error:
    # Quix seeks before librdkafka has fetched the committed offsets, which fails (librdkafka issue 3959). That is likely while the
    # open transaction of a killed process delays the offsets, also with Apache Kafka 4.4.0. Start again, as a supervisor would.
    restarts = int(os.environ.get("RESTARTS", 0))
    if error.args[0].code() != KafkaError._STATE or "Failed to seek" not in str(error) or restarts == 2:
        raise
    print(f"restarting after {error}", flush=True)
    os.environ["RESTARTS"] = str(restarts + 1)
    os.execv(sys.executable, sys.orig_argv)
