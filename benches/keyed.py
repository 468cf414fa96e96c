#!/usr/bin/env python3
"""Measures keyed 1 KB messages with franz-go, optionally beside an earlier build or a control.

    cargo build --release
    benches/keyed.py --directory /var/tmp/corelog-keyed [--previous PROGRAM] [--control ADDRESSES] [--only slice,B,...]
    benches/keyed.py --directory /var/tmp/corelog-keyed --only slice-group --seconds 600 --plots DIRECTORY

The *slice* is the main benchmark: three single-core brokers that do one 24th of the work of the target cluster. A *control* is any
running Kafka endpoint with three replicas on this machine. It must have a topic `pN` with N partitions for each row.
It runs only the rows that do nothing but publish to an existing topic. The rows with a consumer group and retention are compared
with the same build's row without them, if `--only` includes it.

Every row starts `corelog dev --zones 3`, or one broker with `--standalone`, on empty directories. It measures from the
first record of a new topic.
CPU time and bytes written are per replica. The disk counters cover the whole device, so keep it otherwise idle. Bytes
written are counted from the topic's creation to the brokers' shutdown, so they include deferred writes.

Prints Markdown tables and exits with status 1 if a target is missed. Takes about ten minutes per build, and needs Go
and 10 GB of disk space, or 30 GB for ten minutes of `slice-group`.
"""

import argparse
import concurrent.futures
import contextlib
import os
import pathlib
import re
import statistics
import sys
import time
import unittest.mock

sys.path.append(str(pathlib.Path(__file__).resolve().parent / "peers"))

import plot
import timeline
from fixtures import Corelog, durable_write_p99_us
from processes import ROOT, emit, progress, run
from targets import header, missed, row
from workloads import RECORD_BYTES, WORKLOADS, build_load, cpu_seconds, load, measure, options_of

WORKLOADS |= {"peak": ("the slice with a threefold peak", WORKLOADS["slice"][1] | dict(peak=3))}
ROWS = [*(name for name in WORKLOADS if name != "D-peak"), "create"]
THIS, PREVIOUS, CONTROL = "this", "previous", "control"
# The rows with a consumer group and retention, and for each the row that has the same producers without them.
RETAINING = {"slice-group": "slice", "slice-tls": "slice", "slice-peak": "peak"}
# In these rows, a segment rolls after this share of the run and expires after as much again.
RETENTION_SHARE = 1 / 6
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
    zones = None if ARGUMENTS.standalone else BROKERS
    if name == "cores":
        with unittest.mock.patch.dict(os.environ, SLOW_WINDOW):
            return Corelog(program, ARGUMENTS.directory, zones=zones, cores=MANY_CORES)
    secure = ["--secure"] if name == "slice-tls" else []
    return Corelog(program, ARGUMENTS.directory, *secure, zones=zones, cores=1)


def suits_control(name):
    return name not in ("create", "new-topic") and "group" not in options_of(name)


def retention_settings():
    ms = round(ARGUMENTS.seconds * 1000 * RETENTION_SHARE)
    return f"segment.ms={ms},retention.ms={ms}"


def trimmed_partitions(corelog):
    """Returns the number of partitions of the load's topic from which retention has deleted records."""
    starts = [line for line in corelog.metric_lines() if line.startswith("corelog_partition_log_start_offset{") and 'topic="load"' in line]
    return len({re.search(r'partition="(\d+)"', line)[1] for line in starts if float(line.split()[-1])})


def run_control(name):
    options = options_of(name)
    ports = [address.rpartition(":")[2] for address in ARGUMENTS.control.split(",")]
    pids = {pid for port in ports for pid in re.findall(r"pid=(\d+)", run("ss", "-Hltnp", f"sport = :{port}"))}
    if not pids:
        sys.exit(f"no process listens on {ARGUMENTS.control}; start the control, or omit --control")
    os.sync()
    writes_before, bytes_before = disk_counters()
    result = measure(ARGUMENTS.control, pids, BROKERS, ARGUMENTS.seconds, topic=f"p{options['partitions']}", **options)
    writes, written = disk_counters()
    return summarize(name, result, writes - writes_before, written - bytes_before)


