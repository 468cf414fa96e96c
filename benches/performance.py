#!/usr/bin/env python3
"""Reproduces the measurements in docs/performance.md on one machine.

    cargo build --release -p corelog -p corelog-bench && benches/performance.py --directory /var/tmp/corelog-performance [--only PART]...

Starts release-build brokers in an empty data directory under --directory and prints Markdown tables. The directory must
be on the disk under test and have 40 GB free. Requires fio. Each part measures its baseline in the same run, because
only ratios are meaningful on a shared machine. Each row is the median of --rounds measurements.
"""

import argparse
import contextlib
import json
import math
import os
import pathlib
import shutil
import socket
import statistics
import subprocess
import sys
import time
import urllib.request

sys.path.append(str(pathlib.Path(__file__).resolve().parent / "peers"))

from fixtures import START_TIMEOUT_S, Launched
from processes import ROOT, emit, progress, wait_for
from targets import flags

KAFKA_PORT, HTTP_PORT, NODES_PORT = 19092, 18080, 19192
BOOTSTRAP = f"127.0.0.1:{KAFKA_PORT}"
NODES_BOOTSTRAP = f"127.0.0.1:{NODES_PORT}"


def is_ready():
    try:
        urllib.request.urlopen(f"http://127.0.0.1:{HTTP_PORT}/health/ready", timeout=1).close()
        return True
    except OSError:
        return False


