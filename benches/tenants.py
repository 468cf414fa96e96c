#!/usr/bin/env python3
"""Measures quotas, isolation between tenants and the cost of security, as ratios within one run.

    cargo build --release -p corelog -p corelog-bench && benches/tenants.py --directory /var/tmp/corelog-tenants [--only PART]...

Prints Markdown tables and exits with status 1 if a target is missed. Takes about five minutes, and needs two CPUs and
15 GB on the disk under test. Load generators stay off the CPU of a single-core broker, and those of a noisy neighbor
have idle priority, so that they do not delay the generator that measures latency. `--only replay` takes about a minute.
"""

import argparse
import base64
import concurrent.futures
import contextlib
import http.client
import json
import multiprocessing
import os
import pathlib
import re
import shutil
import socket
import ssl
import statistics
import subprocess
import sys
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parent / "peers"))

from fixtures import DiskControl, Launched
from processes import ROOT
from targets import flags, header, missed, row

HOST, KAFKA_PORT, HTTP_PORT = "127.0.0.1", 19392, 18380
PASSWORD = os.urandom(12).hex()
# Limits that are accounted for but never reached.
HIGH_QUOTAS = dict(ingress_bytes_per_s=10**11, ingress_messages_per_s=10**10, egress_bytes_per_s=10**11,
                   request_cpu_percent=10_000, stored_bytes=10**13, connections=10_000, in_flight_requests=10**6)
DISK_BOUND = dict(record_bytes=1000, batch_bytes=1_000_000, in_flight=8)
CPU_BOUND = dict(record_bytes=100, batch_bytes=200, in_flight=64)
MEDIUM = dict(record_bytes=1000, batch_bytes=100_000, in_flight=4)


def spread(ratios):
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f}..{max(ratios):.2f})"


def basic(user, password):
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


class Cluster(Launched):
    """A running `corelog` command with an empty data directory. `secrets` is written by `dev --secure`."""

    def __init__(self, command, secrets):
        shutil.rmtree(DATA, ignore_errors=True)
        super().__init__([CORELOG, *command], DATA, DIRECTORY / "broker.log")
        self.secrets = secrets
        self.tls = ssl.create_default_context(cafile=secrets / "ca.pem")
        self.operator = basic("admin", (secrets / "admin.password").read_text().strip())
        self.http = http.client.HTTPSConnection(HOST, HTTP_PORT, context=self.tls, timeout=60)
        self.call("GET", "/v1/whoami")
        self.generator_cpus = self.unpinned_cpus()

    def unpinned_cpus(self):
        cpus = os.sched_getaffinity(0)
        for thread in os.listdir(f"/proc/{self.process.pid}/task"):
            with contextlib.suppress(ProcessLookupError):
                if len(pinned := os.sched_getaffinity(int(thread))) == 1:
                    cpus -= pinned
        return cpus or os.sched_getaffinity(0)

    def call(self, method, path, body=None, user=None):
        """Sends a request as the operator or as `user`. Retries while the cluster or the user is not ready."""
        headers = {"Authorization": basic(user, PASSWORD) if user else self.operator, "Content-Type": "application/json"}
        for _ in range(100):
            self.http.request(method, path, body and json.dumps(body).encode(), headers)
            response = self.http.getresponse()
            text = response.read().decode()
            if response.status not in (401, 429, 503):
                break
            time.sleep(0.2)
        if response.status >= 300:
            sys.exit(f"{method} {path}: {response.status} {text}")
        return text

    def create_tenant(self, name, partitions=0, **settings):
        """Creates a tenant and a user of the same name, whom an ACL allows to use the topic `load`."""
        self.call("POST", "/v1/tenants", dict(name=name, **settings))
        self.call("POST", "/v1/users", dict(name=name, tenant=name, password=PASSWORD))
        acl = dict(user=name, resource_type="topic", resource="load", operation="all")
        self.call("POST", f"/v1/tenants/{name}/acls", dict(acls=[acl]))
        if partitions:
            self.call("POST", "/v1/topics", dict(name="load", partitions=partitions), user=name)

    def bench(self, kind, user, tls=False, is_neighbor=False, **options):
        """Starts `corelog bench`, anonymously if `user` is None."""
        profile = dict(bootstrap=f"{HOST}:{KAFKA_PORT}")
        profile |= dict(user=user, password=PASSWORD, mechanism="PLAIN") if user else {}
        profile |= dict(ca_file=str(self.secrets / "ca.pem")) if tls else {}
        path = DIRECTORY / f"{user or 'anonymous'}.toml"
        path.touch(0o600)
        path.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in profile.items()))
        options = dict(topic="load", seconds=SECONDS) | (dict(warm_up_seconds=1) if kind == "publish" else {}) | options
        # Even the start of a program on the broker's CPU would show in the p99.
        return subprocess.Popen([CORELOG, "bench", kind, "--json", "--profile", path, *flags(options)], text=True,
                                stdout=subprocess.PIPE, stderr=subprocess.PIPE, preexec_fn=lambda: self.place(0, is_neighbor))

    def place(self, pid, is_neighbor):
        os.sched_setaffinity(pid, self.generator_cpus)
        if is_neighbor:
            os.sched_setscheduler(pid, os.SCHED_IDLE, os.sched_param(0))
        elif os.geteuid() == 0:
            os.setpriority(os.PRIO_PROCESS, pid, -10)

    def metric(self, name, *labels):
        """Returns the sum of the samples that contain each of `labels`."""
        lines = [line for line in self.call("GET", "/metrics").splitlines() if re.match(name + r"\b", line)]
        return [sum(float(line.split()[-1]) for line in lines if label in line) for label in labels]


