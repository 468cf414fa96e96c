"""Local brokers and the franz-go load generator, for delivery.py and transactions.py."""

import contextlib
import json
import pathlib
import re
import shutil
import subprocess
import sys
import urllib.request

from processes import INSTALLED, ROOT, free_ports, run, start, terminate_all
from targets import flags

LOAD = INSTALLED / "bench-load"


class Corelog(contextlib.AbstractContextManager):
    """Brokers with one core each and empty data directories. Without `zones`, one standalone broker."""

    def __init__(self, program, directory, *settings, zones=None):
        ports, self.data = free_ports(6), directory / "corelog"
        self.bootstrap, self.http = f"127.0.0.1:{ports[0]}", f"127.0.0.1:{ports[3]}"
        command, options = "serve", dict(kafka_listen=self.bootstrap, http_listen=self.http)
        if zones:
            command, options = "dev", dict(zones=zones, kafka_port=ports[0], http_port=ports[3])
        shutil.rmtree(self.data, ignore_errors=True)
        self.process = start([program, command, *settings, "--json", "--cores=1", "--data-dir", self.data, *flags(options)],
                             directory / "corelog.log", stdout=subprocess.PIPE)
        if not self.process.stdout.readline():
            sys.exit(f"the broker did not start; see {directory / 'corelog.log'}")

    def __exit__(self, *_):
        terminate_all([self.process])
        shutil.rmtree(self.data)

    def call(self, path, **body):
        data = json.dumps(body).encode() if body else None
        request = urllib.request.Request(f"http://{self.http}/v1/{path}", data, {"content-type": "application/json"})
        return json.load(urllib.request.urlopen(request))

    def resident_mb(self, field):
        status = pathlib.Path(f"/proc/{self.process.pid}/status").read_text()
        return int(re.search(rf"{field}:\s+(\d+)", status)[1]) * 1024 / 1e6


def build_load():
    run("go", "build", "-o", LOAD, "./bench-load", cwd=ROOT / "tests/clients/go")


def load(bootstrap, mode, **options):
    return json.loads(run(LOAD, *flags(dict(bootstrap=bootstrap, mode=mode, topic="load") | options), timeout=600))
