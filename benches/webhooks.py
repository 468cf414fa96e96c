#!/usr/bin/env python3
"""Measures `corelog consume --post` as the dispatcher of webhooks.

    cargo build --release
    benches/webhooks.py --directory /var/tmp/corelog-webhooks [--only dispatcher,kills,rate]

dispatcher  25 events a second go to 2,000 endpoints, each a key of an ordered topic. A healthy endpoint takes 10 ms. Of the
            others, 2% take 5 s, 5% respond with 429 and 5% are down. The *wait* of an event lasts from the start of its publish
            until the handler has it. In the control run, the same events go to endpoints that are all healthy.
kills       500 events a second go to 50 healthy endpoints, on three brokers. SIGKILL ends the forwarder three times, the
            application three times, or one broker for good. An event is *reordered* if it is first delivered before an earlier one.
rate        The forwarder drains a backlog of 100-byte messages into a handler that does nothing. wrk sends the same body and
            headers to that handler, on as many connections.

The application is webhooks_handler.mjs, and the forwarder has its default flags except for the lease of `kills`.
Prints a Markdown table and exits with status 1 if a target is missed. Takes about five minutes, and needs Node.js and wrk.
"""

import argparse
import concurrent.futures
import contextlib
import json
import os
import pathlib
import random
import re
import shutil
import signal
import statistics
import sys
import time
import urllib.request
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

sys.path.append(str(pathlib.Path(__file__).resolve().parent / "peers"))

from fixtures import Corelog
from processes import ROOT, free_ports, is_listening, run, start, terminate_all, wait_for
from targets import header, missed, row

ENDPOINTS, EVENTS_PER_S = 2_000, 25
# The kind of each of 100 consecutive endpoints.
KINDS = ["slow"] * 2 + ["limited"] * 5 + ["down"] * 5 + ["healthy"] * 88
KILLED_ENDPOINTS, KILLED_BATCHES_PER_S = 50, 10
PARTITIONS, CONNECTIONS = 6, 64
PAYLOAD = "x" * 100
# How long the deliveries may take after the last publish.
DRAIN_TIMEOUT_S = 90
# The headers that the forwarder sends for the row `rate`.
HEADERS = {
    "user-agent": "corelog",
    "accept": "*/*",
    "content-type": "application/octet-stream",
    "ce-specversion": "1.0",
    "ce-id": "0" * 32,
    "ce-source": "/topics/events",
    "ce-type": "corelog.message",
    "ce-time": "2026-01-01T00:00:00.000Z",
    "ce-partitionkey": "1000",
    "ce-topic": "events",
    "ce-partition": "0",
    "ce-offset": "10000",
    "ce-attempt": "1",
}


class Event(NamedTuple):
    endpoint: int
    number: int
    kind: str = "healthy"


