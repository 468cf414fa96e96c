#!/usr/bin/env python3
"""Measures the rate at which a mirror catches up, with and without a round-trip delay of 80 ms to its source.

    cargo build --release -p corelog -p corelog-bench
    benches/mirror.py --directory /var/tmp/corelog-mirror

Both measurements pass through the same TCP proxy, which has no bandwidth limit. Prints a Markdown table and exits with
status 1 if the target is missed. Takes about three minutes and needs 5 GB of disk space.
"""

import argparse
import asyncio
import pathlib
import statistics
import sys
import threading
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parent / "peers"))

from fixtures import Corelog
from processes import ROOT, free_ports, run, start, terminate_all
from targets import header, missed, row

ROUND_TRIP_S = 0.08


class Link:
    """A proxy that delays each direction by half of `round_trip_s`."""

    def __init__(self):
        self.port, self.upstream, self.round_trip_s, self.bytes = free_ports(12)[-1], None, 0, 0
        threading.Thread(target=asyncio.run, args=[self.serve()], daemon=True).start()

    async def serve(self):
        await (await asyncio.start_server(self.connect, "127.0.0.1", self.port, limit=1 << 22)).serve_forever()

    async def connect(self, reader, writer):
        upstream_reader, upstream_writer = await asyncio.open_connection(*self.upstream.split(":"), limit=1 << 22)
        await asyncio.gather(self.forward(reader, upstream_writer), self.forward(upstream_reader, writer), return_exceptions=True)

    async def forward(self, reader, writer):
        loop, queue = asyncio.get_running_loop(), asyncio.Queue()

        async def deliver():
            while (item := await queue.get())[1]:
                await asyncio.sleep(item[0] - loop.time())
                writer.write(item[1])
                await writer.drain()
            writer.close()

        delivery, chunk = asyncio.create_task(deliver()), b" "
        while chunk:
            chunk = await reader.read(1 << 22)
            self.bytes += len(chunk)
            queue.put_nowait((loop.time() + self.round_trip_s / 2, chunk))
        await delivery


def records(corelog, topic):
    try:
        return sum(it.get("high_watermark") or 0 for it in corelog.call(f"topics/{topic}")["partition_states"])
    except OSError:
        return 0


def catch_up(link, topic, total):
    """Returns the records per second from the first copied record to the last."""
    with Corelog(ARGUMENTS.corelog, ARGUMENTS.directory / "target") as target:
        mirror = start([ARGUMENTS.corelog, "mirror", "run", topic, f"--source=127.0.0.1:{link.port}", f"--target={target.bootstrap}"],
                       ARGUMENTS.directory / "mirror.log")
        first, deadline = None, time.monotonic() + 300
        while (copied := records(target, topic)) < total:
            first = first or (copied and (time.monotonic(), copied))
            if time.monotonic() > deadline:
                sys.exit(f"the mirror did not catch up; see {ARGUMENTS.directory / 'mirror.log'}")
            time.sleep(0.05)
        terminate_all([mirror])
        return (total - first[1]) / (time.monotonic() - first[0])


parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("--directory", type=pathlib.Path, required=True, help="directory on the disk under test")
parser.add_argument("--corelog", type=pathlib.Path, default=ROOT / "target/release/corelog", help="the binary to measure")
parser.add_argument("--rounds", type=int, default=3)
parser.add_argument("--seconds", type=int, default=6, help="duration of the publishes that fill each topic, at up to 100 MB/s")
ARGUMENTS = parser.parse_args()
for name in ("source", "target"):
    (ARGUMENTS.directory / name).mkdir(parents=True, exist_ok=True)

LINK = Link()
header("1 KB records per second", "no delay", "80 ms", "link bytes per record", "ratio")
with Corelog(ARGUMENTS.corelog, ARGUMENTS.directory / "source", f"--advertised-port={LINK.port}") as source:
    LINK.upstream = source.bootstrap
    for partitions in (128, 12, 1):
        topic, LINK.round_trip_s, rates = f"load-{partitions}", 0, {0: [], ROUND_TRIP_S: []}
        run(ARGUMENTS.corelog, "bench", "publish", f"--bootstrap={source.bootstrap}", f"--topic={topic}", f"--partitions={partitions}",
            "--batch-bytes=100000", "--rate=100000", f"--seconds={ARGUMENTS.seconds}", "--warm-up-seconds=0")
        total, LINK.bytes = records(source, topic), 0
        for LINK.round_trip_s in [*rates] * ARGUMENTS.rounds:
            rates[LINK.round_trip_s].append(catch_up(LINK, topic, total))
        direct, delayed = map(statistics.median, rates.values())
        link_bytes = LINK.bytes / (total * len(rates) * ARGUMENTS.rounds)
        row(f"{partitions} partitions", f"{direct:,.0f}", f"{delayed:,.0f}", f"{link_bytes:,.0f}", f"{delayed / direct:.2f}",
            target="0.7", is_met=delayed >= 0.7 * direct)
sys.exit(1 if missed else 0)
