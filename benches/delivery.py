#!/usr/bin/env python3
"""Measures share groups against plain consumers and against other systems, within one run.

    cargo build --release && cargo build --release -p corelog-client --features tokio --example share_workers
    benches/delivery.py --directory /var/tmp/corelog-delivery [--zones 3] [--only PART]... [--quick]

Prints Markdown tables and exits with status 1 if a target is missed. The part `compare` takes about 15 minutes, and the
others five together. Needs Go, and for the parts `compare` and `unordered` also Java and Maven.
"""

import argparse
import contextlib
import itertools
import os
import pathlib
import shutil
import statistics
import sys
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parent / "peers"))

import kafka
import plot
import queue_plot
import queues
from fixtures import Corelog
from processes import HERE, INSTALLED, ROOT, progress, run, split_cpus, wait_for
from targets import header, missed, row
from workloads import build_load, load

GROUPS = (f"group-{number}" for number in itertools.count())
SHARE_WORKERS = INSTALLED / "share-workers"
KEY_ORDER = {"corelog.order": "key"}


def start_corelog(*flags, zones=None):
    return Corelog(ARGUMENTS.release / "corelog", ARGUMENTS.directory, *flags, zones=zones)


def consumption_rates(bootstrap, warm_up_rounds):
    """Returns the median records per second of plain fetches (key 0) and of share fetches by their size."""
    records, rates = 500_000, {size: [] for size in (0, 500, 5_000)}
    load(bootstrap, "publish", partitions=4, records=records, keys=10_000)
    for _ in range(warm_up_rounds + 3):
        for size, samples in rates.items():
            options = dict(mode="accept", group=next(GROUPS), fetch_records=size) if size else dict(mode="fetch")
            samples.append(load(bootstrap, records=records, **options)["records_per_s"])
        progress({size: round(samples[-1]) for size, samples in rates.items()})
    return {size: statistics.median(samples[warm_up_rounds:]) for size, samples in rates.items()}


def unordered():
    with start_corelog(zones=ARGUMENTS.zones) as corelog:
        ours = consumption_rates(corelog.bootstrap, 1)
    version, directory = kafka.install(), ARGUMENTS.directory / "kafka"
    shutil.rmtree(directory, ignore_errors=True)
    cluster = kafka.Kafka(directory, ARGUMENTS.zones, queues.ShareGroup.broker_settings)
    try:
        cluster.start_cluster()
        theirs = consumption_rates(cluster.bootstrap().split(",")[0], 6)
    finally:
        cluster.stop()
        shutil.rmtree(directory)
    header("1 KB records per second", "corelog", f"Kafka {version}", "of plain fetch", "of Kafka")
    for size, rate in ours.items():
        row(f"share fetches of {size:,}" if size else "plain fetch", f"{rate:,.0f}", f"{theirs[size]:,.0f}",
            f"{rate / ours[0]:.2f}", f"{rate / theirs[size]:.2f}",
            target="Kafka's rate" if size else "", is_met=not size or rate >= theirs[size])


def strict():
    """`consume --share` leases runs, and prints the messages of a key one at a time."""
    records = 200_000
    header("`consume --share`", "messages per second", "messages per disk write")
    with start_corelog(zones=ARGUMENTS.zones) as corelog:
        corelog.call("topics", name="load", partitions=1, settings={"corelog.order": "key"})
        load(corelog.bootstrap, "publish", records=records, keys=100, record_bytes=100)
        [before], started = corelog.totals("corelog_disk_writes_total"), time.monotonic()
        run(ARGUMENTS.release / "corelog", "consume", "load", "--share", f"--group={next(GROUPS)}", "--from=earliest",
            f"--max-records={records}", "--format=json", f"--bootstrap={corelog.bootstrap}")
        seconds, [after] = time.monotonic() - started, corelog.totals("corelog_disk_writes_total")
        row("strict order, 100 keys", f"{records / seconds:,.0f}", f"{records * ARGUMENTS.zones / (after - before):.1f}", target="", is_met=True)


