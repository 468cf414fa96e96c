#!/usr/bin/env python3
"""Measures transactions against Apache Kafka, plain publishes against an earlier build, and compaction, within one run.

    cargo build --release -p corelog -p corelog-bench
    benches/transactions.py --directory /var/tmp/corelog-transactions [--previous PROGRAM] [--only PART]...

Prints Markdown tables and exits with status 1 if a target is missed. Takes about 25 minutes, and needs 10 GB of disk
space, Go, Java and Maven. `--only compaction` needs only Go, and `--keys` shortens it.
"""

import argparse
import json
import pathlib
import shutil
import statistics
import sys
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parent / "peers"))

import kafka
from fixtures import Corelog, DiskControl
from processes import ROOT, progress, run, try_run, wait_for
from targets import flags, header, missed, row
from workloads import build_load, load

PRODUCERS = (1, 16)
# The size of the reads and writes of compaction.
COMPACTION_IO_BYTES = 128 << 10
KAFKA_SETTINGS = {
    # The default of every topic, including the transaction log.
    "log.flush.interval.messages": 1,
    # A transaction that starts while the previous one's markers are being written otherwise waits for 20 ms at a time,
    # and is returned to the client after 100 ms.
    "add.partitions.to.txn.retry.backoff.ms": 1,
    "add.partitions.to.txn.retry.backoff.max.ms": 5_000,
}


def full_or_quick(full, quick):
    return quick if ARGUMENTS.quick else full


def publish(bootstrap, topic, **options):
    """Runs the load generator of the build under test, so that only the broker differs between builds."""
    options = dict(bootstrap=bootstrap, topic=topic, seconds=full_or_quick(4, 1), warm_up_seconds=1) | options
    return json.loads(run(ARGUMENTS.corelog, "bench", "publish", "--json", "--idempotent", *flags(options)))


