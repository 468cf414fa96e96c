"""Local brokers, and control runs without a broker, for the scripts in this directory."""

import contextlib
import itertools
import json
import mmap
import multiprocessing
import os
import pathlib
import re
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request

from processes import free_ports, start, terminate_all
from targets import flags

START_TIMEOUT_S = 60


class Launched(contextlib.AbstractContextManager):
    """A running `corelog serve` or `corelog dev`. The scripts in this directory start all their brokers through it.

    `call` and `totals` need the attributes `http` and `http_ports` of a subclass.
    """

    def __init__(self, command, data, log):
        self.command, self.data, self.log = [*command, "--json", "--data-dir", data], data, log
        self.start()

    def start(self):
        """Starts the command, or starts it again with the same data, and waits until it listens."""
        self.process = start(self.command, self.log, stdout=subprocess.PIPE)
        has_output, _, _ = select.select([self.process.stdout], [], [], START_TIMEOUT_S)
        if not has_output or not self.process.stdout.readline():
            sys.exit(f"the broker did not start; see {self.log}")

    def __exit__(self, *_):
        self.stop()
        shutil.rmtree(self.data)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def stop(self):
        pids = self.pids() if self.process.poll() is None else []
        terminate_all([self.process])
        # After a timeout, only the parent has been killed, and its brokers would go on closing their logs.
        if self.process.returncode == -signal.SIGKILL:
            for pid in pids[1:]:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)

    def pids(self):
        """Returns the ID of the process and those of its children, which are the brokers if there are several zones."""
        threads = pathlib.Path(f"/proc/{self.process.pid}/task").glob("*/children")
        return [self.process.pid, *(int(pid) for children in threads for pid in children.read_text().split())]

    def resident_mb(self, field):
        status = pathlib.Path(f"/proc/{self.process.pid}/status").read_text()
        return int(re.search(rf"{field}:\s+(\d+)", status)[1]) * 1024 / 1e6

    def totals(self, *metrics):
        """Returns the sum of each metric over all brokers and labels. It is zero if the build lacks the metric."""
        pages = [urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics").read().decode() for port in self.http_ports]
        lines = "".join(pages).splitlines()
        return [sum(float(line.split()[-1]) for line in lines if line.startswith(metric + "{")) for metric in metrics]

    def call(self, path, **body):
        data = json.dumps(body).encode() if body else None
        request = urllib.request.Request(f"http://{self.http}/v1/{path}", data, {"content-type": "application/json"})
        return json.loads(urllib.request.urlopen(request).read() or "null")


class Corelog(Launched):
    """Brokers with empty data directories. Without `zones`, one standalone broker."""

    def __init__(self, program, directory, *settings, zones=None, cores=1):
        ports, data = free_ports(6), directory / "corelog"
        self.bootstrap, self.http = f"127.0.0.1:{ports[0]}", f"127.0.0.1:{ports[3]}"
        self.http_ports = range(ports[3], ports[3] + (zones or 1))
        command, options = "serve", dict(kafka_listen=self.bootstrap, http_listen=self.http)
        if zones:
            command, options = "dev", dict(zones=zones, kafka_port=ports[0], http_port=ports[3])
        shutil.rmtree(data, ignore_errors=True)
        super().__init__([program, command, *settings, f"--cores={cores}", *flags(options)], data, directory / "corelog.log")


class Member(Launched):
    """One broker that joins the brokers `seeds`, or founds a cluster. `directory` must contain the file `secret`."""

    BROKERS_MAX = 6

    def __init__(self, program, directory, zone, seeds, cores):
        ports, self.id = free_ports(3 + cores), len(seeds) + 1
        self.bootstrap, self.http, self.peer = (f"127.0.0.1:{port}" for port in ports[:3])
        self.http_ports = ports[1:2]
        options = dict(broker_id=self.id, zone=zone, cores=cores, kafka_listen=self.bootstrap, http_listen=self.http, peer_listen=self.peer,
                       cluster_secret_file=directory / "secret", seed_brokers=",".join(seed.peer for seed in seeds),
                       machine_share=f"{self.id}/{self.BROKERS_MAX}")
        super().__init__([program, "serve", *flags(options)], directory / f"broker-{self.id}", directory / f"broker-{self.id}.log")

    def stop(self):
        """The data is about to be deleted, so a handover would only take time."""
        self.kill()

    def is_ready(self):
        with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{self.http}/health/ready"):
            return True
        return False


class DiskControl(contextlib.AbstractContextManager):
    """Measures durable writes to the disk of `directory` without a broker, which shows the disk's part of a latency.

    Like a broker, it uses direct I/O on files that have been written before. Create it before any measurement, because it
    first writes `file_mb` MiB.
    """

    PAGE_BYTES, MIB = 4096, 1 << 20

    def __init__(self, directory, file_mb=256):
        self.probed, self.loaded = self.create(directory, 16), self.create(directory, file_mb)

    def __exit__(self, *_):
        os.close(self.probed)
        os.close(self.loaded)

    def create(self, directory, size_mb):
        with tempfile.NamedTemporaryFile(dir=directory) as named:
            file = os.open(named.name, os.O_RDWR | os.O_DIRECT | os.O_DSYNC)
        block = self.aligned_block(self.MIB)
        for _ in range(size_mb):
            os.write(file, block)
        return file

    @staticmethod
    def aligned_block(size):
        block = mmap.mmap(-1, size)
        block.write(os.urandom(size))
        return block

    def transfer(self, operation, file, block_bytes, rate, seconds):
        """Yields the latency in seconds of each block. With a `rate` per second, it counts from the time at which the block was due."""
        block, blocks = self.aligned_block(block_bytes), os.fstat(file).st_size // block_bytes
        started = time.monotonic()
        for index in itertools.count():
            now = time.monotonic()
            if now >= started + seconds:
                return
            due = started + index / rate if rate else now
            if due > now:
                time.sleep(due - now)
                # A late wakeup is not the disk's.
                due = time.monotonic()
            operation(file, [block], index % blocks * block_bytes)
            yield time.monotonic() - due

    def measure(self, seconds, rate=500, read_mb_per_s=0, write_mb_per_s=0, block_bytes=MIB):
        """Writes `rate` pages a second, or one after the other if it is None, while other processes read and write at the given rates.

        Returns the pages' `p50_us` and `p99_us`, and the `read_mb_per_s` and `write_mb_per_s` that were reached.
        """
        def run_load(operation, mb_per_s, reached):
            blocks = sum(1 for _ in self.transfer(operation, self.loaded, block_bytes, mb_per_s * 1e6 / block_bytes, seconds))
            reached.value = blocks * block_bytes / 1e6 / seconds

        context = multiprocessing.get_context("fork")
        read, written = context.Value("d"), context.Value("d")
        loads = [context.Process(target=run_load, args=(operation, mb_per_s, reached))
                 for operation, mb_per_s, reached in ((os.preadv, read_mb_per_s, read), (os.pwritev, write_mb_per_s, written)) if mb_per_s]
        for load in loads:
            load.start()
        latencies = sorted(self.transfer(os.pwritev, self.probed, self.PAGE_BYTES, rate, seconds))
        for load in loads:
            load.join()
            if load.exitcode:
                sys.exit("the load of the control run failed")
        p50_us, p99_us = (latencies[len(latencies) * percent // 100] * 1e6 for percent in (50, 99))
        return dict(p50_us=p50_us, p99_us=p99_us, read_mb_per_s=read.value, write_mb_per_s=written.value)
