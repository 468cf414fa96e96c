"""The one command line of all clients, for those in Python; `docs/KAFKA.md` tells what it says."""

import json
import sys
import threading

PATIENCE_S = 60


def say(answer):
    print(json.dumps(answer), flush=True)


def records(prefix, codec, count):
    """Keys and values, and at last one that is deleted."""
    for number in range(count):
        yield f"{prefix}-{number % 10}", f"{prefix} {codec} {number} " + "x" * 100
    yield f"{prefix}-{codec}", None


def record(partition, offset, time_ms, key, value, headers):
    """A record as it is told."""
    headers = {name: text.decode() for name, text in headers or []}
    return [partition, offset, time_ms, key.decode(), None if value is None else value.decode(), headers]


def input_end():
    """Set once nobody wants more."""
    ended = threading.Event()

    def wait():
        sys.stdin.read()
        ended.set()

    threading.Thread(target=wait, daemon=True).start()
    return ended


def asked():
    """What an admin is asked, a line each, as words."""
    return (line.split() for line in sys.stdin)


def say_refused(error, code):
    """A refusal is its code on the wire; whatever else went wrong ends the program."""
    if not code:
        raise error
    say({"error": code})


def run(produce, consume, admin, probe=None):
    _, command, brokers, *arguments = sys.argv
    if command == "produce":
        topic, prefix, codecs, count, pause_ms = arguments
        for codec in codecs.split(","):
            produce(brokers, topic, codec, records(prefix, codec, int(count)), int(pause_ms) / 1000)
        say({"answer": None})
    elif command == "consume":
        topic, group, from_ms = arguments
        consume(brokers, topic, None if group == "-" else group, int(from_ms))
    elif command == "admin":
        admin(brokers)
    elif command == "probe" and probe:
        topic, partitions = arguments
        probe(brokers, topic, int(partitions))
    else:
        sys.exit(f"no command {command}")
