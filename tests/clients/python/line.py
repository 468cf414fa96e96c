"""The shared command-line interface of the test drivers, for Python clients. See `tests/clients/README.md`."""

import json
import os
import sys
import threading

TIMEOUT_S = 60
SECURITY = json.loads(os.environ.get("CORELOG_SECURITY", "{}"))


def security_settings(**names):
    """Returns the security settings under the names of a client library."""
    return {name: SECURITY[key] for key, name in names.items() if key in SECURITY}


LIBRDKAFKA_SECURITY = security_settings(
    protocol="security.protocol", ca_file="ssl.ca.location", certificate_file="ssl.certificate.location",
    key_file="ssl.key.location", mechanism="sasl.mechanism", user="sasl.username", password="sasl.password",
)


def token():
    with open(SECURITY["token_file"]) as file:
        return file.read()


def abort(error):
    """Exits with an error message, also from a callback or another thread."""
    print(error, file=sys.stderr, flush=True)
    os._exit(1)


def emit(response):
    print(json.dumps(response), flush=True)


def records(prefix, codec, count):
    """Yields `count` key-value pairs followed by a tombstone."""
    for number in range(count):
        yield f"{prefix}-{number % 10}", f"{prefix} {codec} {number} " + "x" * 100
    yield f"{prefix}-{codec}", None


def record(partition, offset, time_ms, key, value, headers):
    """Converts a record to its output format."""
    headers = {name: text.decode() for name, text in headers or []}
    return [partition, offset, time_ms, key.decode(), None if value is None else value.decode(), headers]


def stdin_closed():
    """Returns an event that is set when stdin is closed."""
    ended = threading.Event()

    def wait():
        sys.stdin.read()
        ended.set()

    threading.Thread(target=wait, daemon=True).start()
    return ended


def read_commands():
    """Reads one admin command per line from stdin and splits it into words."""
    return (line.split() for line in sys.stdin)


def emit_error(error, code):
    """Prints the Kafka error code of a broker error. Raises any other error."""
    if not code:
        raise error
    emit({"error": code})


def step(name):
    """Reports a completed step of a transaction, and returns the next instruction."""
    emit({"step": name})
    return input()


def run(produce, consume, admin, probe=None, transform=None, pace=None):
    _, command, brokers, *arguments = sys.argv
    if command == "produce":
        topic, prefix, codecs, count, pause_ms = arguments
        for codec in codecs.split(","):
            produce(brokers, topic, codec, records(prefix, codec, int(count)), int(pause_ms) / 1000)
        emit({"response": None})
    elif command == "consume":
        topic, group, from_ms = arguments
        consume(brokers, topic, None if group == "-" else group, int(from_ms))
    elif command == "admin":
        admin(brokers)
    elif command == "probe" and probe:
        topic, partitions = arguments
        probe(brokers, topic, int(partitions))
    elif command == "pace" and pace:
        topic, rate = arguments
        pace(brokers, topic, int(rate))
    elif command == "transform" and transform:
        transform(brokers, *arguments)
    else:
        sys.exit(f"unknown command {command}")
