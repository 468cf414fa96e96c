import os
import sqlite3

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer

database = sqlite3.connect("ledger.db")
database.execute("CREATE TABLE IF NOT EXISTS ledger (id TEXT PRIMARY KEY, account TEXT, amount INTEGER)")


def book(message):
    try:
        message_id = dict(message.headers())["corelog.message-id"].decode()
        account, amount = message.key().decode(), int(message.value())
    except (AttributeError, KeyError, TypeError, ValueError):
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
with ShareConsumer(settings) as consumer:
    consumer.subscribe(["payments"])
    while True:
        for message in consumer.poll(1):
            if message.error():
                raise KafkaException(message.error())
            consumer.acknowledge(message, book(message))
        consumer.commit_sync()