def key_order():
    """Compares an ordered share group with an unordered one that reads the same messages with franz-go."""
    header("messages per second", "unordered", "ordered", "ratio")
    for keys, record_bytes in ((100, 1_000), (10_000, 1_000), (1_000_000, 1_000), (10_000, 100)):
        records, rates = 30_000 if ARGUMENTS.quick else 300_000, []
        for settings in ({"corelog.order": "none"}, KEY_ORDER):
            with start_corelog(zones=ARGUMENTS.zones) as corelog:
                corelog.call("topics", name="load", partitions=queues.PARTITIONS, settings=settings)
                load(corelog.bootstrap, "publish", records=records, keys=keys, record_bytes=record_bytes)
                rounds = [load(corelog.bootstrap, "accept", records=records, group=next(GROUPS), fetch_records=500) for _ in range(3)]
                rates.append(statistics.median(result["records_per_s"] for result in rounds))
        plain, ordered = rates
        row(f"{keys:,} keys, {record_bytes:,} bytes", f"{plain:,.0f}", f"{ordered:,.0f}",
            f"{ordered / plain:.2f}", target="0.7", is_met=ordered >= 0.7 * plain)


@contextlib.contextmanager
def running(kinds, brokers):
    """Yields a list of queues, which share one cluster."""
    directory = ARGUMENTS.directory / kinds[0].name
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir()
    first, *others = started = [kind(ARGUMENTS.release / "corelog", brokers) for kind in kinds]
    try:
        progress(first.install())
        first.start_cluster(directory, split_cpus(sorted(os.sched_getaffinity(0)), brokers)[0])
        for queue in others:
            queue.attach(first.brokers)
        yield started
    finally:
        for queue in reversed(started):
            queue.stop()
    shutil.rmtree(directory)


def scaling():
    with running([queues.Corelog], ARGUMENTS.zones) as [corelog]:
        def rate(handlers, poison_percent):
            messages = queues.backlog(handlers * (50 if ARGUMENTS.quick else 400), poison_percent=poison_percent)
            return queues.drain(corelog, messages, work_ms=10, partitions=1, count=1, concurrency=handlers)[0]

        rounds = [(rate(1, 0), rate(64, 0), rate(64, 1)) for _ in range(3)]
    one, many, poisoned = map(statistics.median, zip(*rounds))
    header("10,000 keys, one partition, 10 ms handler", "processed per second", "ratio")
    row("1 worker", f"{one:,.0f}", "", target="", is_met=True)
    row("64 workers", f"{many:,.0f}", f"{many / one:.1f}", target="40", is_met=many >= 40 * one)
    row("64 workers, 1% poison", f"{poisoned:,.0f}", f"{poisoned / many:.2f}", target="0.9", is_met=poisoned > 0.9 * many)


def share_backlog(bootstrap):
    """Fills the topic `load`. Returns a function that drains it with each fetch size, and returns the messages per second."""
    records = 50_000 if ARGUMENTS.quick else 300_000
    load(bootstrap, "publish", records=records, keys=queues.KEYS)
    command = [SHARE_WORKERS, f"--bootstrap={bootstrap}", "--topic=load", f"--records={records}", f"--workers={queues.WORKERS}"]
    # Otherwise the kernel would write Kafka's log during a round.
    os.sync()

    def drain(label):
        rates = {size: float(run(*command, f"--group={next(GROUPS)}", f"--fetch-records={size}", timeout=120)) for size in (500, 5_000)}
        progress(f"{time.monotonic() - queues.STARTED:.0f} s, one broker, {label}: {rates}")
        return rates

    return drain


@contextlib.contextmanager
def one_broker():
    """Compares an ordered share group with Kafka's unordered one. Warms Kafka up on entry, and measures both on exit."""
    run("go", "build", "-o", SHARE_WORKERS, ".", cwd=HERE / "shares")
    with running([queues.ShareGroup], 1) as [queue]:
        queue.add_topic("load", queues.PARTITIONS)
        drain, deadline = share_backlog(queue.bootstrap()), time.monotonic() + ARGUMENTS.warm_up / 2
        while time.monotonic() < deadline:
            drain("Kafka (warm-up)")
        yield
        kafka_rounds = [drain("Kafka") for _ in range(ARGUMENTS.rounds)]
    with start_corelog(zones=1) as corelog:
        corelog.call("topics", name="load", partitions=queues.PARTITIONS, settings=KEY_ORDER)
        drain = share_backlog(corelog.bootstrap)
        corelog_rounds = [drain("corelog") for _ in range(ARGUMENTS.rounds)]
    header("Backlog on one broker, 1 KB messages per second", "corelog, ordered", "Kafka share group, unordered", "ratio")
    for size in corelog_rounds[0]:
        ours, theirs = (statistics.median(rates[size] for rates in rounds) for rounds in (corelog_rounds, kafka_rounds))
        target, is_met = ("2", ours >= 2 * theirs) if size == 500 else ("", True)
        row(f"fetches of {size:,}", f"{ours:,.0f}", f"{theirs:,.0f}", f"{ours / theirs:.2f}", target=target, is_met=is_met)