def run_row(name, program):
    with start(name, program) as corelog:
        os.sync()
        if name == "create":
            result = load(corelog.bootstrap, "create", partitions=ARGUMENTS.partitions, records=1, setup_timeout="9m")
            return result | {"idle_cpu": idle_cpu_percent(corelog.pids())}
        options = options_of(name)
        _, bytes_before = disk_counters()
        settings = retention_settings() if name in RETAINING else ""
        load(corelog.bootstrap, "create", partitions=options["partitions"], settings=settings, **corelog.security)
        counters_before = corelog.totals(*COUNTERS)
        writes_before, _ = disk_counters()
        recorder = timeline.Recorder(corelog, lambda: disk_counters()[1]) if ARGUMENTS.plots else contextlib.nullcontext()
        with recorder, concurrent.futures.ThreadPoolExecutor(1) as pool:
            probe = ARGUMENTS.probe_disk and pool.submit(durable_write_p99_us, ARGUMENTS.directory, ARGUMENTS.seconds)
            result = measure(corelog.bootstrap, corelog.pids(), BROKERS, ARGUMENTS.seconds, **options, **corelog.security)
        if name in RETAINING:
            result["trimmed_partitions"] = trimmed_partitions(corelog)
        if ARGUMENTS.plots:
            result["series"] = recorder.series(result)
        if probe:
            progress(f"{name}: ack p99 {result['ack_us']['p99'] / 1e3:.1f} ms, p99 of the disk {probe.result() / 1e3:.1f} ms")
        writes = disk_counters()[0] - writes_before
        counts = [(after - before) / (max(1, result["acknowledged"]) * BROKERS) for before, after in zip(counters_before, corelog.totals(*COUNTERS))]
        corelog.stop()
        os.sync()
        written = disk_counters()[1] - bytes_before
    return summarize(name, result, writes, written) | dict(zip(COUNTERS, counts))