class Dispatcher:
    """The application and its forwarder, on a new topic."""

    def __init__(self, brokers: Corelog, order: str = "key") -> None:
        self.brokers = brokers
        self.port = free_ports(1)[0]
        self.journal = ARGUMENTS.directory / "journal"
        self.journal.unlink(missing_ok=True)
        self.processes: dict[str, Any] = {}
        run(*self.command("topic", "create", "events", "-p", str(PARTITIONS), "-c", f"corelog.order={order}"))
        self.start_application()

    def command(self, *words: str) -> list[str]:
        return [str(ARGUMENTS.corelog), *words, "--bootstrap", self.brokers.bootstrap]

    def url(self, path: str) -> str:
        return f"http://127.0.0.1:{self.port}/{path}"

    def start_application(self) -> None:
        command = ["node", ROOT / "benches/webhooks_handler.mjs", self.port, self.journal]
        self.processes["application"] = start(command, ARGUMENTS.directory / "application.log")
        wait_for("the application", lambda: is_listening(self.port), [self.processes["application"]])

    def start_forwarder(self, path: str, *flags: str) -> None:
        command = self.command("consume", "events", "--group", "dispatcher", "--share", "--post", self.url(path), *flags)
        self.processes["forwarder"] = start(command, ARGUMENTS.directory / "forwarder.log")

    def close(self) -> None:
        for process in reversed(self.processes.values()):
            terminate_all([process])

    def publish(self, events: list[Event]) -> None:
        """Repeats the request on each broker in turn until it succeeds. The events must have different endpoints."""
        now_ms = time.time() * 1e3
        payloads = {event.endpoint: json.dumps(event._asdict() | {"published_ms": now_ms}) for event in events}
        body = json.dumps({"messages": [{"message_key": str(key), "payload": text} for key, text in payloads.items()]})

        def is_stored(port: int) -> bool:
            url = f"http://127.0.0.1:{port}/v1/topics/events/messages:publish"
            request = urllib.request.Request(url, body.encode(), {"content-type": "application/json"})
            try:
                with urllib.request.urlopen(request, timeout=30) as response:
                    return not json.load(response)["failed"]
            except OSError:
                return False

        wait_for("a publish", lambda: any(map(is_stored, self.brokers.http_ports)))

    def publish_at(self, batches: list[list[Event]], batches_per_s: int) -> None:
        started = time.monotonic()
        for index, batch in enumerate(batches):
            time.sleep(max(0, started + index / batches_per_s - time.monotonic()))
            self.publish(batch)

    def deliveries(self) -> list[tuple[Event, float]]:
        """Returns the delivered events and their waits in milliseconds, in the order of delivery."""
        lines = (line.split() for line in self.journal.read_text().split("\n")[:-1])
        return [(Event(int(endpoint), int(number)), float(wait_ms)) for endpoint, number, wait_ms in lines]

    def undelivered(self, events: set[Event]) -> set[Event]:
        """Waits for the healthy ones of these events, and returns those that do not arrive."""
        deadline = time.monotonic() + DRAIN_TIMEOUT_S
        missing = {event for event in events if event.kind == "healthy"}
        while (missing := missing - {event for event, _ in self.deliveries()}) and time.monotonic() < deadline:
            time.sleep(0.2)
        return missing

    def warm_up(self) -> None:
        """Sends an event through each partition, so that the measurement does not include the creation of the group."""
        events = [Event(ENDPOINTS + index, 0) for index in range(10 * PARTITIONS)]
        self.publish(events)
        if self.undelivered(set(events)):
            sys.exit(f"the forwarder delivers nothing; see {ARGUMENTS.directory / 'forwarder.log'}")


@contextlib.contextmanager
def dispatcher(zones: int | None = None, order: str = "key") -> Iterator[Dispatcher]:
    with Corelog(ARGUMENTS.corelog, ARGUMENTS.directory, zones=zones) as brokers:
        started = Dispatcher(brokers, order)
        with contextlib.closing(started):
            yield started


def healthy_waits_ms(kinds: list[str]) -> tuple[float, float]:
    """Returns the p50 and the p99 of the endpoints that are healthy in every run."""
    endpoints = random.Random(1).choices(range(ENDPOINTS), k=ARGUMENTS.seconds * EVENTS_PER_S)
    events = [Event(endpoint, number, kinds[endpoint % 100]) for number, endpoint in enumerate(endpoints)]
    measured = {event for event in events if KINDS[event.endpoint % 100] == "healthy"}
    with dispatcher() as running:
        running.start_forwarder("dispatch")
        running.warm_up()
        running.publish_at([[event] for event in events], EVENTS_PER_S)
        if missing := running.undelivered(measured):
            sys.exit(f"{len(missing)} healthy events were not delivered within {DRAIN_TIMEOUT_S} s")
        waits = [wait_ms for event, wait_ms in running.deliveries() if event in measured]
    percentiles = statistics.quantiles(waits, n=100, method="inclusive")
    return percentiles[49], percentiles[98]


def measure_dispatcher() -> None:
    control_p50, control_p99 = healthy_waits_ms(["healthy"] * 100)
    p50, p99 = healthy_waits_ms(KINDS)
    measured = f"{p50:.1f} and {p99:.1f} ms; control {control_p50:.1f} and {control_p99:.1f} ms"
    row("wait of a healthy event, p50 and p99", measured, target="p99 within twice the control's", is_met=p99 <= 2 * control_p99)


def kill(running: Dispatcher, victim: str) -> None:
    """Kills the victim while events are being published."""
    for _ in range(1 if victim == "broker" else 3):
        time.sleep(ARGUMENTS.seconds / 10)
        if victim == "broker":
            os.kill(running.brokers.pids()[-1], signal.SIGKILL)
            continue
        running.processes[victim].kill()
        running.processes[victim].wait()
        if victim == "forwarder":
            running.start_forwarder("dispatch", "--lease", "3s")
        else:
            time.sleep(1)
            running.start_application()