def dev(zones):
    options = dict(zones=zones, cores=1, kafka_port=KAFKA_PORT, http_port=HTTP_PORT)
    return Cluster(["dev", "--secure", *flags(options)], DATA / "secure")


def broker(**settings):
    """A single-core broker that accepts both TLS and plaintext."""
    if not SECRETS.exists():
        with dev(1) as cluster:
            shutil.copytree(cluster.secrets, SECRETS)
    defaults = dict(cores=1, kafka_listen=f"{HOST}:{KAFKA_PORT}", http_listen=f"{HOST}:{HTTP_PORT}",
                    authentication="required", initial_operator_password_file=SECRETS / "admin.password",
                    tls="optional", tls_certificate_file=SECRETS / "broker.pem", tls_key_file=SECRETS / "broker.key")
    return Cluster(["serve", *flags(defaults | settings | SETTINGS)], SECRETS)


def result(process):
    output, errors = process.communicate()
    if process.returncode:
        sys.exit(f"{' '.join(map(str, process.args))}: {errors}")
    report = json.loads(output)
    if report.get("errors"):
        sys.exit(f"{report['errors']} publishes failed: {report['first_error']}")
    return report


def quota():
    """Two tenants publish as fast as they can for ten seconds, after the warm-up has used up their bursts."""
    header("ingress quota of 5 MB/s", "MB/s", "ratio")
    for label, launch, partitions in (("one core", broker, 1), ("three brokers", lambda: dev(3), 6)):
        with launch() as cluster:
            for count in (1, 100):
                cluster.create_tenant(f"t{count}", min(count, partitions), quotas=dict(ingress_bytes_per_s=5_000_000))
            time.sleep(1)
            runs = {count: cluster.bench("publish", f"t{count}", tls=True, producers=count, batch_bytes=16_000,
                                         warm_up_seconds=4, seconds=10) for count in (1, 100)}
            for count, run in runs.items():
                rate = result(run)["mb_per_s"]
                row(f"{label}, connections: {count}", f"{rate:.2f}", f"{rate / 5:.2f}",
                    target="0.9 to 1.1", is_met=0.9 <= rate / 5 <= 1.1)


def flood_handshakes(cluster, until, count):
    """Performs full TLS handshakes on eight connections at a time, each followed by a login with a wrong password."""
    def flood(_):
        done = 0
        while time.monotonic() < until:
            with contextlib.suppress(OSError), socket.create_connection((HOST, HTTP_PORT), 1) as plain:
                with cluster.tls.wrap_socket(plain, server_hostname=HOST) as stream:
                    done += 1
                    login = basic("limited", os.urandom(8).hex())
                    stream.sendall(f"GET /v1/whoami HTTP/1.1\r\nHost: {HOST}\r\nAuthorization: {login}\r\n\r\n".encode())
                    stream.settimeout(0.005)
                    stream.recv(1)
        return done

    cluster.place(0, is_neighbor=True)
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        count.value = sum(pool.map(flood, range(8)))


def measure_quiet(cluster, load):
    """Returns the result of `load`, and the ack latencies of a tenant that publishes 500 records/s meanwhile."""
    quiet = cluster.bench("publish", "quiet", rate=500, batch_bytes=16_000, in_flight=16)
    time.sleep(0.3)
    return load(), result(quiet)["ack_us"]


