"""The franz-go load generator, and the keyed workloads that `run` and ../keyed.py share."""

import json
import os
import pathlib

from processes import INSTALLED, ROOT, run

SOURCES, LOAD = ROOT / "tests/clients/go", INSTALLED / "bench-load"

RECORD_BYTES = 1000
# The options that all workloads share. `buffered` is the total for all producers.
COMMON = dict(record_bytes=RECORD_BYTES, keys=100_000, linger_ms=5, buffered=20_000)
STEADY_RATE = 10_000

FEW, MANY = dict(partitions=12, producers=4), dict(partitions=128, producers=16)
# What each core has to do if nine brokers of 8 cores take a million records a second in 128 partitions.
SLICE = dict(partitions=6, producers=16, rate=42_000)
# Name: (description, options of the load generator). A workload without a rate runs at full speed.
WORKLOADS = {
    "slice": (f"6 partitions, 16 producers, {SLICE['rate']:,} records/s", SLICE),
    "slice-group": ("the slice with a consumer group and retention", SLICE | dict(group="readers")),
    "slice-tls": ("as slice-group, with TLS and authentication", SLICE | dict(group="readers")),
    "slice-peak": ("as slice-group, with a threefold peak", SLICE | dict(group="readers", peak=3)),
    "A": ("12 partitions, 4 producers, full speed", FEW),
    "B": ("128 partitions, 16 producers, full speed", MANY),
    "C": (f"as A, {STEADY_RATE:,} records/s", FEW | dict(rate=STEADY_RATE)),
    "D": (f"as B, {STEADY_RATE:,} records/s", MANY | dict(rate=STEADY_RATE)),
    "B-partitions": ("as B, 1,000 partitions", MANY | dict(partitions=1_000)),
    "B-producers": ("as B, 400 producers", MANY | dict(producers=400)),
    "D-group": ("as D, with a consumer group", MANY | dict(rate=STEADY_RATE, group="readers")),
    "D-peak": ("as D, with a consumer group and a threefold peak", MANY | dict(rate=STEADY_RATE, group="readers", peak=3)),
    "new-topic": ("10,000 new partitions, 5,000 records/s", MANY | dict(partitions=10_000, rate=5_000)),
    # With a window of 50 ms, a partition receives about as many records per window as at the target rate with 4 ms.
    "cores": ("8 cores per broker, 40 partitions, 16,000 records/s", MANY | dict(partitions=40, rate=16_000, linger_ms=60, group="readers")),
    "single": ("one record at a time", dict(partitions=1, producers=1, linger_ms=0, buffered=1)),
}


def build_load():
    """Builds the load generator and returns the version of franz-go."""
    run("go", "build", "-o", LOAD, "./bench-load", cwd=SOURCES)
    return run("go", "list", "-m", "github.com/twmb/franz-go", cwd=SOURCES).split()[-1]


def load(bootstrap, mode, **options):
    options = dict(bootstrap=bootstrap, mode=mode, topic="load") | options
    return json.loads(run(LOAD, *(f"--{name.replace('_', '-')}={value}" for name, value in options.items()), timeout=660))


def options_of(name):
    return COMMON | WORKLOADS[name][1]


def cpu_seconds(pids):
    """Returns the total (user, system) CPU time of the processes."""
    # The command name may contain spaces and parentheses, so the fields are counted from its end.
    stats = [pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids]
    return [sum(int(fields[index]) for fields in stats) / os.sysconf("SC_CLK_TCK") for index in (11, 12)]


def measure(bootstrap, pids, replicas, seconds, warm_up_seconds=0, **options):
    """Runs franz-go on an existing topic. Adds the CPU time of the brokers `pids` per record and replica, in µs."""
    before, generator_before = cpu_seconds(pids), sum(os.times()[2:4])
    result = load(bootstrap, "keyed", duration=f"{seconds}s", warm_up=f"{warm_up_seconds}s", **options)
    copies = max(1, result["acknowledged"]) * replicas
    user, system = ((end - begin) * 1e6 / copies for begin, end in zip(before, cpu_seconds(pids)))
    # The generator is the only child process that has exited in the meantime.
    result["generator_cpus"] = (sum(os.times()[2:4]) - generator_before) / result["elapsed_s"]
    return result | {"cpu_per_record": user + system, "user_cpu_per_record": user, "system_cpu_per_record": system}
