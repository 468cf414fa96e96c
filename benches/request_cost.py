#!/usr/bin/env python3
"""Counts the instructions and instruction cache misses of whole broker processes for one small request, with callgrind.

    cargo build --release
    benches/request_cost.py --directory /var/tmp/corelog-requests [--only produce,fetch,...] [--profiles DIRECTORY]

Sixteen clients each send one request, and then all wait for their responses. Every request carries four keyed 1 KB records:

  produce          idempotent Produce, with two records for each of two partitions
  replicated       the same on three brokers: the leader of every partition, a follower, and one that is not measured
  replicated-128   the same with 128 partitions, through which each producer rotates in pairs
  fetch            Fetch without a session, of one batch from each of two partitions
  share-fetch      ShareFetch, which also accepts the records of the previous response
  http             a publish of JSON messages to a topic with two partitions

Each broker has one core and uses epoll, because valgrind does not follow io_uring. The counts cover all threads and exclude the
kernel. The cost of idling for as long, at the rate of the quietest of three periods, is subtracted. The load of the machine
affects how many requests share a step, and thereby the counts.

Prints a Markdown table and exits with status 1 if a budget is exceeded. Takes about five minutes, and needs valgrind.
"""

import argparse
import contextlib
import functools
import http.client
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

sys.path.append(str(Path(__file__).resolve().parent / "peers"))

import kafka_wire
from kafka_wire import Api, Connection, KafkaError, Placement, Producer, Ranges
from processes import ROOT, free_ports, progress, run, start, terminate_all, wait_for
from targets import header, missed, row


class Cost(NamedTuple):
    instructions: float
    misses: float


# For one request, by part and by the role of the broker.
BUDGETS = {
    ("produce", "standalone"): Cost(31_500, 950),
    ("replicated", "leader"): Cost(39_000, 1_300),
    ("replicated", "follower"): Cost(15_000, 450),
    ("replicated-128", "leader"): Cost(140_000, 1_900),
    ("replicated-128", "follower"): Cost(72_000, 1_750),
    ("fetch", "standalone"): Cost(38_000, 2_300),
    ("share-fetch", "standalone"): Cost(172_000, 9_100),
    ("http", "standalone"): Cost(152_000, 4_400),
}

CLIENTS, REQUEST_PARTITIONS, BATCH_RECORDS, VALUE = 16, 2, 2, b"v" * 1000
REQUEST_RECORDS = REQUEST_PARTITIONS * BATCH_RECORDS
# In the warm-up, every producer writes to each of 128 partitions once.
WARM_UP_ROUNDS, ROUNDS = 64, 64
# The rounds at the start of the warm-up that run without instrumentation, which is several times faster.
FAST_ROUNDS = 48
REQUESTS = CLIENTS * ROUNDS
# Longer than two maintenance rounds, so that the work that follows the last request does not count as idle.
SETTLE_S = 2.5
# An idle broker does the same work every second, so a longer period is extrapolated.
IDLE_S_MAX = 8
IDLE_PERIODS = 3
TOPIC, GROUP = "load", "workers"
# The caches are fixed, because valgrind would otherwise simulate those of the machine.
CACHES = ["--cache-sim=yes", "--I1=32768,8,64", "--D1=32768,8,64", "--LL=524288,8,64"]
CALLGRIND = ["valgrind", "--tool=callgrind", *CACHES, "--instr-atstart=no", "--fair-sched=yes", "--dump-instr=yes"]

# Sends one request from every client and checks the responses. Its argument is the number of the round.
type Round = Callable[[int], None]