def replay():
    """Measures a quiet tenant beside a cold replay. The control has the same writes and reads without a broker."""
    def consume():
        started, total = time.monotonic(), 0
        while (elapsed := time.monotonic() - started) < SECONDS + 1:
            report = result(cluster.bench("consume", "cold", is_neighbor=True, seconds=max(1, round(SECONDS + 1 - elapsed))))
            total += report["mb_per_s"] * report["seconds"]
        return total / elapsed

    def control(rate):
        # The block is the default of `shared_disk_window_bytes`.
        report = disk.measure(SECONDS, read_mb_per_s=rate, block_bytes=256 << 10)
        return report["read_mb_per_s"], dict(p50=report["p50_us"], p99=report["p99_us"])

    ours, disks = [], []
    with DiskControl(DIRECTORY) as disk, broker(tail_cache_bytes_per_core="16MiB") as cluster:
        cluster.create_tenant("quiet", 1)
        cluster.create_tenant("cold", 4)
        result(cluster.bench("publish", "cold", **DISK_BOUND))
        for _ in range(ROUNDS):
            # The previous load must not raise the baselines.
            time.sleep(2)
            (_, disk_alone), (_, alone) = control(0), measure_quiet(cluster, lambda: 0)
            rate, beside = measure_quiet(cluster, consume)
            ours.append((alone, rate, beside))
            disks.append((disk_alone, *control(rate)))
    header("500 writes/s", "reads, MB/s", "p50 alone, us", "p50 beside reads, us", "p99 alone, us", "p99 beside reads, us", "ratio of p99")
    for label, rounds, target in (("quiet tenant beside a cold replay", ours, "at most 2"), ("control: the disk without a broker", disks, "")):
        alone, rates, beside = zip(*rounds)
        latencies = [statistics.median(run[quantile] for run in runs) for quantile in ("p50", "p99") for runs in (alone, beside)]
        ratio = latencies[3] / latencies[2]
        row(label, *(f"{value:,.0f}" for value in (statistics.median(rates), *latencies)), f"{ratio:.1f}",
            target=target, is_met=not target or ratio <= 2)


def neighbor():
    """Compares the ack p99 of a tenant that publishes 500 records/s, alone and next to each kind of neighbor."""
    def publish(user, **options):
        [before] = cluster.metric("corelog_published_bytes_total", "")
        process = cluster.bench("publish", user, is_neighbor=True, producers=8, seconds=3600, **MEDIUM | options)
        time.sleep(duration)
        if process.poll() is not None:
            result(process)
        process.kill()
        process.communicate()
        return (cluster.metric("corelog_published_bytes_total", "")[0] - before) / 1e6 / duration

    def handshakes():
        context = multiprocessing.get_context("fork")
        count = context.Value("i")
        process = context.Process(target=flood_handshakes, args=(cluster, time.monotonic() + duration, count))
        process.start()
        process.join()
        return count.value / duration

    duration = SECONDS + 1
    cases = {
        ("offers ten times its quota of 5 MB/s", "MB/s"): lambda: publish("limited", rate=50_000, linger_ms=5),
        ("saturates the disk without a quota", "MB/s"): lambda: publish("unlimited"),
        ("floods handshakes", "per s"): handshakes,
    }
    runs, alone = {case: [] for case in cases}, []
    with broker(tail_cache_bytes_per_core="16MiB") as cluster:
        cluster.create_tenant("quiet", 1)
        cluster.create_tenant("limited", 8, quotas=dict(ingress_bytes_per_s=5_000_000))
        cluster.create_tenant("unlimited", 8)
        for _ in range(ROUNDS):
            # The previous load must not raise the baseline.
            time.sleep(2)
            alone.append(measure_quiet(cluster, lambda: 0)[1]["p99"])
            for case, load in cases.items():
                rate, latency = measure_quiet(cluster, load)
                runs[case].append((rate, latency["p99"]))
    header("neighbor", "its rate", "quiet p99 alone, with neighbor, us", "ratio (min..max)")
    baseline = statistics.median(alone)
    for (label, unit), measurements in runs.items():
        rate, p99 = map(statistics.median, zip(*measurements))
        row(label, f"{rate:,.0f} {unit}", f"{baseline:,.0f}, {p99:,.0f}", spread([it / baseline for _, it in measurements]),
            target="at most 2", is_met=p99 <= 2 * baseline)


