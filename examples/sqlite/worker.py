"""A share-group worker on corelog's HTTP API, shared by the examples in this directory."""

import argparse
import json
import os
import signal
import sqlite3
import sys
import time
import urllib.error
import urllib.parse
import urllib.request


class InvalidMessage(Exception):
    """A retry cannot succeed, so the message goes to the dead-letter topic."""


def fields(message, **types):
    """Returns the named fields of a message's JSON payload."""
    try:
        payload = json.loads(message["payload"])
        values = [payload[name] for name in types]
    except (KeyError, TypeError, ValueError) as error:
        raise InvalidMessage(f"expected a JSON object with {', '.join(types)}: {error!r}") from error
    for value, (name, kind) in zip(values, types.items()):
        if type(value) is not kind:
            raise InvalidMessage(f"{name} must be of type {kind.__name__}")
    return values


def open_database(path, schema):
    database = sqlite3.connect(path, timeout=30)
    # The commit must be durable before the message is acknowledged.
    database.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;" + schema)
    return database


class Worker:
    def __init__(self, description, schema, crash_points=()):
        parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
        parser.add_argument("topic")
        parser.add_argument("database", help="path of the SQLite database")
        parser.add_argument("--url", default="http://127.0.0.1:8080", help="HTTP address of a broker")
        parser.add_argument("--group", default="sqlite")
        parser.add_argument("--lease-ms", type=int, default=5_000)
        parser.add_argument("--drain", action="store_true", help="exit when the group has no lag")
        parser.add_argument("--crash", choices=["before-commit", "after-commit", *crash_points], help="kill the process at this point")
        self.options = parser.parse_args()
        self.database = open_database(self.options.database, schema)

    def crash_point(self, name):
        if self.options.crash == name:
            os.kill(os.getpid(), signal.SIGKILL)

    def call(self, path, **body):
        """Sends a request for the group, and repeats it while the broker is unavailable."""
        url = f"{self.options.url}/v1/groups/{urllib.parse.quote(self.options.group, safe='')}{path}"
        request = urllib.request.Request(url, json.dumps(body).encode() if body else None, {"content-type": "application/json"})
        while True:
            try:
                return json.load(urllib.request.urlopen(request, timeout=60))
            except urllib.error.HTTPError as error:
                problem = json.load(error)
                # The lease has expired. The message is delivered again, which every example tolerates.
                if problem["type"] == "stale_receipt":
                    return None
                if problem["type"] == "message_lost":
                    print(f"{url}: {problem['title']}", file=sys.stderr)
                    return None
                if error.code < 500 and error.code != 429:
                    sys.exit(f"{url}: {problem.get('detail') or problem['title']}")
            except OSError as error:
                print(f"{url}: {error}; retrying", file=sys.stderr)
            time.sleep(1)

    def run(self, handle, between_messages=lambda: None):
        """Calls `handle` in a transaction for each message, and acknowledges the message after the commit."""
        fetch = {"topic": self.options.topic, "lease_ms": self.options.lease_ms, "max_messages": 1, "max_wait_ms": 500}
        while True:
            between_messages()
            if messages := self.call("/messages:fetch", **fetch)["messages"]:
                self.process(messages[0], handle)
            elif self.options.drain and self.is_drained():
                return

    def is_drained(self):
        return all(it.get("lag_records") == 0 for it in self.call("")["partitions"] if it["topic"] == self.options.topic)

    def process(self, message, handle):
        receipts = [message["receipt"]]
        try:
            with self.database:
                outcome = handle(message)
                self.crash_point("before-commit")
        except (InvalidMessage, sqlite3.OperationalError) as error:
            outcome = f"failed: {error}"
            error_class = "permanent" if isinstance(error, InvalidMessage) else "transient"
            self.call("/messages:nack", receipts=receipts, error_class=error_class, error=str(error)[:200])
        else:
            self.crash_point("after-commit")
            self.call("/messages:ack", receipts=receipts)
        print(f"{message['message_id']} {outcome} (attempt {message['attempt']})", flush=True)