class Broker:
    """A broker with one core. One with `peers` joins the first of them, or creates a cluster if the list is empty."""

    def __init__(self, program: Path, directory: Path, peers: list[Broker] | None) -> None:
        self.id = len(peers or []) + 1
        self.zone = f"zone-{self.id}"
        self.role = "standalone" if peers is None else "follower" if peers else "leader"
        # The core listens on the port that follows the control plane's.
        self.kafka_port, self.http_port, self.peer_port, _ = free_ports(4)
        self.profile, self.log = directory / f"profile-{self.id}", directory / f"broker-{self.id}.log"
        self.dumps, self.counting_since = 0, 0.0
        flags = [f"--data-dir={directory}/broker-{self.id}", f"--broker-id={self.id}", "--cores=1", "--io-backend=epoll"]
        flags += [
            f"--kafka-listen=127.0.0.1:{self.kafka_port}",
            f"--http-listen=127.0.0.1:{self.http_port}",
            "--authentication=optional",
        ]
        if peers is not None:
            flags += [f"--zone={self.zone}", f"--peer-listen=127.0.0.1:{self.peer_port}", "--balance-replicas=false"]
            # Otherwise all brokers would pin their core to the same CPU.
            flags += [f"--machine-share={self.id}/3"]
            # The longest round trip gives the failure detectors their longest timeouts.
            flags += [f"--cluster-secret-file={directory}/secret", "--peer-round-trip-ms=250", "--shutdown-handover-ms=0"]
            flags += [f"--seed-brokers=127.0.0.1:{seed.peer_port}" for seed in peers[:1]]
        # Both followers do the same work.
        self.is_measured = self.id <= 2
        self.pipes = f"--vgdb-prefix={directory}/vgdb"
        callgrind = [*CALLGRIND, self.pipes, f"--callgrind-out-file={self.profile}"] if self.is_measured else []
        command = [*callgrind, program, "serve", *flags]
        environment = {name: value for name, value in os.environ.items() if not name.startswith("CORELOG_")}
        self.process: subprocess.Popen[bytes] = start(command, self.log, env=environment)

    def is_ready(self) -> bool:
        connection = http.client.HTTPConnection("127.0.0.1", self.http_port, timeout=60)
        with contextlib.closing(connection), contextlib.suppress(ConnectionError):
            connection.request("GET", "/health/ready")
            return connection.getresponse().status == http.HTTPStatus.OK
        return False

    def control(self, *command: str) -> None:
        run("vgdb", self.pipes, f"--pid={self.process.pid}", *command)

    def zero(self) -> None:
        self.control("zero")
        self.counting_since = time.monotonic()

    def dump(self) -> Dump:
        seconds = time.monotonic() - self.counting_since
        self.control("dump")
        self.dumps += 1
        return Dump(Path(f"{self.profile}.{self.dumps}"), seconds)


class Dump(NamedTuple):
    path: Path
    seconds: float

    def cost(self) -> Cost:
        lines = dict(re.findall(r"^(events|totals): (.*)", self.path.read_text(), re.MULTILINE))
        totals = dict(zip(lines["events"].split(), map(int, lines["totals"].split()), strict=False))
        # callgrind omits zeros at the end of a line.
        return Cost(totals.get("Ir", 0), totals.get("I1mr", 0))


class Cluster:
    """Brokers with one topic, and the clients' connections to the leader of its partitions. `stack` closes them."""

    def __init__(self, stack: contextlib.ExitStack, program: Path, directory: Path, size: int, partitions: int) -> None:
        self.stack, self.partitions = stack, partitions
        self.brokers: list[Broker] = []
        (directory / "secret").write_text(os.urandom(32).hex())
        stack.callback(lambda: terminate_all([broker.process for broker in self.brokers], timeout_s=0))
        for _ in range(size):
            self.brokers.append(Broker(program, directory, self.brokers if size > 1 else None))
        self.wait_for("the brokers to start", lambda: all(broker.is_ready() for broker in self.brokers))
        self.leader = self.brokers[0]
        self.clients = [stack.enter_context(contextlib.closing(Connection(self.leader.kafka_port))) for _ in range(CLIENTS)]
        self.admin = self.clients[0]
        # A broker under valgrind looks sick.
        self.admin.set_cluster_setting("demote_sick_brokers", "false")
        # Without a zone for the leaders, the controller would spread them after a minute.
        settings = {"corelog.leader.zone": self.leader.zone} if size > 1 else {}
        self.admin.create_topic(TOPIC, partitions, [broker.id for broker in self.brokers], settings)
        self.wait_until_in_place()

    def wait_for(self, label: str, condition: Callable[[], bool]) -> None:
        wait_for(label, condition, [broker.process for broker in self.brokers], interval_s=0.2)

    def is_in_place(self) -> bool:
        return self.admin.describe(TOPIC)[1] == [Placement(self.leader.id, len(self.brokers))] * self.partitions

    def wait_until_in_place(self) -> None:
        def elect() -> bool:
            if self.is_in_place():
                return True
            self.admin.request_preferred_leaders(TOPIC, self.partitions)
            return False

        self.wait_for("the first broker to lead all partitions, with all replicas in sync", elect)

    def exchange(self, api: Api, bodies: list[bytes]) -> list[kafka_wire.Response]:
        for client, body in zip(self.clients, bodies, strict=True):
            client.send(api, body)
        return [client.receive(api) for client in self.clients]


def expect(what: str, actual: int, expected: int) -> None:
    if actual != expected:
        sys.exit(f"a response has {actual} {what} instead of {expected}, so the counts would not be those of the workload")


def key(number: int) -> bytes:
    return b"%08d" % number


@functools.cache
def batch(producer: Producer, sequence: int) -> bytes:
    return kafka_wire.record_batch(producer, sequence, [(key(sequence + index), VALUE) for index in range(BATCH_RECORDS)])


