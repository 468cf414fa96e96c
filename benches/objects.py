#!/usr/bin/env python3
"""Measures large payloads and tiered storage against a plain client of the same store, as ratios within one run.

    cargo build --release -p corelog -p corelog-bench && cargo build --release -p corelog-engine --example synthetic_tier
    benches/objects.py --directory /var/tmp/corelog-objects [--only PART]...

Prints Markdown tables and exits with status 1 if a target is missed. Takes about five minutes, and needs 10 GB of disk
space, curl, and `minio` or `micromamba` in PATH.
"""

import argparse
import base64
import contextlib
import filecmp
import hashlib
import http.client
import http.server

import json
import os
import pathlib
import shutil
import statistics
import subprocess
import sys
import threading
import time


sys.path.append(str(pathlib.Path(__file__).resolve().parent / "peers"))

from fixtures import DiskControl, Launched
from processes import INSTALLED, ROOT, free_ports, progress, run, start, terminate_all, try_run, wait_for
from targets import flags, header, missed, row

USER, SECRET = "corelog", os.urandom(12).hex()
TIERED = {"remote.storage.enable": "true", "segment.bytes": 16 << 20}
RECORD_BYTES = 1_000
PACE_BYTES_PER_S = 25_000_000


def scratch(name, parent=None):
    path = (parent or ARGUMENTS.directory) / name
    shutil.rmtree(path, ignore_errors=True)
    path.mkdir()
    return path


def scaled(size):
    return size // 20 if ARGUMENTS.quick else size


def seconds(action):
    started = time.monotonic()
    action()
    return time.monotonic() - started


def medians(cases):
    """Runs the cases in turn, once to warm up and then in several rounds. Returns the median result of each."""
    rounds = [{label: case() for label, case in cases.items()} for _ in range(2 if ARGUMENTS.quick else 4)]
    return {label: statistics.median(results[label] for results in rounds[1:]) for label in cases}


class Minio(contextlib.AbstractContextManager):
    """An S3 server with one empty bucket."""

    def __init__(self):
        program = shutil.which("minio") or INSTALLED / "minio/bin/minio"
        if not os.path.exists(program):
            run("micromamba", "create", "--yes", "--prefix", INSTALLED / "minio", "--channel", "conda-forge", "minio-server")
        self.data, address = scratch("minio", ARGUMENTS.store_directory), f"127.0.0.1:{free_ports(1)[0]}"
        self.bucket = f"http://{address}/bucket"
        self.process = start([program, "server", self.data, "--address", address], ARGUMENTS.directory / "minio.log",
                             env=os.environ | dict(MINIO_ROOT_USER=USER, MINIO_ROOT_PASSWORD=SECRET, MINIO_BROWSER="off"))
        self.curl = ["curl", "--fail", "--silent", "--show-error", "--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{USER}:{SECRET}",
                     "--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
        wait_for("MinIO", lambda: try_run(*self.curl, "-X", "PUT", self.bucket).returncode == 0, [self.process])
        os.environ.update(AWS_ACCESS_KEY_ID=USER, AWS_SECRET_ACCESS_KEY=SECRET)
        self.settings = dict(object_store_url="s3://bucket", object_store_options=f"endpoint=http://{address},allow_http=true")

    def settings_with_filter(self):
        """Hides CVE-2025-31489 from a broker's probe, so that presigned URLs can be measured. Clients bypass the filter."""
        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Filter)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        options = f"{self.settings['object_store_options']},proxy_url=http://127.0.0.1:{server.server_port}"
        return self.settings | dict(object_store_options=options)

    def __exit__(self, *_):
        terminate_all([self.process])
        shutil.rmtree(self.data)


