#!/usr/bin/env python3
"""Keeps the latest {"status": "paid"} of each key of a topic with corelog.order=version.

A retry can arrive after a newer message of its key. A row is therefore replaced only by a higher version.
"""

import sys

from worker import InvalidMessage, Worker, fields

worker = Worker(__doc__, """
    CREATE TABLE IF NOT EXISTS orders (id TEXT PRIMARY KEY, status TEXT NOT NULL, epoch INTEGER NOT NULL, source_offset INTEGER NOT NULL);
""")


def update(message):
    if not (version := message.get("version")):
        sys.exit("the messages have no version; set corelog.order=version on the topic")
    if message.get("message_key") is None:
        raise InvalidMessage("the message has no text key")
    (status,) = fields(message, status=str)
    cursor = worker.database.execute("""
        INSERT INTO orders VALUES (?, ?, ?, ?) ON CONFLICT (id) DO UPDATE
        SET status = excluded.status, epoch = excluded.epoch, source_offset = excluded.source_offset
        WHERE (excluded.epoch, excluded.source_offset) > (epoch, source_offset)
    """, [message["message_key"], status, version["epoch"], version["offset"]])
    return "applied" if cursor.rowcount else "stale"


worker.run(update)
print(dict(worker.database.execute("SELECT id, status FROM orders ORDER BY id")))