def produce(cluster: Cluster, rounds: int = WARM_UP_ROUNDS + ROUNDS) -> Round:
    producers = [client.init_producer() for client in cluster.clients]
    subsets = cluster.partitions // REQUEST_PARTITIONS

    def request(client: int, number: int) -> bytes:
        # The producers are evenly spaced, and each comes back to a subset after all the others.
        first = (client * subsets // CLIENTS + number) % subsets * REQUEST_PARTITIONS
        data = batch(producers[client], number // subsets * BATCH_RECORDS)
        return kafka_wire.produce_request(TOPIC, range(first, first + REQUEST_PARTITIONS), data)

    requests = [[request(client, number) for client in range(CLIENTS)] for number in range(rounds)]

    def send(number: int) -> None:
        for response in cluster.exchange(Api.PRODUCE, requests[number]):
            expect("batches", kafka_wire.parse_produce(response), REQUEST_PARTITIONS)

    return send


def fill(cluster: Cluster, rounds: int) -> None:
    send = produce(cluster, rounds)
    for number in range(rounds):
        send(number)


def fetch(cluster: Cluster) -> Round:
    fill(cluster, WARM_UP_ROUNDS + ROUNDS)
    batch_bytes = len(batch(Producer(0, 0), 0))

    def send(number: int) -> None:
        offsets = [(number * CLIENTS + client) * BATCH_RECORDS for client in range(CLIENTS)]
        requests = [kafka_wire.fetch_request(TOPIC, range(REQUEST_PARTITIONS), offset, batch_bytes) for offset in offsets]
        for response in cluster.exchange(Api.FETCH, requests):
            expect("bytes of batches", kafka_wire.parse_fetch(response), REQUEST_PARTITIONS * batch_bytes)

    return send


def share_fetch(cluster: Cluster) -> Round:
    # The surplus keeps both partitions from running empty, although the members do not drain them evenly.
    fill(cluster, 2 * WARM_UP_ROUNDS + ROUNDS)
    topic_id, _ = cluster.admin.describe(TOPIC)
    members = [f"member-{client:015}" for client in range(CLIENTS)]
    for client, member in zip(cluster.clients, members, strict=True):
        cluster.wait_for("the share group", functools.partial(client.try_join_share_group, GROUP, member, TOPIC))
    held: list[Ranges] = [{partition: [] for partition in range(REQUEST_PARTITIONS)} for _ in members]

    def send(number: int) -> None:
        requests = [
            kafka_wire.share_fetch_request(GROUP, member, number, topic_id, REQUEST_RECORDS, ranges)
            for member, ranges in zip(members, held, strict=True)
        ]
        held[:] = map(kafka_wire.parse_share_fetch, cluster.exchange(Api.SHARE_FETCH, requests))
        # The first requests may find a partition that is still loading.
        if number >= WARM_UP_ROUNDS:
            for acquired in held:
                records = sum(last - first + 1 for ranges in acquired.values() for first, last in ranges)
                expect("records", records, REQUEST_RECORDS)

    return send


def publish(cluster: Cluster) -> Round:
    sockets = [cluster.stack.enter_context(kafka_wire.connect(cluster.leader.http_port)) for _ in range(CLIENTS)]

    def request(number: int) -> bytes:
        keys = range(number * REQUEST_RECORDS, (number + 1) * REQUEST_RECORDS)
        body = json.dumps({"messages": [{"message_key": key(index).decode(), "payload": VALUE.decode()} for index in keys]})
        headers = f"host: 127.0.0.1\r\ncontent-type: application/json\r\ncontent-length: {len(body)}"
        return f"POST /v1/topics/{TOPIC}/messages:publish HTTP/1.1\r\n{headers}\r\n\r\n{body}".encode()

    def send(number: int) -> None:
        # http.client would write the head and the body separately, so that the number of the broker's reads would vary.
        requests = [request(number * CLIENTS + client) for client in range(CLIENTS)]
        for connection, data in zip(sockets, requests, strict=True):
            connection.sendall(data)
        for connection in sockets:
            with http.client.HTTPResponse(connection) as response:
                response.begin()
                body = response.read()
            if response.status != http.HTTPStatus.OK:
                sys.exit(f"the publish failed with status {response.status}: {body.decode()}")
            stored = sum(message["status"] == "stored" for message in json.loads(body)["messages"])
            expect("stored messages", stored, REQUEST_RECORDS)

    return send


class Part(NamedTuple):
    prepare: Callable[[Cluster], Round]
    brokers: int = 1
    partitions: int = REQUEST_PARTITIONS


PARTS = {
    "produce": Part(produce),
    "replicated": Part(produce, brokers=3),
    "replicated-128": Part(produce, brokers=3, partitions=128),
    "fetch": Part(fetch),
    "share-fetch": Part(share_fetch),
    "http": Part(publish),
}


def warm_up(cluster: Cluster, send: Round, number: int) -> bool:
    """Returns whether the round succeeded. A broker stalls while valgrind translates its code, and its peers may replace it."""
    try:
        send(number)
    except KafkaError as error:
        if len(cluster.brokers) == 1:
            raise
        progress(f"repeating a round of the warm-up: {error}")
        cluster.wait_until_in_place()
        return False
    return True


def idle_period(brokers: list[Broker], seconds: float) -> list[Dump]:
    for broker in brokers:
        broker.zero()
    time.sleep(seconds)
    return [broker.dump() for broker in brokers]


def measure(cluster: Cluster, send: Round) -> Iterator[tuple[Broker, Dump, Dump]]:
    """Yields the busy and the idle profile of each measured broker."""
    brokers = [broker for broker in cluster.brokers if broker.is_measured]
    for number in range(WARM_UP_ROUNDS):
        if number == FAST_ROUNDS:
            for broker in brokers:
                broker.control("instrumentation", "on")
        cluster.wait_for("a round of the warm-up to succeed", functools.partial(warm_up, cluster, send, number))
    cluster.wait_until_in_place()
    for broker in brokers:
        broker.zero()
    for number in range(WARM_UP_ROUNDS, WARM_UP_ROUNDS + ROUNDS):
        send(number)
    busy = [broker.dump() for broker in brokers]
    if not cluster.is_in_place():
        sys.exit("a leader has moved or a follower has fallen behind; repeat the run on a less busy machine")
    time.sleep(SETTLE_S)
    # Work that happens only once can fall into an idle period. Extrapolated, it would be subtracted several times.
    periods = [idle_period(brokers, min(busy[0].seconds, IDLE_S_MAX)) for _ in range(IDLE_PERIODS)]
    quietest = [min(dumps, key=lambda dump: dump.cost().instructions / dump.seconds) for dumps in zip(*periods, strict=True)]
    yield from zip(brokers, busy, quietest, strict=True)


def request_cost(busy: Dump, idle: Dump) -> Cost:
    scale = busy.seconds / idle.seconds
    cost = Cost(*((total - scale * base) / REQUESTS for total, base in zip(busy.cost(), idle.cost(), strict=True)))
    if min(cost) <= 0:
        sys.exit(f"the idle broker did more work than the busy one, which gives {cost}; repeat the run on a less busy machine")
    return cost


def print_row(name: str, role: str, cost: Cost) -> None:
    budget = BUDGETS[name, role]
    is_met = cost.instructions <= budget.instructions and cost.misses <= budget.misses
    target = f"at most {budget.instructions:,} and {budget.misses:,}"
    row(name, role, f"{cost.instructions:,.0f}", f"{cost.misses:,.0f}", target=target, is_met=is_met)


def run_part(name: str, program: Path, directory: Path, profiles: Path | None) -> None:
    part = PARTS[name]
    with contextlib.ExitStack() as stack:
        cluster = Cluster(stack, program, directory, part.brokers, part.partitions)
        for broker, busy, idle in measure(cluster, part.prepare(cluster)):
            print_row(name, broker.role, request_cost(busy, idle))
            if profiles:
                copy = profiles / f"{name}-{broker.role}"
                shutil.copy(busy.path, copy)
                shutil.copy(idle.path, f"{copy}.idle")
                progress(f"{copy}: {REQUESTS} requests in {busy.seconds:.1f} s; {copy.name}.idle: none in {idle.seconds:.1f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--directory", type=Path, required=True, help="a directory for the brokers' data")
    parser.add_argument("--corelog", type=Path, default=ROOT / "target/release/corelog", help="the build under test")
    parser.add_argument("--only", default=",".join(PARTS), metavar="PARTS", help="some of the parts, separated by commas")
    parser.add_argument("--profiles", type=Path, metavar="DIRECTORY", help="keep the profiles, for callgrind_annotate")
    arguments = parser.parse_args()
    names = arguments.only.split(",")
    if unknown := set(names) - set(PARTS):
        parser.error(f"unknown parts {sorted(unknown)}; choose from {','.join(PARTS)}")
    if not shutil.which("valgrind"):
        sys.exit("valgrind is not installed; install the package of that name")
    if not arguments.corelog.is_file():
        sys.exit(f"{arguments.corelog} does not exist; run `cargo build --release`, or name a build with --corelog")
    for directory in filter(None, (arguments.directory, arguments.profiles)):
        directory.mkdir(parents=True, exist_ok=True)
    header("request", "broker", "instructions", "instruction cache misses")
    for name in names:
        scratch = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=arguments.directory.resolve()))
        try:
            run_part(name, arguments.corelog.resolve(), scratch, arguments.profiles)
        except (SystemExit, KafkaError, OSError) as error:
            sys.exit(f"{name}: {error}; the brokers' logs are in {scratch}")
        shutil.rmtree(scratch)
    sys.exit(bool(missed))


if __name__ == "__main__":
    main()