def count_reordered(deliveries: list[Event]) -> int:
    """Counts the events whose first delivery precedes that of an earlier event of their endpoint."""
    lowest_later: dict[int, int] = defaultdict(lambda: sys.maxsize)
    count = 0
    for event in reversed(dict.fromkeys(deliveries)):
        count += event.number > lowest_later[event.endpoint]
        lowest_later[event.endpoint] = min(lowest_later[event.endpoint], event.number)
    return count


def measure_kills() -> None:
    numbers = range(ARGUMENTS.seconds * KILLED_BATCHES_PER_S // 2)
    batches = [[Event(endpoint, number) for endpoint in range(KILLED_ENDPOINTS)] for number in numbers]
    events = {event for batch in batches for event in batch}
    for victim in ("forwarder", "application", "broker"):
        with dispatcher(zones=3) as running, concurrent.futures.ThreadPoolExecutor(1) as pool:
            running.start_forwarder("dispatch", "--lease", "3s")
            running.warm_up()
            publishing = pool.submit(running.publish_at, batches, KILLED_BATCHES_PER_S)
            kill(running, victim)
            publishing.result()
            lost = len(running.undelivered(events))
            deliveries = [event for event, _ in running.deliveries() if event in events]
        reordered, repeated = count_reordered(deliveries), len(deliveries) - len(set(deliveries))
        measured = f"{lost} lost, {reordered} reordered and {repeated} repeated of {len(events):,}"
        row(f"kill of the {victim}", measured, target="none lost or reordered", is_met=not lost and not reordered)


def wrk_rate(url: str) -> float:
    script = ARGUMENTS.directory / "post.lua"
    script.write_text(f'wrk.method = "POST"\nwrk.body = "{PAYLOAD}"\n')
    headers = [f"--header={name}: {value}" for name, value in HEADERS.items()]
    seconds = max(1, ARGUMENTS.seconds // 6)
    output = run("wrk", "--threads=1", f"--connections={CONNECTIONS}", f"--duration={seconds}s", "-s", script, *headers, url)
    return float(re.findall(r"Requests/sec:\s+([\d.]+)", output)[0])


def measure_rate() -> None:
    for order in ("key", "none"):
        with dispatcher(order=order) as running:

            def take_counts(url: str = running.url("trivial/counts")) -> Any:
                with urllib.request.urlopen(url) as response:
                    return json.load(response)

            lines = "".join(f"{number % ENDPOINTS}:{PAYLOAD}\n" for number in range(ARGUMENTS.messages))
            run(*running.command("publish", "events", "-K", ":"), input=lines)
            os.sync()
            reference = wrk_rate(running.url("trivial"))
            take_counts()
            running.start_forwarder("trivial", "--max-records", str(ARGUMENTS.messages))
            if running.processes["forwarder"].wait():
                sys.exit(f"the forwarder failed; see {ARGUMENTS.directory / 'forwarder.log'}")
            counts = take_counts()
        rate = counts["count"] / (counts["lastMs"] - counts["firstMs"]) * 1e3
        measured = f"{rate:,.0f}; wrk {reference:,.0f}; ratio {rate / reference:.2f}"
        row(f"requests/s with corelog.order={order}", measured, target="half of wrk's", is_met=rate >= reference / 2)


PARTS: dict[str, Callable[[], None]] = {"dispatcher": measure_dispatcher, "kills": measure_kills, "rate": measure_rate}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--directory", type=pathlib.Path, required=True, help="a directory on the disk under test")
    parser.add_argument("--corelog", type=pathlib.Path, default=ROOT / "target/release/corelog", help="the build under test")
    parser.add_argument("--only", default=",".join(PARTS), metavar="PARTS", help=f"some of {','.join(PARTS)}")
    parser.add_argument("--seconds", type=int, default=60, help="duration of a dispatcher run; the other runs scale with it")
    parser.add_argument("--messages", type=int, default=300_000, help="the backlog of `rate` (default: 300,000)")
    ARGUMENTS = parser.parse_args()
    parts = ARGUMENTS.only.split(",")
    if unknown := set(parts) - set(PARTS):
        parser.error(f"unknown parts {sorted(unknown)}; choose from {','.join(PARTS)}")
    for program in ["node", "wrk"] if "rate" in parts else ["node"]:
        if not shutil.which(program):
            sys.exit(f"{program} is not in PATH; install it")
    ARGUMENTS.directory.mkdir(parents=True, exist_ok=True)
    os.environ["no_proxy"] = "127.0.0.1"
    header("check", "measured")
    for part in parts:
        PARTS[part]()
    sys.exit(bool(missed))
