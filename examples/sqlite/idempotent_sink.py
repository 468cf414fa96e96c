#!/usr/bin/env python3
"""Adds each message {"account": "a", "amount": 5} to a balance exactly once.

The message id is stored in the same transaction as the balance, so a redelivery changes nothing.
"""

from worker import Worker, fields

worker = Worker(__doc__, """
    CREATE TABLE IF NOT EXISTS processed (message_id TEXT PRIMARY KEY);
    CREATE TABLE IF NOT EXISTS balances (account TEXT PRIMARY KEY, amount INTEGER NOT NULL);
""")


def deposit(message):
    account, amount = fields(message, account=str, amount=int)
    if not worker.database.execute("INSERT OR IGNORE INTO processed VALUES (?)", [message["message_id"]]).rowcount:
        return "duplicate"
    worker.database.execute(
        "INSERT INTO balances VALUES (?, ?) ON CONFLICT (account) DO UPDATE SET amount = amount + excluded.amount", [account, amount])
    return "applied"


worker.run(deposit)
print(dict(worker.database.execute("SELECT * FROM balances ORDER BY account")))