class Broker(Launched):
    """A local broker, on one core by default. Clears the data directory unless `keep_data` is set."""

    zones = 1

    def __init__(self, keep_data=False, cores=1, options=()):
        data = DIRECTORY / "data"
        if not keep_data:
            shutil.rmtree(data, ignore_errors=True)
        settings = dict(cores=cores, zones=self.zones, kafka_port=KAFKA_PORT, http_port=HTTP_PORT)
        started_at = time.monotonic()
        super().__init__([CORELOG, "dev", *flags(settings), *options], data, DIRECTORY / "broker.log")
        wait_for("the broker to become ready", is_ready, [self.process], timeout_s=START_TIMEOUT_S, interval_s=0.005)
        self.ready_s = time.monotonic() - started_at

    def __exit__(self, *_):
        # The next broker may use the data.
        self.stop()

    def cpu_s(self):
        fields = pathlib.Path(f"/proc/{self.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def bench(self, *arguments):
        brokers = self.pids()[-self.zones:]
        return json.loads(run_corelog("bench", *arguments, "--broker-pid", ",".join(map(str, brokers))))

    def publish(self, topic, **options):
        result = self.bench("publish", "--topic", topic, *flags(options))
        if result["errors"]:
            sys.exit(f"{result['errors']} publishes failed: {result['first_error']}")
        return result


class Zones(Broker):
    """Three brokers, each on one core."""

    zones = 3


def run_corelog(*arguments):
    command = [CORELOG, *map(str, arguments), "--json"]
    if arguments[0] != "tune" and not any(word.startswith("--bootstrap") for word in map(str, arguments)):
        command += ["--bootstrap", BOOTSTRAP]
    completed = subprocess.run(command, capture_output=True, text=True)
    if completed.returncode:
        sys.exit(f"{' '.join(map(str, command))}: {completed.stderr}")
    return completed.stdout


HUGE_PAGES = pathlib.Path("/proc/sys/vm/nr_hugepages")


@contextlib.contextmanager
def huge_pages():
    """Reserves huge pages so that fio can use them as the broker does. Requires root."""
    before = HUGE_PAGES.read_text()
    HUGE_PAGES.write_text(str(int(before) + 64))
    try:
        yield
    finally:
        HUGE_PAGES.write_text(before)


def broker_like_fio_options():
    """Returns fio options that match a broker core: registered buffers, pinned to the CPU that handles disk interrupts."""
    disks = json.loads(run_corelog("tune", "probe", "--data-dir", DIRECTORY))["storage"]["disks"]
    cpus = [item["cpu"] for disk in disks for item in (disk["interrupts"] or {}).get("cpus", [])]
    return ["--iomem=mmaphuge", "--fixedbufs=1", "--scramble_buffers=0"] + [f"--cpus_allowed={cpu}" for cpu in cpus[:1]]


def run_fio(block, in_flight, direction, options):
    """Runs fio with durable writes or with reads, and returns its statistics."""
    completed = subprocess.run(
        ["fio", "--name=corelog", f"--bs={block}", f"--iodepth={in_flight}", f"--rw={direction}"]
        + ["--ioengine=io_uring", "--direct=1", "--output-format=json"]
        + (["--sync=dsync"] if direction == "write" else []) + options,
        capture_output=True, text=True, check=True,
    )
    return json.loads(completed.stdout)["jobs"][0][direction]


def fio_new_files(block, in_flight):
    """Returns the MB/s of durable writes to 48 new files, matching three brokers with 16 partitions each."""
    files = DIRECTORY / "fio-new"
    files.mkdir()
    with huge_pages():
        result = run_fio(block, in_flight, "write", [
            f"--directory={files}", "--numjobs=3", "--nrfiles=16", "--size=800m", "--fallocate=native",
            "--group_reporting", "--iomem=mmaphuge",
        ])
    shutil.rmtree(files)
    return result["bw_bytes"] / 1e6


def fio(block, in_flight, direction, seconds=None, options=()):
    """Returns (MB/s, p50, p99) for durable overwrites or for reads. Latencies are in microseconds."""
    result = run_fio(block, in_flight, direction, [
        f"--filename={DIRECTORY / 'fio'}", "--size=512m", "--time_based", f"--runtime={seconds or SECONDS}",
        # Include submission latency, because the kernel may perform the write during the submit call.
        "--lat_percentiles=1", "--clat_percentiles=0", *(["--overwrite=1"] if direction == "write" else []), *options,
    ])
    percentiles = result["lat_ns"]["percentile"]
    return result["bw_bytes"] / 1e6, percentiles["50.000000"] / 1e3, percentiles["99.000000"] / 1e3


def tune(seconds):
    return json.loads(run_corelog("tune", "disk", "--data-dir", DIRECTORY, "--seconds", seconds))


def tuned(result, label, block_bytes, in_flight):
    for row in result[label]:
        if (row["block_bytes"], row["in_flight"]) == (block_bytes, in_flight):
            return row["mb_per_s"], row["p50_us"], row["p99_us"]
    return None


def median(rows):
    return tuple(statistics.median(column) for column in zip(*rows))


def spread(values):
    return f"{statistics.median(values):,.0f} ({min(values):,.0f}..{max(values):,.0f})"


def disk():
    """Compares `tune disk` with fio in many short alternating runs, because the speed of a shared disk fluctuates."""
    sizes = [("append", "4k", 4096, 1), ("append", "64k", 65536, 1), ("append", "64k", 65536, 4)]
    sizes += [("append", "1m", 1 << 20, 1), ("append", "1m", 1 << 20, 4), ("read", "1m", 1 << 20, 4)]
    ours, theirs = {size: [] for size in sizes}, {size: [] for size in sizes}
    options = broker_like_fio_options()
    with huge_pages():
        def tune_all():
            result = tune(6)
            for label, name, block_bytes, in_flight in sizes:
                ours[label, name, block_bytes, in_flight].append(tuned(result, label, block_bytes, in_flight))

        def fio_all():
            # Both tools use a new file for each run: regions of a virtual disk can differ in speed by a factor of two.
            (DIRECTORY / "fio").unlink(missing_ok=True)
            for label, name, block_bytes, in_flight in sizes:
                direction = "write" if label == "append" else "read"
                theirs[label, name, block_bytes, in_flight].append(fio(name, in_flight, direction, 1, options))

        for iteration in range(5 * ROUNDS):
            for measure in (tune_all, fio_all) if iteration % 2 == 0 else (fio_all, tune_all):
                measure()
    emit("| disk | in flight | fio: MB/s, p50, p99 us | `tune disk` | mean ratio |")
    emit("| --- | --- | --- | --- | --- |")
    for size in sizes:
        label, name, _, in_flight = size
        a, b = median(theirs[size]), median(ours[size])
        ratios = [math.log(own[0] / other[0]) for own, other in zip(ours[size], theirs[size])]
        mean = math.exp(statistics.mean(ratios))
        error = mean * statistics.stdev(ratios) / math.sqrt(len(ratios))
        emit(f"| {label} {name} | {in_flight} | {a[0]:,.0f}, {a[1]:.0f}, {a[2]:.0f} "
            f"| {b[0]:,.0f}, {b[1]:.0f}, {b[2]:.0f} | {mean:.2f} +- {error:.2f} |")


TABLE_HEADER = "| workload | MB/s (min..max) | ack p50, p99 us | core-s/GB | RSS MB | durability |\n|" + " --- |" * 6


def row(label, runs):
    p50, p99 = (statistics.median(run["ack_us"][name] for run in runs) for name in ("p50", "p99"))
    cpu = statistics.median(run["broker_cpu_s_per_gb"] for run in runs)
    rss = max(run["broker_rss_mb"] for run in runs)
    rate = spread([run["mb_per_s"] for run in runs])
    emit(f"| {label} | {rate} | {p50:,.0f}, {p99:,.0f} | {cpu:.2f} | {rss:.0f} | {runs[0]['durability']} |")


def publish():
    """Measures publish throughput, latency and CPU cost, with a fio baseline in each round."""
    large = dict(partitions=1, producers=1, record_bytes=1000, batch_bytes=1_000_000, in_flight=4)
    medium = dict(partitions=8, producers=8, record_bytes=1000, batch_bytes=100_000, in_flight=4)
    single = dict(partitions=1, producers=1, record_bytes=1000, batch_bytes=1100, in_flight=1)
    cases = {
        "1 MB batches, 1 partition, 1 producer, 4 in flight": large,
        "100 kB batches, 8 partitions, 8 producers, 4 in flight": medium,
        "100 kB batches, 1 partition, 8 producers, 4 in flight": medium | dict(partitions=1),
        "one record at a time": single,
    }
    runs, block, page = {label: [] for label in cases}, [], []
    for round in range(ROUNDS):
        block.append(fio("1m", 4, "write"))
        page.append(fio("4k", 1, "write"))
        for label, options in cases.items():
            with Broker() as broker:
                runs[label].append(broker.publish(f"t{round}", seconds=SECONDS, **options))
    emit(TABLE_HEADER)
    for label, result in runs.items():
        row(label, result)
    block, page = median(block), median(page)
    emit(f"\nfio baseline: 1 MiB, 4 in flight {block[0]:,.0f} MB/s; 4 KiB, 1 in flight p50 {page[1]:.0f}, "
        f"p99 {page[2]:.0f} us.")
    rate = statistics.median(run["mb_per_s"] for run in runs["1 MB batches, 1 partition, 1 producer, 4 in flight"])
    solo_runs = runs["one record at a time"]
    p50, p99 = (statistics.median(run["ack_us"][name] for run in solo_runs) for name in ("p50", "p99"))
    emit(f"Relative to fio: 1 MB batches {rate / block[0]:.2f}; one record at a time p50 {p50 / page[1]:.1f}, "
        f"p99 {p99 / page[2]:.1f}.")


def zones():
    """Measures three brokers that share one disk, so each record is written to that disk three times."""
    many = dict(partitions=16, producers=8, record_bytes=1000, in_flight=4)
    single = dict(partitions=1, producers=1, record_bytes=1000, batch_bytes=1100, in_flight=1)
    cases = {
        "100 kB batches, 16 partitions, 8 producers, 4 in flight": many | dict(batch_bytes=100_000),
        "100 kB batches, 16 partitions, 32 producers, 8 in flight": many | dict(batch_bytes=100_000, producers=32,
                                                                                in_flight=8),
        "1 MB batches, 16 partitions, 8 producers, 4 in flight": many | dict(batch_bytes=1_000_000),
        "one record at a time": single,
    }
    runs, small, large, page = {label: [] for label in cases}, [], [], []
    for round in range(ROUNDS):
        small.append(fio_new_files("100k", 16))
        large.append(fio_new_files("1000k", 5))
        page.append(fio("4k", 1, "write"))
        for label, options in cases.items():
            with Zones() as brokers:
                run_corelog("topic", "create", f"t{round}", "--partitions", options["partitions"])
                time.sleep(1)
                runs[label].append(brokers.publish(f"t{round}", seconds=SECONDS, **options))
    emit(TABLE_HEADER)
    for label, result in runs.items():
        row(label, result)
    page = median(page)
    emit(f"\nfio baseline, same number of new files: blocks of 100 kB {spread(small)} MB/s, of 1 MB {spread(large)}, which is three "
        f"times {statistics.median(small) / 3:.0f} and {statistics.median(large) / 3:.0f}; 4 KiB, 1 in flight p50 {page[1]:.0f}, "
        f"p99 {page[2]:.0f} us.")


def nodes():
    """Compares requests sent directly to a partition's core with requests forwarded between cores."""
    cases = {
        "100 kB batches, 8 partitions": dict(producers=8, batch_bytes=100_000, in_flight=4),
        "16 kB batches, 8 partitions": dict(producers=8, batch_bytes=16_000, in_flight=4),
        "16 kB batches, 8 partitions, 8 per request": dict(producers=8, batch_bytes=16_000, batches_per_request=8,
                                                             in_flight=4),
        "one record at a time, 2 producers": dict(producers=2, batch_bytes=1100, in_flight=1),
    }
    addresses = {"broker": BOOTSTRAP, "core": NODES_BOOTSTRAP}
    runs = {(label, node): [] for label in cases for node in addresses}
    for round in range(ROUNDS):
        for label, options in cases.items():
            for node, address in addresses.items():
                with Broker(cores=2, options=("--virtual-nodes", "2", "--virtual-nodes-port", str(NODES_PORT))) as broker:
                    runs[label, node].append(broker.publish(f"t{round}", partitions=8, record_bytes=1000, seconds=SECONDS,
                                                           bootstrap=address, **options))
    emit(TABLE_HEADER)
    for (label, node), result in runs.items():
        row(f"{label}; one node per {node}", result)


def partitions():
    """Compares 1,000 partitions with 8, using one 16 kB batch per request."""
    few = dict(producers=8, record_bytes=1000, batch_bytes=16_000, batches_per_request=1, in_flight=4)
    runs = {8: [], 1000: []}
    for round in range(ROUNDS):
        for count, result in runs.items():
            with Broker() as broker:
                result.append(broker.publish(f"t{round}", partitions=count, seconds=SECONDS, **few))
    emit(TABLE_HEADER)
    for count, result in runs.items():
        row(f"16 kB batches, {count:,} partitions, 8 producers, 4 in flight", result)
    rates = [statistics.median(run["mb_per_s"] for run in result) for result in runs.values()]
    emit(f"\nRatio: {rates[1] / rates[0]:.2f}.")


def used_mb(directory):
    return int(subprocess.run(["du", "-s", "-B1", directory], capture_output=True, text=True).stdout.split()[0]) / 1e6


def idle():
    """Measures an idle broker, first empty and then with 10,000 partitions and 5,000 connections."""

    def cpu_percent(broker):
        time.sleep(2)
        started_at, cpu = time.monotonic(), broker.cpu_s()
        time.sleep(4 * SECONDS)
        return 100 * (broker.cpu_s() - cpu) / (time.monotonic() - started_at)

    emit("| idle broker | CPU, % of a core | RSS MB | disk MB |\n| --- | --- | --- | --- |")
    with Broker() as broker:
        emit(f"| empty | {cpu_percent(broker):.2f} | {broker.resident_mb('VmRSS'):.0f} | {used_mb(broker.data):.0f} |")
        run_corelog("topic", "create", "idle", "--partitions", 10_000)
        broker.publish("idle", producers=8, record_bytes=100, batch_bytes=1000, in_flight=4, batches_per_request=50,
                       seconds=2 * SECONDS)
        connections = [socket.create_connection(("127.0.0.1", KAFKA_PORT)) for _ in range(5_000)]
        # Send ApiVersions v0 on each connection, as a real client would.
        for connection in connections:
            connection.sendall(b"\0\0\0\x0d\0\x12\0\0\0\0\0\1\0\3idl")
            assert connection.recv(4096)
        emit(f"| 10,000 partitions written to, 5,000 connections | {cpu_percent(broker):.2f} | {broker.resident_mb('VmRSS'):.0f} "
            f"| {used_mb(broker.data):.0f} |")
        for connection in connections:
            connection.close()


def catch_up():
    """Measures reads from the earliest offset after a restart, with and without a fixed-rate producer."""
    large = dict(partitions=4, producers=4, record_bytes=1000, batch_bytes=1_000_000, in_flight=2)
    paced = dict(producers=1, record_bytes=1000, batch_bytes=100_000, in_flight=8, rate=100_000, linger_ms=1,
                 partitions=1, seconds=2 * SECONDS)
    with Broker() as broker:
        broker.publish("old", seconds=10, **large)
    reads, solo_runs, concurrent_runs, quiet, busy = [], [], [], [], []
    for round in range(ROUNDS):
        reads.append(fio("1m", 4, "read")[0])
        with Broker(keep_data=True) as broker:
            solo_runs.append(broker.bench("consume", "--topic", "old", "--seconds", 2 * SECONDS))
            quiet.append(broker.publish(f"new{round}", **paced))
            command = [CORELOG, "bench", "consume", "--topic", "old", "--seconds", str(2 * SECONDS + 2), "--json",
                       "--bootstrap", BOOTSTRAP]
            reader = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
            busy.append(broker.publish(f"new{round}", **paced))
            concurrent_runs.append(json.loads(reader.communicate()[0]))
    emit("| cold catch-up | MB/s | fraction of sequential disk throughput |\n| --- | --- | --- |")
    disk = statistics.median(reads)
    for label, result in (("no producer", solo_runs), ("with 100 MB/s of publishes", concurrent_runs)):
        rates = [run["mb_per_s"] for run in result]
        emit(f"| {label} | {spread(rates)} | {statistics.median(rates) / disk:.2f} |")
    emit(f"\nfio reads 1 MiB, 4 in flight, at {disk:,.0f} MB/s.\n")
    emit(TABLE_HEADER)
    row("100,000 records/s, no consumer", quiet)
    row("100,000 records/s during a cold catch-up", busy)


def restart():
    """Measures startup time after SIGKILL for different amounts of retained data."""
    emit("| retained GB | ready after SIGKILL, s |\n| --- | --- |")
    options = dict(partitions=8, producers=8, record_bytes=1000, batch_bytes=1_000_000, in_flight=2)
    shutil.rmtree(DIRECTORY / "data", ignore_errors=True)
    for target_mb in (1_000, 22_000):
        broker = Broker(keep_data=True)
        while used_mb(broker.data) < target_mb:
            broker.publish("retained", seconds=1 if target_mb < 2_000 else 4, **options)
        broker.kill()
        times = []
        for _ in range(ROUNDS):
            broker = Broker(keep_data=True)
            times.append(broker.ready_s)
            # Kill the broker under load so that the next start also has to run recovery.
            loader = subprocess.Popen([CORELOG, "bench", "publish", "--topic", "retained", "--producers", "8",
                                       "--seconds", "5", "--bootstrap", BOOTSTRAP],
                                      stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            time.sleep(1.5 if target_mb > 2_000 else 0.5)
            broker.kill()
            loader.kill()
            loader.wait()
        emit(f"| {used_mb(DIRECTORY / 'data') / 1e3:.1f} | {', '.join(f'{item:.2f}' for item in times)} |")


PARTS = {part.__name__: part for part in (disk, publish, nodes, zones, partitions, idle, catch_up, restart)}

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("--directory", type=pathlib.Path, required=True, help="directory on the disk under test")
parser.add_argument("--only", action="append", choices=PARTS, help="run only this part (repeatable)")
parser.add_argument("--rounds", type=int, default=3)
parser.add_argument("--seconds", type=int, default=5, help="duration of each measurement")
parser.add_argument("--corelog", default=ROOT / "target/release/corelog", help="the binary to measure")
arguments = parser.parse_args()
DIRECTORY, ROUNDS, SECONDS, CORELOG = arguments.directory, arguments.rounds, arguments.seconds, arguments.corelog
DIRECTORY.mkdir(parents=True, exist_ok=True)
for name, part in PARTS.items():
    if arguments.only is None or name in arguments.only:
        progress(f"measuring: {name}")
        emit(f"\n### {name.replace('_', ' ').capitalize()}\n")
        part()
for leftover in (DIRECTORY / "data", DIRECTORY / "fio"):
    shutil.rmtree(leftover, ignore_errors=True)
    leftover.unlink(missing_ok=True)