def compare():
    """Compares the work queues of peers/queues.py, each on three brokers, and then two of them on one broker."""
    results = {}
    # A cluster waits for the timeout of its killed worker while the next one warms up, and stops before that one is measured.
    with contextlib.ExitStack() as previous:
        for kinds in queues.CLUSTERS:
            with contextlib.ExitStack() as current:
                started = current.enter_context(running(kinds, 3))
                for queue in started:
                    queues.warm_up(queue, ARGUMENTS.warm_up, ARGUMENTS.quick)
                previous.close()
                results |= {queue.title: queues.measure(queue, ARGUMENTS.rounds, ARGUMENTS.quick) for queue in started}
                for queue in started:
                    current.enter_context(queues.killed_worker(queue, results[queue.title]))
                previous.push(current.pop_all())
        with one_broker():
            previous.close()
            print(queues.table(results), end="\n\n", flush=True)
            if ARGUMENTS.plots:
                ARGUMENTS.plots.mkdir(parents=True, exist_ok=True)
                plot.save(queues.panels(results), ARGUMENTS.plots / "work-queues.json", queue_plot.__file__)
    if any(counts["lost"] or counts["out_of_order"] for trials in results["corelog"].values() for _, counts in trials):
        missed.append("corelog lost or reordered messages")


def parked():
    # A small tail cache, because it would otherwise account for most of the growth.
    with start_corelog("--tail-cache-bytes-per-core=4MiB") as corelog:
        address, group = corelog.bootstrap, next(GROUPS)
        corelog.call("topics", name="load", partitions=1, settings=KEY_ORDER)
        load(address, "publish", records=100_000, keys=100_000, record_bytes=100)
        load(address, "publish", records=1_000_000, keys=1_000_000, key_prefix="later-", record_bytes=100, delay_ms=3_600_000)
        before = corelog.resident_mb("VmRSS")
        load(address, "reject", group=group, records=100_000)

        def is_parked():
            corelog.call(f"groups/{group}/messages:fetch", topic="load", lease_ms=1_000, max_wait_ms=500)
            share = corelog.call(f"groups/{group}")["partitions"][0]["share"]
            return (share["delayed"], share["paused_keys"], share["dead_letters_pending"]) == (1_000_000, 100_000, 0)

        wait_for("the messages to be parked", is_parked)
        load(address, "publish", records=10_000, keys=10_000, key_prefix="soon-", record_bytes=100, delay_ms=5_000)
        earliest, latest = load(address, "accept", group=group, records=10_000)["lateness_ms"]
        grown, peak = (corelog.resident_mb(field) - before for field in ("VmRSS", "VmHWM"))
    header("1,000,000 delayed messages and 100,000 paused keys", "result")
    row("growth of resident memory", f"{grown:.0f} MB (peak {peak:.0f} MB)", target="128 MB", is_met=grown < 128)
    row("lateness of 10,000 further messages", f"{earliest} to {latest} ms", target="0 to 1,000 ms", is_met=earliest >= 0 and latest < 1_000)


if __name__ == "__main__":
    PARTS = {part.__name__: part for part in (unordered, strict, key_order, scaling, parked, compare)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--directory", type=lambda it: pathlib.Path(it).resolve(), required=True, help="a directory on the disk under test")
    parser.add_argument("--release", type=pathlib.Path, default=ROOT / "target/release", help="the directory of the release build")
    parser.add_argument("--zones", type=int, choices=(1, 3), default=1, help="brokers, except in the parts `parked` and `compare`")
    parser.add_argument("--only", action="append", choices=PARTS)
    parser.add_argument("--plots", type=pathlib.Path, metavar="DIRECTORY", help="plot the results of the part `compare`")
    parser.add_argument("--quick", action="store_true", help="smoke test of `key_order`, `scaling` and `compare`, with few messages")
    parser.add_argument("--rounds", type=int, default=3, help="measured rounds of the part `compare` (default: %(default)s)")
    parser.add_argument("--warm-up", type=float, default=120, metavar="SECONDS",
                        help="warm-up of Kafka in the part `compare`; the other JVMs get multiples of it (default: %(default)s)")
    ARGUMENTS = parser.parse_args()
    ARGUMENTS.directory.mkdir(parents=True, exist_ok=True)
    build_load()
    for name in ARGUMENTS.only or PARTS:
        PARTS[name]()
        print()
    sys.exit(bool(missed))