def weights():
    """Two tenants saturate one core. The first has one partition, and the second more connections."""
    header("limit, connections, partitions", "weights", "records/s", "total relative to one tenant",
           "CPU time / weights", "throughput / weights")
    for label, load, producers, partitions in (("disk", DISK_BOUND, (1, 16), 16), ("CPU", CPU_BOUND, (8, 64), 2)):
        with broker() as cluster:
            cluster.create_tenant("first", 1)
            cluster.create_tenant("second", partitions)
            alone = result(cluster.bench("publish", "second", producers=producers[1], **load))["records_per_s"]
            cpu = lambda: cluster.metric("corelog_scheduler_cpu_microseconds_total", '"first"', '"second"')
            for weight in (1, 3):
                cluster.call("PATCH", "/v1/tenants/first", dict(weight=weight))
                # The second tenant needs longer to connect, so both run beyond the interval that is measured.
                runs = [cluster.bench("publish", user, producers=count, seconds=SECONDS + 3, **load)
                        for user, count in zip(("first", "second"), producers)]
                time.sleep(2.5)
                samples = []
                for pause in (SECONDS + 1, 0):
                    topics = [json.loads(cluster.call("GET", "/v1/topics/load", user=user)) for user in ("first", "second")]
                    ends = [sum(state["high_watermark"] for state in topic["partition_states"]) for topic in topics]
                    samples.append([time.monotonic(), *ends, *cpu()])
                    time.sleep(pause)
                for run in runs:
                    result(run)
                seconds, first, second, first_cpu, second_cpu = (after - before for before, after in zip(*samples))
                ratio = first / max(second, 1) / weight
                row(f"{label}, {producers[0]} and {producers[1]}, 1 and {partitions}", f"{weight}:1",
                    f"{first / seconds:,.0f}, {second / seconds:,.0f}", f"{(first + second) / seconds / alone:.2f}",
                    f"{first_cpu / max(second_cpu, 1) / weight:.2f}", f"{ratio:.2f}",
                    target="0.9 to 1.1", is_met=0.9 <= ratio <= 1.1)


def overhead():
    """Compares an open broker, a user with an ACL and quotas, and that user over TLS, in alternating order."""
    header("feature, workload", "records/s without, with", "ratio (min..max)")
    for label, load in (("100 kB batches", MEDIUM), ("one record per request", CPU_BOUND)):
        rates = dict(open=[], authorized=[], tls=[])
        for index in range(ROUNDS):
            for mode in reversed(rates) if index % 2 else rates:
                user = None if mode == "open" else "shop"
                with broker(authentication="required" if user else "optional") as cluster:
                    if user:
                        cluster.create_tenant(user, quotas=HIGH_QUOTAS)
                    run = cluster.bench("publish", user, tls=mode == "tls", producers=8, partitions=8, **load)
                    rates[mode].append(result(run)["records_per_s"])
        for feature, base, mode, target in (("authorization and quotas", "open", "authorized", 0.95),
                                            ("TLS", "authorized", "tls", 0.7)):
            ratios = [rate / baseline for rate, baseline in zip(rates[mode], rates[base])]
            row(f"{feature}, {label}", f"{statistics.median(rates[base]):,.0f}, {statistics.median(rates[mode]):,.0f}",
                spread(ratios), target=f"at least {target}", is_met=statistics.median(ratios) >= target)


def idle():
    """Measures the memory of tenants that each have a user, an ACL and quotas."""
    header("idle tenants", "RSS MB before, after", "growth MB")
    with broker(cores=2) as cluster:
        [before] = cluster.metric("corelog_process_resident_bytes", "")
        for index in range(1_000):
            cluster.create_tenant(f"t{index}", quotas=HIGH_QUOTAS)
        time.sleep(2)
        [after] = cluster.metric("corelog_process_resident_bytes", "")
    row("1,000 on two cores", f"{before / 1e6:.0f}, {after / 1e6:.0f}", f"{(after - before) / 1e6:.1f}",
        target="under 50", is_met=after - before < 50e6)


PARTS = {part.__name__: part for part in (quota, replay, neighbor, weights, overhead, idle)}

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("--directory", type=pathlib.Path, required=True, help="directory on the disk under test")
parser.add_argument("--only", action="append", choices=PARTS, help="run only this part (repeatable)")
parser.add_argument("--rounds", type=int, default=3)
parser.add_argument("--seconds", type=int, default=3, help="duration of each measurement")
parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a setting of single brokers")
parser.add_argument("--corelog", default=ROOT / "target/release/corelog", help="the binary to measure")
arguments = parser.parse_args()
DIRECTORY, ROUNDS, SECONDS, CORELOG = arguments.directory.resolve(), arguments.rounds, arguments.seconds, arguments.corelog
DATA, SECRETS = DIRECTORY / "data", DIRECTORY / "broker-credentials"
SETTINGS = dict(setting.split("=", 1) for setting in arguments.set)
DIRECTORY.mkdir(parents=True, exist_ok=True)
try:
    for name in arguments.only or PARTS:
        print(f"\n### {name.capitalize()}\n", flush=True)
        PARTS[name]()
finally:
    for leftover in (DATA, SECRETS):
        shutil.rmtree(leftover, ignore_errors=True)
sys.exit(f"missed targets: {'; '.join(missed)}" if missed else 0)
