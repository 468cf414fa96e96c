#!/usr/bin/env python3
"""Measures share groups against plain fetches and against Apache Kafka, as ratios within one run.

    cargo build --release && cargo build --release -p corelog-client --features tokio --example share_workers
    benches/delivery.py --directory /var/tmp/corelog-delivery [--zones 3] [--only PART]...

Prints Markdown tables and exits with status 1 if a target is missed. Takes about five minutes, and needs Go.
Only the part `unordered` needs Java and Maven.
"""

import argparse
import itertools
import pathlib
import shutil
import statistics
import sys
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parent / "peers"))

import kafka
from fixtures import Corelog
from processes import ROOT, progress, run, wait_for
from targets import header, missed, row
from workloads import build_load, load

GROUPS = (f"group-{number}" for number in itertools.count())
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
    # The largest window that Kafka allows. Short heartbeats only shorten the wait for an assignment.
    settings = {"group.share.partition.max.record.locks": 10_000, "group.share.max.partition.max.record.locks": 10_000,
                "group.share.heartbeat.interval.ms": 500, "group.share.min.heartbeat.interval.ms": 500}
    cluster = kafka.Kafka(directory, ARGUMENTS.zones, settings)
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
            target="0.5 and 1" if size else "", is_met=not size or rate >= max(ours[0] / 2, theirs[size]))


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


def busy_key():
    records = 500_000
    header("`consume --share`, one key", "messages per second")
    with start_corelog(zones=ARGUMENTS.zones) as corelog:
        corelog.call("topics", name="load", partitions=1, settings=KEY_ORDER)
        load(corelog.bootstrap, "publish", records=records, keys=1, record_bytes=100)
        started = time.monotonic()
        run(ARGUMENTS.release / "corelog", "consume", "load", "--share", f"--group={next(GROUPS)}", "--from=earliest",
            f"--max-records={records}", "--format=json", f"--bootstrap={corelog.bootstrap}")
        rate = records / (time.monotonic() - started)
    row("100-byte messages", f"{rate:,.0f}", target="10,000", is_met=rate >= 10_000)


def ordered():
    with start_corelog(zones=ARGUMENTS.zones) as corelog:
        corelog.call("topics", name="load", partitions=1, settings=KEY_ORDER | {"corelog.retry.backoff.ms": "100"})
        load(corelog.bootstrap, "publish", records=200_000, keys=10_000)

        def rate(workers, poisoned_percent, seconds):
            program = ARGUMENTS.release / "examples/share_workers"
            return float(run(program, corelog.bootstrap, "load", next(GROUPS), workers, poisoned_percent, seconds))

        rounds = [(rate(1, 0, 2), rate(64, 0, 6), rate(64, 1, 6)) for _ in range(3)]
    one, many, poisoned = map(statistics.median, zip(*rounds))
    header("10,000 keys, one partition, 10 ms handler", "processed per second", "ratio")
    row("1 worker", f"{one:,.0f}", "", target="", is_met=True)
    row("64 workers", f"{many:,.0f}", f"{many / one:.1f}", target="40", is_met=many >= 40 * one)
    row("64 workers, 1% of the keys poisoned", f"{poisoned:,.0f}", f"{poisoned / many:.2f}", target="0.9", is_met=poisoned > 0.9 * many)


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
    PARTS = {part.__name__: part for part in (unordered, strict, busy_key, ordered, parked)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--directory", type=lambda it: pathlib.Path(it).resolve(), required=True, help="a directory on the disk under test")
    parser.add_argument("--release", type=pathlib.Path, default=ROOT / "target/release", help="the directory of the release build")
    parser.add_argument("--zones", type=int, choices=(1, 3), default=1, help="brokers, except in the part `parked`")
    parser.add_argument("--only", action="append", choices=PARTS)
    ARGUMENTS = parser.parse_args()
    ARGUMENTS.directory.mkdir(parents=True, exist_ok=True)
    build_load()
    for name in ARGUMENTS.only or PARTS:
        PARTS[name]()
        print()
    sys.exit(bool(missed))