def commit_rates(bootstrap, warm_up_s):
    """Returns the median commits per second for each number of producers."""
    def rate(producers, seconds):
        result = load(bootstrap, "commit", producers=producers, duration=f"{full_or_quick(seconds, 1)}s")["commits_per_s"]
        progress(f"{result:,.0f} commits/s with {producers} producer(s)")
        return result

    create = [ARGUMENTS.corelog, "topic", "create", "load", "--partitions=6", "--replication-factor=3", "--bootstrap", bootstrap]
    wait_for("the topic", lambda: not try_run(*create).returncode, interval_s=1)
    for _ in range(full_or_quick(warm_up_s // 10, 1)):
        rate(max(PRODUCERS), 10)
    rounds = [[rate(producers, 8) for producers in PRODUCERS] for _ in range(full_or_quick(3, 1))]
    return list(map(statistics.median, zip(*rounds)))


def commits():
    with Corelog(ARGUMENTS.corelog, ARGUMENTS.directory, zones=3) as corelog:
        ours = commit_rates(corelog.bootstrap, 10)
    version, directory = kafka.install(), ARGUMENTS.directory / "kafka"
    shutil.rmtree(directory, ignore_errors=True)
    cluster = kafka.Kafka(directory, 3, KAFKA_SETTINGS, heap_mb=full_or_quick(1024, 384), quick=ARGUMENTS.quick)
    try:
        cluster.start_cluster()
        theirs = commit_rates(cluster.bootstrap().split(",")[0], ARGUMENTS.kafka_warm_up_s)
    finally:
        cluster.stop()
        shutil.rmtree(directory)
    header("commits per second, two 1 KB records each, three zones", "corelog", f"Kafka {version} with fsync", "ratio")
    for producers, rate, reference in zip(PRODUCERS, ours, theirs):
        row(f"{producers} producer{'s' * (producers > 1)}", f"{rate:,.0f}", f"{reference:,.0f}", f"{rate / reference:.2f}",
            target="2", is_met=rate >= 2 * reference)


def throughput():
    if not ARGUMENTS.previous:
        return progress("skipped: throughput (requires --previous)")

    def rate(program, zones, batch_bytes):
        with Corelog(program, ARGUMENTS.directory, zones=zones) as corelog:
            return publish(corelog.bootstrap, "load", partitions=6, batch_bytes=batch_bytes, batches_per_request=2)["records_per_s"]

    header("1 KB records per second, without transactions", "this build", "previous build", "median ratio (range)")
    for zones, batch_bytes in ((1, 1_100), (1, 64_000), (3, 1_100), (3, 64_000)):
        pairs = []
        for number in range(full_or_quick(ARGUMENTS.rounds, 1)):
            # The order alternates, so that a drift of the machine's speed favors neither build.
            step = -1 if number % 2 else 1
            pairs.append([rate(program, zones, batch_bytes) for program in [ARGUMENTS.corelog, ARGUMENTS.previous][::step]][::step])
        ratios = [current / previous for current, previous in pairs]
        ratio = statistics.median(ratios)
        row(f"{zones} zone{'s' * (zones > 1)}, {batch_bytes // 1_000} KB batches", *(f"{statistics.median(rates):,.0f}" for rates in zip(*pairs)),
            f"{ratio:.3f} ({min(ratios):.2f} to {max(ratios):.2f})", target="0.97", is_met=ratio >= 0.97)


def compaction():
    keys, interval_s = full_or_quick(ARGUMENTS.keys, 50_000), full_or_quick(3, 1)
    # A small tail cache, because it would otherwise account for most of the memory.
    with DiskControl(ARGUMENTS.directory, full_or_quick(256, 16)) as disk, \
            Corelog(ARGUMENTS.corelog, ARGUMENTS.directory, "--tail-cache-bytes-per-core=4MiB") as corelog:
        address = corelog.bootstrap

        def configure(setting):
            run(ARGUMENTS.corelog, "topic", "alter", "load", "--config", setting, "--bootstrap", address)

        def p99():
            return publish(address, "small", rate=500, record_bytes=100, seconds=interval_s, warm_up_seconds=0)["ack_us"]["p99"]

        def control(**rates):
            return [disk.measure(interval_s, block_bytes=COMPACTION_IO_BYTES, **rates)["p99_us"] for _ in range(full_or_quick(5, 1))]

        corelog.call("topics", name="load", partitions=1, settings={"segment.bytes": str(128 << 20)})
        load(address, "publish", records=2 * keys, keys=keys, key_prefix="key-", record_bytes=32)
        # The active segment is not compacted, so close it.
        configure("segment.ms=1000")
        time.sleep(2)
        load(address, "publish", records=1, keys=1, key_prefix="last-")
        alone = [p99() for _ in range(full_or_quick(6, 2))][1:]
        # Resets the peak of the resident memory.
        pathlib.Path(f"/proc/{corelog.process.pid}/clear_refs").write_text("5")
        before, started, samples = corelog.resident_mb("VmRSS"), time.monotonic(), []
        configure("cleanup.policy=compact")

        def is_compacted():
            samples.append(p99())
            return load(address, "first")["offset"] >= keys

        wait_for("compaction", is_compacted, [corelog.process], timeout_s=1_800)
        elapsed, peak = time.monotonic() - started, corelog.resident_mb("VmHWM")
        if load(address, "first")["offset"] != keys:
            sys.exit("compaction removed the latest value of a key")
        load(address, "fetch", records=keys + 1)
        totals = corelog.totals("corelog_compaction_read_bytes_total", "corelog_compaction_written_bytes_total")
        read, written = (total / 1e6 / elapsed for total in totals)
        disk_alone, disk_beside = control(), control(read_mb_per_s=read, write_mb_per_s=written)
    progress(f"ack p99 during compaction, us: {samples}")
    header(f"{keys:,} keys with two values each, one core", "result")
    row("duration", f"{elapsed:.0f} s", target="", is_met=True)
    row("reads", f"{read:.0f} MB/s", target="", is_met=True)
    row("writes", f"{written:.0f} MB/s", target="", is_met=True)
    row("resident memory before", f"{before:.0f} MB", target="", is_met=True)
    row("peak resident memory", f"{peak:.0f} MB", target="256 MB", is_met=peak <= 256)
    print()
    header(f"p99 of 500 writes/s in us, median of {interval_s} s intervals", "alone", "beside", "worst interval beside", "ratio")
    for name, idle, busy, ratio_max in (("publishes to another topic, beside compaction", alone, samples, 2),
                                        ("control: the disk, beside the same reads and writes", disk_alone, disk_beside, None)):
        ratio = statistics.median(busy) / statistics.median(idle)
        cells = (f"{value:,.0f}" for value in (statistics.median(idle), statistics.median(busy), max(busy)))
        row(name, *cells, f"{ratio:.2f}", target=ratio_max or "", is_met=not ratio_max or ratio <= ratio_max)


if __name__ == "__main__":
    PARTS = {part.__name__: part for part in (commits, throughput, compaction)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--directory", type=lambda it: pathlib.Path(it).resolve(), required=True, help="a directory on the disk under test")
    parser.add_argument("--corelog", type=pathlib.Path, default=ROOT / "target/release/corelog", help="the build under test")
    parser.add_argument("--previous", type=pathlib.Path, help="an earlier release build, for the part `throughput`")
    parser.add_argument("--rounds", type=int, default=7, help="pairs of measurements per row of the part `throughput`")
    parser.add_argument("--kafka-warm-up-s", type=int, default=600, help="how long Kafka commits transactions before it is measured")
    parser.add_argument("--keys", type=int, default=10_000_000, help="distinct keys in the part `compaction`")
    parser.add_argument("--quick", action="store_true", help="only check that the script works; ignores the targets")
    parser.add_argument("--only", action="append", choices=PARTS)
    ARGUMENTS = parser.parse_args()
    ARGUMENTS.directory.mkdir(parents=True, exist_ok=True)
    build_load()
    for name in ARGUMENTS.only or PARTS:
        PARTS[name]()
        print()
    sys.exit(bool(missed) and not ARGUMENTS.quick)
