#!/usr/bin/env python3
"""Records the latency of each stage of a publish, and the writes of the device, during a run of keyed.py, and plots them.

    benches/timeline.py FILE.json    # draws FILE.svg again
"""

import collections
import contextlib
import itertools
import pathlib
import re
import sys
import threading
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parent / "peers"))

import plot

DEVICE_INTERVAL_S = 0.1
# Each scrape costs the brokers a few milliseconds.
SCRAPE_INTERVAL_S = 2
STAGE_BUCKET = re.compile(r'corelog_publish_stage_duration_seconds_bucket\{.*stage="(\w+)".*\} (\d+)')


class Recorder(contextlib.AbstractContextManager):
    """Samples the brokers' histograms and the counter `written_bytes` in the background."""

    def __init__(self, corelog, written_bytes):
        self.is_finished = threading.Event()
        self.buckets, self.written = [], []
        samplers = [(self.buckets, lambda: stage_buckets(corelog), SCRAPE_INTERVAL_S), (self.written, written_bytes, DEVICE_INTERVAL_S)]
        self.threads = [threading.Thread(target=self.sample, args=sampler) for sampler in samplers]
        for thread in self.threads:
            thread.start()

    def sample(self, samples, read, interval_s):
        while not self.is_finished.wait(interval_s):
            samples.append((time.time(), read()))

    def __exit__(self, *_):
        self.is_finished.set()
        for thread in self.threads:
            thread.join()

    def series(self, result):
        """Returns lists of (seconds since the start, value). `result` is that of the load generator."""
        start = result["started_at_s"]
        end = start + len(result["ack_timeline_us"])

        def intervals(samples):
            return itertools.pairwise(sample for sample in samples if start <= sample[0] <= end)

        stages = collections.defaultdict(list)
        for (_, before), (at, after) in intervals(self.buckets):
            for stage, counts in after.items():
                added = {bound: count - before[stage][bound] for bound, count in counts.items()}
                p99 = min(bound for bound, count in added.items() if count >= 0.99 * max(added.values()))
                stages[stage].append((at - start, 1e3 * p99))
        return {
            "ack_ms": ack_series(result),
            "stage_p99_ms": stages,
            "written_mb_per_s": [(at - start, (after - before) / (at - since) / 1e6) for (since, before), (at, after) in intervals(self.written)],
        }


def ack_series(result):
    seconds = [(second, values) for second, values in enumerate(result["ack_timeline_us"]) if values]
    return {quantile: [(second, values[quantile] / 1e3) for second, values in seconds] for quantile in ("p50", "p99")}


def stage_buckets(corelog):
    """Returns the cumulative count of each stage and upper bound, in seconds."""
    buckets = collections.defaultdict(collections.Counter)
    for line in corelog.metric_lines():
        if match := STAGE_BUCKET.match(line):
            buckets[match[1]][float(re.search(r'le="([^"]+)"', line)[1])] += int(match[2])
    return buckets


def draw(run):
    from matplotlib.figure import Figure

    figure = Figure(figsize=(9, 6.5), layout="constrained")
    client, stages, device = figure.subplots(3, sharex=True)
    lines = {f"corelog, {quantile}": points for quantile, points in run["ack_ms"].items()}
    if "control_ack_ms" in run:
        lines["control, p99"] = run["control_ack_ms"]["p99"]
    for axes, title, series in (
        (client, "Acknowledgments in the client, ms", lines),
        (stages, "p99 of each stage in the brokers, ms (upper bound of the bucket)", run["stage_p99_ms"]),
        (device, "Writes of the device in windows of 100 ms, MB/s", {"all brokers": run["written_mb_per_s"]}),
    ):
        for (label, points), color in zip(series.items(), plot.COLORS.values()):
            axes.plot(*zip(*points), label=label, color=color, linewidth=0.8)
        axes.set_title(title, loc="left", fontsize=10)
        axes.legend(loc="upper left", bbox_to_anchor=(1, 1), frameon=False, fontsize=8)
        axes.spines[["top", "right"]].set_visible(False)
    for axes in (client, stages):
        axes.set_yscale("log")
        axes.yaxis.set_major_formatter("{x:g}")
        axes.set_ylim(bottom=1, top=max(100, axes.get_ylim()[1]))
    device.set(xlabel="seconds", ylim=(0, None))
    figure.suptitle(run["title"], x=0.01, ha="left")
    return figure


if __name__ == "__main__":
    plot.main(draw, __file__, __doc__)