def summarize(name, result, writes, written):
    if result["errors"] or result.get("unseen_records"):
        progress(f"{name}: {result['errors']} records failed ({result['first_error']}), {result.get('unseen_records', 0)} were not consumed")
    latencies = {f"ack_{quantile}": result["ack_us"][quantile] / 1e3 for quantile in ("p50", "p99")}
    if result.get("round_trip_us"):
        latencies["round_trip_p99"] = result["round_trip_us"]["p99"] / 1e3
    return result | latencies | {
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


def save_plot(name):
    """Plots the last round."""
    series = RESULTS[name, THIS][-1]["series"] | {"title": f"{name}: {WORKLOADS[name][0]}"}
    if (name, CONTROL) in RESULTS:
        series["control_ack_ms"] = timeline.ack_series(RESULTS[name, CONTROL][-1])
    ARGUMENTS.plots.mkdir(parents=True, exist_ok=True)
    plot.save(series, ARGUMENTS.plots / f"{name}.json", timeline.__file__)


def print_targets():
    def check(label, value, reference=1, at_least=None, at_most=None):
        if value is not None and reference:
            value /= reference
            if at_most is not None:
                row(label, f"{value:,.2f}", target=f"at most {at_most:.3g}", is_met=value <= at_most)
            elif at_least is not None:
                row(label, f"{value:,.2f}", target=f"at least {at_least:.3g}", is_met=value >= at_least)
            else:
                row(label, f"{value:,.2f}", target="none", is_met=True)

    def against(build, label, name, field, **bound):
        check(f"{name}: {label}, this / {build}", median(name, THIS, field), median(name, build, field), **bound)

    header("check", "measured")
    for name, cpu, p99 in (("slice", 1.4, 1.5), ("D", 2, 2)):
        against(CONTROL, "CPU per record", name, "cpu_per_record", at_most=cpu)
        against(CONTROL, "ack p99", name, "ack_p99", at_most=p99)
    against(CONTROL, "ack p99", "peak", "ack_p99")
    against(CONTROL, "records/s", "B", "records_per_s", at_least=0.65)
    for name, plain in RETAINING.items():
        check(f"{name} / {plain}: CPU per record", median(name, THIS, "cpu_per_record"), median(plain, THIS, "cpu_per_record"))
        check(f"{name} / {plain}: ack p99", median(name, THIS, "ack_p99"), median(plain, THIS, "ack_p99"),
              at_most=2 if name == "slice-group" else None)
        fewest = min((result["trimmed_partitions"] for result in RESULTS.get((name, THIS), [])), default=None)
        check(f"{name}: share of the partitions in which retention ran", fewest, options_of(name)["partitions"], at_least=1)
    check("new-topic: records/s, achieved / scheduled", median("new-topic", THIS, "records_per_s"), options_of("new-topic")["rate"], at_least=0.98)
    check("create: % of a CPU per idle broker", median("create", THIS, "idle_cpu"), at_most=2)
    check("cores: bytes written per byte", median("cores", THIS, "amplification"), at_most=1.5)
    writes, written, messages = (median("cores", THIS, counter) for counter in COUNTERS)
    check("cores: the brokers' writes per 100 records", writes, 0.01, at_most=10)
    check("cores: the brokers' bytes per byte", written, RECORD_BYTES, at_most=1.5)
    check("cores: peer messages per 100 records", messages, 0.01, at_most=20)
    for name in ("slice", "slice-group", "slice-tls", "C", "D", "D-group"):
        check(f"{name}: ack p99, ms", median(name, THIS, "ack_p99"), at_most=50)
        check(f"{name}: records/s, achieved / scheduled", median(name, THIS, "records_per_s"), options_of(name)["rate"], at_least=0.98)
    # "No regression" allows for 5% of noise.
    against(PREVIOUS, "records/s", "A", "records_per_s", at_least=0.95)
    against(PREVIOUS, "ack p50", "single", "ack_p50", at_most=1.05)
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
    parser.add_argument("--control", metavar="ADDRESSES", help="the addresses of all brokers of a control, separated by commas")
    parser.add_argument("--plots", type=pathlib.Path, metavar="DIRECTORY", help="plot the latency over time by stage; the sampling takes some CPU time")
    parser.add_argument("--probe-disk", action="store_true",
                        help="also time 100 durable writes a second beside the brokers, which shows the disk's stalls but adds to its counters")
    ARGUMENTS = parser.parse_args()
    if unknown := set(ARGUMENTS.only) - {*WORKLOADS, *ROWS}:
        parser.error(f"unknown rows {sorted(unknown)}; choose from {','.join(ROWS)}")
    if ARGUMENTS.control and ARGUMENTS.standalone:
        parser.error("a control has three replicas, and cannot be compared with one broker; omit --control or --standalone")
    BROKERS = 1 if ARGUMENTS.standalone else 3
    ARGUMENTS.directory.mkdir(parents=True, exist_ok=True)
    build_load()
    runners = {THIS: lambda name: run_row(name, ARGUMENTS.corelog)}
    if ARGUMENTS.previous:
        runners[PREVIOUS] = lambda name: run_row(name, ARGUMENTS.previous)
    if ARGUMENTS.control:
        runners[CONTROL] = run_control
    RESULTS = {}
    emit("| workload | build | records/s | ack p50, ms | ack p99, ms | end-to-end p99, ms | CPU per record, µs (user + system) "
         "| disk writes/s | bytes written per byte | CPUs of the generator |\n|" + " --- |" * 10)
    for row_name in ARGUMENTS.only:
        builds = [build for build in runners if build != CONTROL or suits_control(row_name)]
        for number in range(ARGUMENTS.rounds):
            # The order alternates, so that a drift of the machine's speed favors no build.
            for build_name in builds[::-1 if number % 2 else 1]:
                RESULTS.setdefault((row_name, build_name), []).append(runners[build_name](row_name))
        for build_name in builds:
            print_row(row_name, build_name)
        if ARGUMENTS.plots and row_name != "create":
            save_plot(row_name)
    print()
    print_targets()
    sys.exit(bool(missed))
