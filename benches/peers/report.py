"""Statistics over benchmark runs: medians, confidence intervals and paired ratios between systems."""

import math
import statistics

from workloads import WORKLOADS, options_of

# Confidence level for the median. With five runs, the interval spans the minimum to the maximum.
CONFIDENCE = 0.9
# Minimum number of runs needed to evaluate a target.
RUNS_MIN = 5
# Warm-up ends after this many rounds without improving on the earlier best by this factor. Fewer rounds are too noisy.
ROUNDS_WITHOUT_RISE, RISE = 4, 1.05

# The keyed workloads that each phase measures. A result is stored under its workload's name followed by the suffix.
HEALTHY, DEAD_ZONE, ALONE = "", ", one zone dead", ", one broker alone"
KEYED = {HEALTHY: ("A", "B", "C", "D", "D-peak"), DEAD_ZONE: ("D", "B"), ALONE: ("A", "B", "D")}


def keyed_metrics(name, suffix):
    step, options = name + suffix, options_of(name)
    yield f"**{step}** ({WORKLOADS[name][0]}): records/s", "{:,.0f}", (step, "records_per_s")
    if "rate" in options:
        for quantile in ("p50", "p99"):
            yield f"... ack latency, {quantile} ms", "{:,.1f}", (step, "ack_us", quantile)
    if "group" in options:
        yield "... end-to-end latency, p99 ms", "{:,.1f}", (step, "round_trip_us", "p99")
    yield "... CPU per record and replica, µs", "{:,.1f}", (step, "cpu_per_record")
    yield "... records that failed or were not consumed", "{:,.0f}", (step, "lost")


# Table rows: label, number format, and path to the value in a run's results.
METRICS = [
    *(metric for suffix, names in KEYED.items() for name in names for metric in keyed_metrics(name, suffix)),
    ("**`corelog bench`**, batches of 100 kB: records/s", "{:,.0f}", ("large", "records_per_s")),
    ("... in-sync replicas", "{:.0f}", ("large", "in_sync")),
    ("... CPU seconds per GB", "{:.2f}", ("large", "broker_cpu_s_per_gb")),
    ("... resident memory of all brokers, MB", "{:,.0f}", ("large", "broker_rss_mb")),
    ("batches of 16 kB: records/s", "{:,.0f}", ("small", "records_per_s")),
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


def is_improving(rounds):
    """Returns whether any measurement may still be improving. Each round maps names to values; only a rate should rise."""
    def scores(name):
        return [values[name] if name == "records_per_s" else 1 / max(values[name], 1e-9) for values in rounds]

    return any(is_rising(scores(name)) for name in rounds[0])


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
    return median if len(values) == 1 else f"{median} ({low}..{high}; {len(values)})"


def table(systems, runs):
    """Renders a Markdown table. `systems` maps names to titles, and `runs` maps names to lists of results."""
    lines = ["| | " + " | ".join(systems.values()) + " |", "| --- |" + " --- |" * len(systems)]
    for label, form, path in METRICS:
        cells = [format_interval([find(run, path) for run in runs[name]], form) for name in systems]
        if any(cells):
            lines.append(f"| {label} | " + " | ".join(cells) + " |")
    return "\n".join(lines)


def panels(runs):
    """Returns the plot's panels as (title, rows), including every measured row. A row is (label, intervals by system, is_lost).

    corelog loses a row if another system has a better median, or if only other systems have a result.
    """
    steps = [(name + suffix, "rate" in options_of(name)) for suffix, names in KEYED.items() for name in names]
    batches = {"large": "100 kB batches", "small": "16 kB batches", "one_dead": "100 kB batches" + DEAD_ZONE}
    definitions = [
        ("Records per second at full speed (higher is better)", max,
         [(step, (step, "records_per_s")) for step, is_paced in steps if not is_paced]
         + [(label, (step, "records_per_s")) for step, label in batches.items()]),
        *((f"Ack latency at a fixed rate, {quantile} in ms (lower is better)", min,
           [(step, (step, "ack_us", quantile)) for step, is_paced in steps if is_paced]) for quantile in ("p50", "p99")),
        ("Broker CPU per record and replica, µs (lower is better)", min, [(step, (step, "cpu_per_record")) for step, _ in steps]),
    ]
    result = []
    for title, best, paths in definitions:
        rows = []
        for label, path in paths:
            values = {name: [value for run in results if (value := find(run, path)) is not None] for name, results in runs.items()}
            if intervals := {name: interval(found) for name, found in values.items() if found}:
                medians = {name: median for name, (median, _, _) in intervals.items()}
                rows.append((label, intervals, "corelog" in runs and medians.get("corelog") != best(medians.values())))
        if rows:
            result.append((title, rows))
    return result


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
