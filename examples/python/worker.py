import os
import sqlite3
import struct

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer, TopicCollection
from confluent_kafka.admin import AdminClient

database = sqlite3.connect("ledger.db")
database.execute("CREATE TABLE IF NOT EXISTS ledger (id TEXT PRIMARY KEY, account TEXT, amount INTEGER)")


def read_topic_id(brokers):
    admin = AdminClient({"bootstrap.servers": brokers})
    uuid = admin.describe_topics(TopicCollection(["payments"]))["payments"].result().topic_id
    return struct.pack(">qq", uuid.get_most_significant_bits(), uuid.get_least_significant_bits()).hex()


def book(message, topic_id):
    header = dict(message.headers() or []).get("corelog.message-id")
    try:
        message_id = header.decode() if header else f"{topic_id}-{message.partition()}-{message.offset()}"
        account, amount = message.key().decode(), int(message.value())
    except (AttributeError, TypeError, ValueError):
        return AcknowledgeType.REJECT
    try:
        if message_id == "payment-1" and message.delivery_count() == 1:
            raise sqlite3.OperationalError("simulated outage")
        with database:
            row = (message_id, account, amount)
            result = database.execute("INSERT OR IGNORE INTO ledger VALUES (?, ?, ?)", row)
    except OverflowError:
        return AcknowledgeType.REJECT
    except sqlite3.Error as error:
        print(f"{message_id}: {error}")
        return AcknowledgeType.RELEASE
    print(f"{message_id}: {'booked' if result.rowcount else 'duplicate'}")
    return AcknowledgeType.ACCEPT


settings = {
    "bootstrap.servers": os.getenv("CORELOG_BOOTSTRAP", "127.0.0.1:9092"),
    "group.id": "ledger",
    "share.acknowledgement.mode": "explicit",
    # The messages of a poll share one lease of 30 seconds. Raise this if they are quick to process.
    "max.poll.records": 1,
}
topic_id = read_topic_id(settings["bootstrap.servers"])
with ShareConsumer(settings) as consumer:
    consumer.subscribe(["payments"])
    while True:
        for message in consumer.poll(1):
            if message.error():
                raise KafkaException(message.error())
            consumer.acknowledge(message, book(message, topic_id))
        consumer.commit_sync()
