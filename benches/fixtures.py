"""Local brokers, and a control run without a broker, for keyed.py and delivery.py."""

import base64
import contextlib
import json
import mmap
import os
import pathlib
import re
import select
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import time
import tomllib
import urllib.request

from processes import free_ports, start, terminate_all

START_TIMEOUT_S = 60
PAGE_BYTES = 4096
CONTROL_PAGES = 256


class Corelog(contextlib.AbstractContextManager):
    """Running brokers with empty data directories. Without `zones`, one standalone broker."""

    def __init__(self, program, directory, *settings, zones=None, cores=1):
        ports = free_ports(6)
        self.bootstrap = f"127.0.0.1:{ports[0]}"
        self.http = f"127.0.0.1:{ports[3]}"
        self.http_ports = range(ports[3], ports[3] + (zones or 1))
        self.data = directory / "corelog"
        shutil.rmtree(self.data, ignore_errors=True)
        if zones:
            command = ["dev", f"--zones={zones}", f"--kafka-port={ports[0]}", f"--http-port={ports[3]}"]
        else:
            command = ["serve", f"--kafka-listen={self.bootstrap}", f"--http-listen={self.http}", "--authentication=optional"]
        log = directory / "corelog.log"
        self.process = start([program, *command, *settings, f"--cores={cores}", "--json", "--data-dir", self.data], log,
                             stdout=subprocess.PIPE)
        # The command prints a line when it listens.
        has_output, _, _ = select.select([self.process.stdout], [], [], START_TIMEOUT_S)
        if not has_output or not self.process.stdout.readline():
            sys.exit(f"the broker did not start; see {log}")
        # The options of the load generator that it needs to connect.
        self.security = {}
        if "--secure" in settings:
            profile = tomllib.loads((self.data / "admin.toml").read_text())
            self.security = dict(ca_file=profile["ca_file"], user=profile["user"])
            os.environ["CORELOG_PASSWORD"] = profile["password"]

    def __exit__(self, *_):
        self.stop()
        shutil.rmtree(self.data)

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

    def metric_lines(self):
        """Returns the lines of the metrics pages of all brokers."""
        scheme, context, headers = "http", None, {}
        if self.security:
            credentials = base64.b64encode(f"{self.security['user']}:{os.environ['CORELOG_PASSWORD']}".encode())
            scheme, context = "https", ssl.create_default_context(cafile=self.security["ca_file"])
            headers = {"authorization": f"Basic {credentials.decode()}"}
        requests = [urllib.request.Request(f"{scheme}://127.0.0.1:{port}/metrics", headers=headers) for port in self.http_ports]
        return "".join(urllib.request.urlopen(request, context=context).read().decode() for request in requests).splitlines()

    def totals(self, *metrics):
        """Returns the sum of each metric over all brokers and labels. It is zero if the build lacks the metric."""
        lines = self.metric_lines()
        return [sum(float(line.split()[-1]) for line in lines if line.startswith(metric + "{")) for metric in metrics]

    def call(self, path, **body):
        data = json.dumps(body).encode() if body else None
        request = urllib.request.Request(f"http://{self.http}/v1/{path}", data, {"content-type": "application/json"})
        return json.loads(urllib.request.urlopen(request).read() or "null")


def durable_write_p99_us(directory, seconds, rate=100):
    """Times `rate` durable writes a second without a broker, which shows the disk's part of a latency.

    Like a broker, it uses direct I/O on a file that has been written before.
    """
    with tempfile.NamedTemporaryFile(dir=directory) as named:
        file = os.open(named.name, os.O_RDWR | os.O_DIRECT | os.O_DSYNC)
    # Direct I/O needs aligned memory.
    pages = memoryview(mmap.mmap(-1, CONTROL_PAGES * PAGE_BYTES))
    pages[:] = os.urandom(len(pages))
    os.write(file, pages)
    started = time.monotonic()
    latencies = []
    for index in range(seconds * rate):
        due = started + index / rate
        if (remaining := due - time.monotonic()) > 0:
            time.sleep(remaining)
            # A late wakeup is not the disk's.
            due = time.monotonic()
        os.pwrite(file, pages[:PAGE_BYTES], index % CONTROL_PAGES * PAGE_BYTES)
        latencies.append(time.monotonic() - due)
    os.close(file)
    return sorted(latencies)[len(latencies) * 99 // 100] * 1e6
