#!/usr/bin/env python3
"""Charges each message {"account": "a", "amount": 5} once at a payment provider that does not deduplicate.

The handler only records a PENDING row. The relay marks it UNKNOWN before it calls the provider, and DONE afterward.
An UNKNOWN row is never sent again until a lookup has shown that the provider does not have it. Run one relay per database.
"""

from worker import Worker, fields, open_database

worker = Worker(__doc__, """
    CREATE TABLE IF NOT EXISTS outbox (message_id TEXT PRIMARY KEY, account TEXT, amount INTEGER, state TEXT NOT NULL);
    CREATE INDEX IF NOT EXISTS unfinished ON outbox (state) WHERE state != 'DONE';
""", crash_points=["before-call", "after-call"])

# A second database stands in for the provider. No transaction spans both.
provider = open_database(worker.options.database + ".provider", """
    CREATE TABLE IF NOT EXISTS charges (reference TEXT, account TEXT, amount INTEGER);
""")


def record(message):
    row = [message["message_id"], *fields(message, account=str, amount=int)]
    is_new = worker.database.execute("INSERT OR IGNORE INTO outbox VALUES (?, ?, ?, 'PENDING')", row).rowcount
    return "recorded" if is_new else "duplicate"


def set_state(reference, state):
    with worker.database:
        worker.database.execute("UPDATE outbox SET state = ? WHERE message_id = ?", [state, reference])


def reconcile(reference):
    # With a remote provider, first wait until the lost request can no longer be executed.
    is_charged = provider.execute("SELECT 1 FROM charges WHERE reference = ?", [reference]).fetchone()
    print(f"{reference} was UNKNOWN: {'already charged' if is_charged else 'not charged'}", flush=True)
    return is_charged


def relay():
    for reference, account, amount, state in worker.database.execute("SELECT * FROM outbox WHERE state != 'DONE'").fetchall():
        if state == "PENDING" or not reconcile(reference):
            set_state(reference, "UNKNOWN")
            worker.crash_point("before-call")
            with provider:
                provider.execute("INSERT INTO charges VALUES (?, ?, ?)", [reference, account, amount])
            worker.crash_point("after-call")
        set_state(reference, "DONE")


worker.run(record, between_messages=relay)
print(dict(provider.execute("SELECT account, sum(amount) FROM charges GROUP BY account ORDER BY account")))
