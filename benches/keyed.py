#!/usr/bin/env python3
"""Measures keyed 1 KB messages over many partitions with franz-go, optionally beside an earlier build.

    cargo build --release
    benches/keyed.py --directory /var/tmp/corelog-keyed [--previous PROGRAM] [--only A,B,...]

Every row starts `corelog dev --zones 3`, or one broker with `--standalone`, on empty directories. It measures from the
first record of a new topic.
CPU time and bytes written are per replica. The disk counters cover the whole device, so keep it otherwise idle. Bytes
written are counted from the topic's creation to the brokers' shutdown, so they include deferred writes.

Prints Markdown tables and exits with status 1 if a target is missed. Takes about ten minutes per build, and needs Go
and 10 GB of disk space.
"""

import argparse
import concurrent.futures
import os
import pathlib
import statistics
import sys
import time
import unittest.mock

sys.path.append(str(pathlib.Path(__file__).resolve().parent / "peers"))

from fixtures import Corelog, durable_write_p99_us
from processes import ROOT, emit, progress
from targets import header, missed, row
from workloads import RECORD_BYTES, STEADY_RATE, WORKLOADS, build_load, cpu_seconds, load, measure, options_of

ROWS = [*(name for name in WORKLOADS if name != "D-peak"), "create"]
THIS, PREVIOUS = "this", "previous"
# The brokers of the row `cores` have more cores than the machine, and a window that is slowed down like their load.
MANY_CORES, SLOW_WINDOW = 8, {"CORELOG_COMMIT_WINDOW_US": "50000"}
# What the cost benchmark counts, in the same way.
COUNTERS = ("corelog_disk_writes_total", "corelog_disk_written_bytes_total", "corelog_peer_messages_total")
# A replica is idle after two maintenance rounds without a write. A round over 10,000 replicas takes 40 s.
SETTLE_S = 100
# The unit of the kernel's disk statistics, regardless of the device's sector size.
SECTOR_BYTES = 512


def disk_counters():
    """Returns the (writes, bytes written) of the device under test since boot."""
    device = ARGUMENTS.directory.stat().st_dev
    path = pathlib.Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    if not path.exists():
        sys.exit(f"{ARGUMENTS.directory} is not on a block device ({path} is missing); choose another --directory")
    fields = path.read_text().split()
    return int(fields[4]), int(fields[6]) * SECTOR_BYTES


def idle_cpu_percent(pids):
    """Returns the CPU load of one broker."""
    time.sleep(SETTLE_S)
    before = sum(cpu_seconds(pids))
    time.sleep(ARGUMENTS.seconds)
    return 100 * (sum(cpu_seconds(pids)) - before) / ARGUMENTS.seconds / BROKERS


def start(name, program):
    cores, environment = (MANY_CORES, SLOW_WINDOW) if name == "cores" else (1, {})
    with unittest.mock.patch.dict(os.environ, environment):
        return Corelog(program, ARGUMENTS.directory, zones=None if ARGUMENTS.standalone else BROKERS, cores=cores)


def run_row(name, program):
    with start(name, program) as corelog:
        os.sync()
        if name == "create":
            result = load(corelog.bootstrap, "create", partitions=ARGUMENTS.partitions, records=1, setup_timeout="9m")
            return result | {"idle_cpu": idle_cpu_percent(corelog.pids())}
        options = options_of(name)
        _, bytes_before = disk_counters()
        load(corelog.bootstrap, "create", partitions=options["partitions"])
        counters_before = corelog.totals(*COUNTERS)
        writes_before, _ = disk_counters()
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            control = ARGUMENTS.control and pool.submit(durable_write_p99_us, ARGUMENTS.directory, ARGUMENTS.seconds)
            result = measure(corelog.bootstrap, corelog.pids(), BROKERS, ARGUMENTS.seconds, **options)
        if control:
            progress(f"{name}: ack p99 {result['ack_us']['p99'] / 1e3:.1f} ms, control p99 {control.result() / 1e3:.1f} ms")
        writes = disk_counters()[0] - writes_before
        counts = [(after - before) / (max(1, result["acknowledged"]) * BROKERS) for before, after in zip(counters_before, corelog.totals(*COUNTERS))]
        corelog.stop()
        os.sync()
        written = disk_counters()[1] - bytes_before
    if result["errors"] or result.get("unseen_records"):
        progress(f"{name}: {result['errors']} records failed ({result['first_error']}), {result.get('unseen_records', 0)} were not consumed")
    latencies = {f"ack_{quantile}": result["ack_us"][quantile] / 1e3 for quantile in ("p50", "p99")}
    if result.get("round_trip_us"):
        latencies["round_trip_p99"] = result["round_trip_us"]["p99"] / 1e3
    return result | latencies | dict(zip(COUNTERS, counts)) | {
        "writes_per_s": writes / result["elapsed_s"],
        "amplification": written / (max(1, result["acknowledged"]) * RECORD_BYTES * BROKERS),
        "lost": result["errors"] + result.get("unseen_records", 0),
    }


def median(name, build, field):
    """Returns None if the row or the build was not measured."""
    values = [result[field] for result in RESULTS.get((name, build), []) if field in result]
    return statistics.median(values) if values else None


