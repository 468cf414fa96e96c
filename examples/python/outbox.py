import json
import os
import sqlite3
import sys
import urllib.request
import uuid

URL = os.getenv("CORELOG_URL", "http://127.0.0.1:8080") + "/v1/topics/deposits/messages:publish"
database = sqlite3.connect("ledger.db")
database.executescript("""
    CREATE TABLE IF NOT EXISTS deposits (account TEXT, amount INTEGER);
    CREATE TABLE IF NOT EXISTS outbox (position INTEGER PRIMARY KEY, id TEXT UNIQUE, key TEXT, payload TEXT);
""")


def deposit(account: str, amount: int) -> None:
    with database:
        database.execute("INSERT INTO deposits VALUES (?, ?)", (account, amount))
        database.execute("INSERT INTO outbox VALUES (NULL, ?, ?, ?)", (str(uuid.uuid4()), account, str(amount)))


def relay(should_crash: bool) -> None:
    while rows := database.execute("SELECT id, key, payload FROM outbox ORDER BY position LIMIT 100").fetchall():
        messages = [{"message_id": message_id, "message_key": key, "payload": payload} for message_id, key, payload in rows]
        request = urllib.request.Request(URL, json.dumps({"messages": messages}).encode(), {"Content-Type": "application/json"})
        with urllib.request.urlopen(request, timeout=60) as response:
            results = json.load(response)["messages"]
        if should_crash:
            sys.exit("simulated crash")
        with database:
            for message, result in zip(messages, results, strict=True):
                print(message["message_key"], message["payload"], result["status"])
                if result["status"] in ("stored", "duplicate"):
                    database.execute("DELETE FROM outbox WHERE id = ?", (message["message_id"],))
        if errors := [result["error"] for result in results if "error" in result]:
            sys.exit(f"failed to publish: {errors[0]}")


if sys.argv[1] == "deposit":
    deposit(sys.argv[2], int(sys.argv[3]))
else:
    relay(should_crash="--crash" in sys.argv)