class Filter(http.server.BaseHTTPRequestHandler):
    """An HTTP proxy that rejects uploads with unsigned trailers."""

    def forward(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if "x-amz-trailer" in self.headers:
            return self.send_error(403)
        with contextlib.closing(http.client.HTTPConnection(self.headers["host"])) as connection:
            connection.request(self.command, "/" + self.path.split("/", 3)[3], body, dict(self.headers))
            response = connection.getresponse()
            self.send_response_only(response.status)
            for name, value in response.getheaders():
                if name.lower() not in ("transfer-encoding", "connection"):
                    self.send_header(name, value)
            self.end_headers()
            self.wfile.write(response.read())

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward

    def log_message(self, *_):
        pass


class Broker(Launched):
    """A broker with one core and an empty data directory."""

    def __init__(self, name="corelog", **settings):
        self.bootstrap, self.http = (f"127.0.0.1:{port}" for port in free_ports(2))
        options = dict(cores=1, kafka_listen=self.bootstrap, http_listen=self.http) | settings
        super().__init__([ARGUMENTS.binary, "serve", *flags(options)], scratch(name), ARGUMENTS.directory / f"{name}.log")

    def start(self):
        super().start()
        self.connection = http.client.HTTPConnection(self.http, timeout=60)

    def call(self, path, method=None, **body):
        def attempt():
            self.connection.request(method or ("POST" if body else "GET"), f"/v1/{path}", json.dumps(body) if body else None)
            response = self.connection.getresponse()
            text = response.read()
            if response.status >= 300 and response.status != 503:
                sys.exit(f"{path}: {text.decode()}")
            return response.status < 300 and text

        return json.loads(wait_for(path, attempt, [self.process], interval_s=0.005))

    def create(self, topic, settings, partitions=1):
        self.call("topics", name=topic, partitions=partitions, settings={name: str(value) for name, value in settings.items()})

    def state(self, topic):
        return self.call(f"topics/{topic}")["partition_states"][0]

    def cli(self, *arguments, **options):
        return run(ARGUMENTS.binary, *arguments, "--bootstrap", self.bootstrap, **options)

    def bench(self, kind, topic, **options):
        report = json.loads(self.cli("bench", kind, "--json", "--topic", topic, *flags(options)))
        if report.get("errors"):
            sys.exit(f"{report['errors']} requests failed: {report['first_error']}")
        return report

    def fill(self, topic, size):
        """Publishes until the topic has had at least `size` bytes."""
        while (remaining := size // RECORD_BYTES - self.state(topic).get("high_watermark", 0)) > 0:
            self.bench("publish", topic, record_bytes=RECORD_BYTES, seconds=1, warm_up_seconds=0, linger_ms=5,
                       rate=max(1_000, min(remaining, scaled(200_000))))

    def wait_until_tiered(self, topic, local_bytes):
        def is_tiered():
            state = self.state(topic)
            local = (state["high_watermark"] - state["remote"]["local_start_offset"]) * RECORD_BYTES
            return state["remote"]["pending_bytes"] == 0 and local <= local_bytes + TIERED["segment.bytes"]

        wait_for("the local segments to be deleted", is_tiered, [self.process])


def payload_file(size):
    path = ARGUMENTS.directory / "payload"
    path.write_bytes(os.urandom(size))
    return path


def transfers():
    """Includes the start of each process. corelog always verifies SHA-256, so a plain client that does so is also shown."""
    size = scaled(100_000_000)
    payload, copy = payload_file(size), ARGUMENTS.directory / "copy"

    def digest(path):
        return base64.b64encode(hashlib.sha256(path.read_bytes()).digest()).decode()

    def download(*command):
        with open(copy, "wb") as file:
            run(*command, capture_output=False, stdout=file, stderr=subprocess.PIPE)

    def rate(action):
        copy.unlink(missing_ok=True)
        elapsed = seconds(action)
        if copy.exists() and not filecmp.cmp(payload, copy, shallow=False):
            sys.exit("a download differs from the payload")
        return size / 1e6 / elapsed

    with Minio() as minio, Broker("presigned", **minio.settings_with_filter()) as presigned, \
            Broker("proxied", **minio.settings, object_store_presigned_urls="false") as proxied:
        url = f"{minio.bucket}/plain"
        actions = {
            ("upload", "curl"): lambda: run(*minio.curl, "-T", payload, url),
            ("upload", "curl with SHA-256"): lambda: run(*minio.curl, "-H", f"x-amz-checksum-sha256: {digest(payload)}", "-T", payload, url),
            ("download", "curl"): lambda: download(*minio.curl, url),
            ("download", "curl with SHA-256"): lambda: (download(*minio.curl, url), digest(copy)),
        }
        for label, broker in {"presigned": presigned, "through the broker": proxied}.items():
            broker.create("large", {})
            actions["upload", label] = lambda it=broker: it.cli("publish", "large", "--payload-file", payload)
            actions["download", label] = lambda it=broker: download(
                ARGUMENTS.binary, "consume", "large", "--from=earliest", "-n1", "--format=%v", "--bootstrap", it.bootstrap)
        wait_for("the probe", lambda: presigned.call("topics/large/uploads", size=1, sha256="0" * 64)["url"].startswith(minio.bucket))
        rates = medians({key: lambda it=action: rate(it) for key, action in actions.items()})
    payload.unlink()
    copy.unlink(missing_ok=True)
    header(f"{size / 1e6:.0f} MB payload", "MB/s", "of curl", "of curl with SHA-256")
    for (direction, label), value in sorted(rates.items(), key=lambda it: it[0][0], reverse=True):
        ratios, is_plain = [value / rates[direction, it] for it in ("curl", "curl with SHA-256")], label.startswith("curl")
        row(f"{direction}, {label}", f"{value:,.0f}", *(f"{it:.2f}" for it in ratios),
            target="" if is_plain else "0.7 of curl", is_met=is_plain or ratios[0] >= 0.7)


def replay():
    """The topic is much larger than the broker's cache. At most its last segment is local."""
    with Minio() as minio, Broker(**minio.settings, remote_cache_bytes_per_core=max(16 << 20, scaled(64 << 20))) as broker:
        broker.create("old", TIERED | {"local.retention.bytes": 0})
        broker.fill("old", scaled(1_000_000_000))
        broker.wait_until_tiered("old", 0)
        size, parts = broker.state("old")["remote"]["bytes"], sorted(minio.data.glob("bucket/*/topics/*/*/data/*.log"))
        reads = [word for it in parts for word in ("-o", os.devnull, f"{minio.bucket}/{it.relative_to(minio.data / 'bucket')}")]

        def plain(connections):
            return size / 1e6 / seconds(lambda: run(*minio.curl, "--parallel", "--parallel-max", connections, *reads))

        rates = medians({"curl, 1 connection": lambda: plain(1), "curl, 8 connections": lambda: plain(8),
                         "Kafka fetches": lambda: broker.bench("consume", "old")["mb_per_s"]})
    ours = rates.pop("Kafka fetches")
    header(f"replay of {size / 1e6:,.0f} MB, one partition", "MB/s", "of the faster curl")
    for label, value in rates.items():
        row(label, f"{value:,.0f}", "", target="", is_met=True)
    ratio = ours / max(rates.values())
    row("Kafka fetches", f"{ours:,.0f}", f"{ratio:.2f}", target="0.7", is_met=ratio >= 0.7)


def latency():
    """Compares the ack p99 of 500 small records per second, alone and beside each kind of upload.

    Two controls show what is not the broker's: an upload that bypasses it, and durable writes without it.
    """
    duration, pace = 1 if ARGUMENTS.quick else 3, scaled(PACE_BYTES_PER_S)
    payload = payload_file(pace * (duration + 1))
    with DiskControl(ARGUMENTS.directory, scaled(256)) as disk, Minio() as minio, \
            Broker(**minio.settings, remote_upload_bytes_per_s_per_core=pace) as broker:
        broker.create("large", {})
        broker.create("backlog", TIERED | {"remote.log.copy.disable": "true"})
        broker.fill("backlog", max(5 * pace * (duration + 2), 3 * TIERED["segment.bytes"]))

        def p99():
            options = dict(rate=500, record_bytes=RECORD_BYTES, batch_bytes=16_000, in_flight=16, seconds=duration, warm_up_seconds=0)
            return broker.bench("publish", "small", **options)["ack_us"]["p99"]

        def disk_p99(**load):
            return disk.measure(duration, **load)["p99_us"]

        def beside(command, measure):
            upload = start(command, ARGUMENTS.directory / "curl.log")
            result = measure()
            if upload.wait():
                sys.exit(f"the upload failed; see {ARGUMENTS.directory / 'curl.log'}")
            return result

        def beside_segments():
            broker.call("topics/backlog", "PATCH", settings={"remote.log.copy.disable": "false"})
            time.sleep(1)
            result = p99()
            if not broker.state("backlog")["remote"]["pending_bytes"]:
                sys.exit("the uploads ended before the measurement")
            broker.call("topics/backlog", "PATCH", settings={"remote.log.copy.disable": "true"})
            # The current segment is still completed.
            time.sleep(1)
            return result

        through_broker = ["curl", "--fail", "-sS", "-X", "POST", "-H", "content-type: application/octet-stream",
                          f"http://{broker.http}/v1/topics/large/messages:publish"]
        # Like the broker, this writes objects of 8 MiB, each of which the store syncs.
        part = ARGUMENTS.directory / "part"
        part.write_bytes(os.urandom(scaled(8 << 20)))
        parts_per_s = round(pace / part.stat().st_size)
        to_store = [*minio.curl, "--rate", f"{parts_per_s}/s", "-T", part, f"{minio.bucket}/part[1-{parts_per_s * (duration + 1)}]"]
        os.sync()
        results = medians({
            ("publish", "alone"): p99,
            ("publish", "beside large payloads through the broker"): lambda: beside([*through_broker, "--limit-rate", pace, "-T", payload], p99),
            ("publish", "beside segment uploads"): beside_segments,
            ("publish", "beside curl's uploads to the store (control)"): lambda: beside(to_store, p99),
            ("durable write", "alone (control)"): disk_p99,
            ("durable write", "beside reads at that rate (control)"): lambda: disk_p99(read_mb_per_s=pace / 1e6, block_bytes=256 << 10),
            ("durable write", "beside curl's uploads to the store (control)"): lambda: beside(to_store, disk_p99),
        })
    payload.unlink()
    part.unlink()
    header(f"500 small writes a second, uploads at {pace / 1e6:g} MB/s", "p99, us", "ratio")
    alone = {}
    for (operation, load), value in results.items():
        ratio, has_target = value / alone.setdefault(operation, value), load != "alone" and "control" not in load
        row(f"{operation}, {load}", f"{value:,.0f}", f"{ratio:.2f}", target="at most 2" if has_target else "", is_met=ratio <= 2 or not has_target)


def replacement():
    """Kills a broker, and measures from the start of its successor until that has caught up."""
    local_bytes, results = scaled(256 << 20), []
    secret = ARGUMENTS.directory / "secret"
    secret.touch(0o600)
    secret.write_text(SECRET)
    with Minio() as minio, contextlib.ExitStack() as stack:
        peers = [f"127.0.0.1:{free_ports(3)[0]}" for _ in range(5)]

        def join(number, zone):
            return stack.enter_context(Broker(
                f"broker-{number}", **minio.settings, broker_id=number, zone=zone, peer_listen=peers[number - 1],
                seed_brokers=peers[0] if number > 1 else "", cluster_secret_file=secret, allow_unauthenticated="true",
                machine_share=f"{min(number, 3)}/3"))

        first, _, last = (join(number, zone) for number, zone in enumerate("abc", 1))
        first.cli("cluster", "wait")
        first.create("old", TIERED | {"local.retention.bytes": local_bytes})
        for number, size in ((4, 400_000_000), (5, 2_000_000_000)):
            first.fill("old", scaled(size))
            first.wait_until_tiered("old", local_bytes)
            first.cli("cluster", "wait")
            last.kill()
            started = time.monotonic()
            last = join(number, "c")
            first.cli("cluster", "decommission", number - 1, "--wait")
            elapsed = time.monotonic() - started
            copied = sum(it.stat().st_size for it in last.data.rglob("*.log"))
            results.append((first.state("old")["remote"]["bytes"], copied, elapsed))
    header("replacing a broker", "its segment files, MB", "seconds", "ratio")
    for index, (remote, copied, elapsed) in enumerate(results):
        ratio = elapsed / results[0][2]
        row(f"remote tier of {remote / 1e6:,.0f} MB", f"{copied / 1e6:,.0f}", f"{elapsed:.1f}", f"{ratio:.2f}",
            target="at most 1.5" if index else "", is_met=ratio <= 1.5)


def manifests():
    """30 days at 1 GB/s, in segments of 1 GB. The store is a directory, and a restore registers the synthetic manifests."""
    partitions, page_segments = 128, 256
    segments, store = scaled(2_600_000) // partitions + 1, scratch("store")
    generator = ARGUMENTS.binary.parent / "examples/synthetic_tier"

    def restart_seconds(broker):
        def is_ready():
            return all("high_watermark" in it for it in broker.call("topics/synthetic")["partition_states"])

        broker.stop()
        return seconds(lambda: (broker.start(), wait_for("the leaders", is_ready, interval_s=0.005)))

    with Broker("empty", object_store_url=store.as_uri()) as empty, Broker("full", object_store_url=store.as_uri()) as full:
        empty.create("synthetic", TIERED, partitions)
        request = dict(cluster_id="1" * 32, topic_id="2" * 32, tenant="default", name="synthetic")
        run(generator, store / request["cluster_id"], request["topic_id"], partitions, 1)
        step = full.call("store:restore", **request)
        # The last step adopts the newest manifests below the new id.
        run(generator, store / full.call("cluster")["cluster"], step["topic_id"], partitions, segments)
        while step["next_page_token"]:
            step = full.call("store:restore", **request, page_token=step["next_page_token"])
        for broker in (empty, full):
            # A partition without records has no files to recover.
            broker.call("topics/synthetic/messages:publish", messages=[dict(partition=it, payload="x") for it in range(partitions)])
        os.sync()
        times = medians({broker: lambda it=broker: restart_seconds(it) for broker in (empty, full)})
        offsets = range(0, segments, page_segments)
        for offset in offsets:
            for partition in range(partitions):
                assert full.call(f"topics/synthetic/partitions/{partition}/messages/{offset}")["timestamp_ms"] == offset
        memory = {broker: broker.resident_mb("VmHWM") for broker in (empty, full)}
    shutil.rmtree(store)
    ratio, growth = times[full] / times[empty], memory[full] - memory[empty]
    header(f"{partitions} partitions", "no remote segments", f"{segments * partitions:,} segments", "difference")
    row("start-up", f"{times[empty]:.2f} s", f"{times[full]:.2f} s", f"{ratio:.2f} times", target="at most 2", is_met=ratio <= 2)
    row(f"peak resident memory, after a read in each of {len(offsets) * partitions:,} pages", f"{memory[empty]:.0f} MB",
        f"{memory[full]:.0f} MB", f"{growth:+.0f} MB", target="256 MB", is_met=growth < 256)


if __name__ == "__main__":
    PARTS = {part.__name__: part for part in (transfers, replay, latency, replacement, manifests)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--directory", type=lambda it: pathlib.Path(it).resolve(), required=True, help="a directory on the disk under test")
    parser.add_argument("--store-directory", type=pathlib.Path, help="an existing directory for MinIO, so that it does not share the brokers' disk")
    parser.add_argument("--binary", type=pathlib.Path, default=ROOT / "target/release/corelog",
                        help="the broker; `examples/synthetic_tier` must be in its directory")
    parser.add_argument("--quick", action="store_true", help="test this script with small sizes, and ignore the targets")
    parser.add_argument("--only", action="append", choices=PARTS)
    ARGUMENTS = parser.parse_args()
    ARGUMENTS.directory.mkdir(parents=True, exist_ok=True)
    for name in ARGUMENTS.only or PARTS:
        progress(f"{name} took {seconds(PARTS[name]):.0f} s")
        print()
    sys.exit(bool(missed) and not ARGUMENTS.quick)