def print_row(name, build):
    def cell(field, form):
        value = median(name, build, field)
        return "" if value is None else format(value, form)

    if name == "create":
        written = f"after {seconds} s" if (seconds := cell("written_s", ".1f")) else "not within another minute"
        return emit(f"| create {ARGUMENTS.partitions:,} partitions | {build} | ready after {cell('ready_s', '.1f')} s; a record in each {written}; "
                    f"then {cell('idle_cpu', '.1f')}% of a CPU per broker |")
    cpu = f"{cell('cpu_per_record', '.1f')} ({cell('user_cpu_per_record', '.1f')} + {cell('system_cpu_per_record', '.1f')})"
    cells = [cell("records_per_s", ",.0f"), *(cell(field, ",.2f") for field in ("ack_p50", "ack_p99", "round_trip_p99")), cpu,
             cell("writes_per_s", ",.0f"), cell("amplification", ".2f"), cell("generator_cpus", ".2f")]
    emit(f"| {name}: {WORKLOADS[name][0]} | {build} | " + " | ".join(cells) + " |")


def print_targets():
    def check(label, value, reference=1, at_least=None, at_most=None):
        if value is not None and reference:
            value /= reference
            row(label, f"{value:,.2f}", target=f"at least {at_least:.3g}" if at_most is None else f"at most {at_most:.3g}",
                is_met=value >= at_least if at_most is None else value <= at_most)

    def against_previous(label, name, field, **bound):
        check(f"{name}: {label}, this / previous build", median(name, THIS, field), median(name, PREVIOUS, field), **bound)

    header("check", "measured")
    for name, base, share in (("B", "A", 0.7), ("B-partitions", "A", 0.5), ("B-producers", "B", 0.6)):
        check(f"records/s, {name} / {base}", median(name, THIS, "records_per_s"), median(base, THIS, "records_per_s"), at_least=share)
    check("ack p99, D-group / D", median("D-group", THIS, "ack_p99"), median("D", THIS, "ack_p99"), at_most=1.25)
    check("new-topic: records/s, achieved / scheduled", median("new-topic", THIS, "records_per_s"), options_of("new-topic")["rate"], at_least=0.98)
    check("create: % of a CPU per idle broker", median("create", THIS, "idle_cpu"), at_most=2)
    check("cores: bytes written per byte", median("cores", THIS, "amplification"), at_most=1.5)
    writes, written, messages = (median("cores", THIS, counter) for counter in COUNTERS)
    check("cores: the brokers' writes per 100 records", writes, 0.01, at_most=10)
    check("cores: the brokers' bytes per byte", written, RECORD_BYTES, at_most=1.5)
    check("cores: peer messages per 100 records", messages, 0.01, at_most=20)
    for name in ("C", "D", "D-group"):
        check(f"{name}: ack p99, ms", median(name, THIS, "ack_p99"), at_most=50)
        check(f"{name}: records/s, achieved / scheduled", median(name, THIS, "records_per_s"), STEADY_RATE, at_least=0.98)
    for name in "ABCD":
        check(f"{name}: bytes written per byte", median(name, THIS, "amplification"), at_most=2.2)
    against_previous("CPU per record", "D", "cpu_per_record", at_most=1 / 2)
    # "No regression" allows for 5% of noise.
    against_previous("records/s", "A", "records_per_s", at_least=0.95)
    against_previous("ack p50", "single", "ack_p50", at_most=1.05)
    lost = sum(result.get("lost", 0) for (_, build), results in RESULTS.items() if build == THIS for result in results)
    row("records that failed or were not consumed", f"{lost:,}", target="0", is_met=not lost)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--directory", type=lambda it: pathlib.Path(it).resolve(), required=True, help="a directory on the disk under test")
    parser.add_argument("--corelog", type=pathlib.Path, default=ROOT / "target/release/corelog", help="the build under test")
    parser.add_argument("--previous", type=pathlib.Path, help="an earlier release build")
    parser.add_argument("--only", type=lambda it: it.split(","), default=ROWS, metavar="ROWS", help=f"some of {','.join(ROWS)}")
    parser.add_argument("--standalone", action="store_true", help="measure one broker; the targets are meant for three")
    parser.add_argument("--seconds", type=int, default=20, help="duration of each measurement (default: 20)")
    parser.add_argument("--rounds", type=int, default=1, help="measurements per row and build, of which the median is shown")
    parser.add_argument("--partitions", type=int, default=10_000, help="partitions of the row `create` (default: 10,000)")
    parser.add_argument("--control", action="store_true",
                        help="also time 100 durable writes a second beside the brokers, which shows the disk's stalls but adds to its counters")
    ARGUMENTS = parser.parse_args()
    if unknown := set(ARGUMENTS.only) - {*WORKLOADS, *ROWS}:
        parser.error(f"unknown rows {sorted(unknown)}; choose from {','.join(ROWS)}")
    BROKERS = 1 if ARGUMENTS.standalone else 3
    ARGUMENTS.directory.mkdir(parents=True, exist_ok=True)
    build_load()
    builds = [(build, program) for build, program in ((THIS, ARGUMENTS.corelog), (PREVIOUS, ARGUMENTS.previous)) if program]
    RESULTS = {}
    emit("| workload | build | records/s | ack p50, ms | ack p99, ms | end-to-end p99, ms | CPU per record, µs (user + system) "
         "| disk writes/s | bytes written per byte | CPUs of the generator |\n|" + " --- |" * 10)
    for row_name in ARGUMENTS.only:
        for number in range(ARGUMENTS.rounds):
            # The order alternates, so that a drift of the machine's speed favors neither build.
            for build_name, build_program in builds[::-1 if number % 2 else 1]:
                RESULTS.setdefault((row_name, build_name), []).append(run_row(row_name, build_program))
        for build_name, _ in builds:
            print_row(row_name, build_name)
    print()
    print_targets()
    sys.exit(bool(missed))
