"""Statistics over benchmark runs: medians, confidence intervals and paired ratios between systems."""

import math
import statistics

# Confidence level for the median. With five runs, the interval spans the minimum to the maximum.
CONFIDENCE = 0.9
# Minimum number of runs needed to evaluate a target.
RUNS_MIN = 5
# Warm-up ends after this many rounds without beating the earlier maximum by this factor. Fewer rounds are too noisy.
ROUNDS_WITHOUT_RISE, RISE = 4, 1.05

# Table rows: label, number format, and path to the value in a run's results.
METRICS = [
    ("publish in batches of 100 kB: records/s", "{:,.0f}", ("large", "records_per_s")),
    ("... in-sync replicas", "{:.0f}", ("large", "in_sync")),
    ("... CPU seconds per GB", "{:.2f}", ("large", "broker_cpu_s_per_gb")),
    ("... resident memory of all brokers, MB", "{:,.0f}", ("large", "broker_rss_mb")),
    ("publish in batches of 16 kB: records/s", "{:,.0f}", ("small", "records_per_s")),
    ("... CPU seconds per GB", "{:.2f}", ("small", "broker_cpu_s_per_gb")),
    ("at the same rate: records/s", "{:,.0f}", ("same_rate", "records_per_s")),
    ("... ack latency, p50 ms", "{:.2f}", ("same_rate", "ack_us", "p50")),
    ("... ack latency, p99 ms", "{:.2f}", ("same_rate", "ack_us", "p99")),
    ("... end-to-end latency, p50 ms", "{:.2f}", ("same_rate", "round_trip_us", "p50")),
    ("... end-to-end latency, p99 ms", "{:.2f}", ("same_rate", "round_trip_us", "p99")),
    ("... CPU seconds per GB", "{:.2f}", ("same_rate", "broker_cpu_s_per_gb")),
    ("catch-up from the disk: MB/s", "{:,.0f}", ("catch_up", "mb_per_s")),
    ("failover: seconds until all partitions accept records", "{:.2f}", ("failover", "seconds")),
    ("one broker down, batches of 100 kB: records/s", "{:,.0f}", ("one_dead", "records_per_s")),
    ("... in-sync replicas", "{:.0f}", ("one_dead", "in_sync")),
]

# Targets for corelog relative to kafka-synced: label, path and ratio. A ratio above 1 is a minimum, and a ratio below 1
# is a maximum.
TARGETS = [
    ("records/s, batches of 100 kB, 3 of 3 in sync", ("large", "records_per_s"), 3),
    ("records/s, batches of 16 kB, 3 of 3 in sync", ("small", "records_per_s"), 3),
    ("records/s, batches of 100 kB, one broker down, 2 of 3 in sync", ("one_dead", "records_per_s"), 3),
    ("p99 ack latency at the same rate, 3 of 3 in sync", ("same_rate", "ack_us", "p99"), 1 / 3),
    ("CPU per GB, batches of 100 kB, 3 of 3 in sync", ("large", "broker_cpu_s_per_gb"), 1 / 3),
    ("CPU per GB, batches of 16 kB, 3 of 3 in sync", ("small", "broker_cpu_s_per_gb"), 1 / 3),
    ("CPU per GB at the same rate, 3 of 3 in sync", ("same_rate", "broker_cpu_s_per_gb"), 1 / 3),
]


def find(run, path):
    """Returns the value at `path`, or None if it was not measured. Converts microseconds to milliseconds."""
    for name in path:
        run = run.get(name) if run else None
    return run / 1e3 if run is not None and any(name.endswith("_us") for name in path) else run


def is_rising(rates):
    """Returns whether throughput may still be rising during warm-up."""
    before, last = rates[:-ROUNDS_WITHOUT_RISE], rates[-ROUNDS_WITHOUT_RISE:]
    return not before or max(last) > max(before) * RISE


def interval(values):
    """Returns (median, low, high). The distribution-free interval reaches CONFIDENCE with five or more values."""
    values, count = sorted(values), len(values)
    # The number of samples below the true median is binomial. Trim both ends while the tail probability allows it.
    trimmed = 0
    while 2 * sum(math.comb(count, heads) for heads in range(trimmed + 2)) <= (1 - CONFIDENCE) * 2**count:
        trimmed += 1
    return statistics.median(values), values[trimmed], values[-1 - trimmed]


def format_interval(values, form):
    values = [value for value in values if value is not None]
    if not values:
        return ""
    median, low, high = (form.format(value) for value in interval(values))
    return median if len(values) == 1 else f"{median} ({low}..{high})"


def table(systems, runs):
    """Renders a Markdown table. `systems` maps names to titles, and `runs` maps names to lists of results."""
    lines = ["| | " + " | ".join(systems.values()) + " |", "| --- |" + " --- |" * len(systems)]
    for label, form, path in METRICS:
        cells = [format_interval([find(run, path) for run in runs[name]], form) for name in systems]
        if any(cells):
            lines.append(f"| {label} | " + " | ".join(cells) + " |")
    return "\n".join(lines)


def check_targets(own, other):
    """Returns (label, target, median, low, high, is_met) for each target, using the ratios of paired runs.

    `is_met` is None if there are fewer than RUNS_MIN pairs.
    """
    result = []
    for label, path, target in TARGETS:
        pairs = [(find(ours, path), find(theirs, path)) for ours, theirs in zip(own, other)]
        ratios = [ours / theirs for ours, theirs in pairs if ours is not None and theirs]
        if ratios:
            median, low, high = interval(ratios)
            is_met = median >= target if target > 1 else median <= target
            result.append((label, target, median, low, high, is_met if len(ratios) >= RUNS_MIN else None))
    return result


def verdict(checks):
    lines = ["| corelog / kafka-synced | target | measured | |", "| --- | --- | --- | --- |"]
    words = {True: "met", False: "**not met**", None: "too few runs"}
    for label, target, median, low, high, is_met in checks:
        bound = f"at least {target}" if target > 1 else "at most a third"
        lines.append(f"| {label} | {bound} | {median:.2f} ({low:.2f}..{high:.2f}) | {words[is_met]} |")
    return "\n".join(lines)
