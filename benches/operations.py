#!/usr/bin/env python3
"""Measures what producers with default settings notice of a rolling restart, a sick broker and a scale-out.

    cargo build --release -p corelog -p corelog-bench && tests/clients/install target/clients --all
    benches/operations.py --directory /var/tmp/corelog-operations

Each scenario starts three zones and takes about a minute. The scale-out needs 6 GB of disk space. Prints a Markdown table and
exits with status 1 if a target is missed. The directory keeps the brokers' logs, the times of all steps, and each publish.
"""

import argparse
import contextlib
import json
import pathlib
import secrets
import shutil
import signal
import statistics
import sys
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parent / "peers"))

from fixtures import Member
from processes import ROOT, run, start, terminate_all, wait_for
from targets import header, missed, row

CLIENTS = {"Java": "java", "librdkafka": "confluent-kafka", "franz-go": "franz-go"}
TOPIC = "orders"
WARM_UP_S = 4
HEALTHY_S = 6
POLL_S = 0.25
DEMOTION_S = 15


class Cluster(contextlib.ExitStack):
    """Three zones with one topic, and a producer of each client library."""

    def __init__(self, directory):
        super().__init__()
        self.directory, self.brokers, self.producers = directory, [], []
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        (directory / "secret").touch(0o600)
        (directory / "secret").write_text(secrets.token_hex())

    def step(self, name):
        """Records the start of a step, and returns its time."""
        now = time.time()
        with open(self.directory / "steps.log", "a") as log:
            print(round(now * 1000), name, file=log)
        return now

    def command(self, *words, **options):
        return run(ARGUMENTS.corelog, *words, f"--bootstrap={self.brokers[0].bootstrap}", **options)

    def wait(self, label, condition):
        return wait_for(label, condition, self.producers, interval_s=POLL_S)

    def states(self):
        return {broker["id"]: broker for broker in self.brokers[0].call("cluster")["brokers"]}

    def add_brokers(self):
        for zone in "abc":
            self.brokers.append(self.enter_context(Member(ARGUMENTS.corelog, self.directory, zone, self.brokers, ARGUMENTS.cores)))
        self.wait("the brokers", lambda: all(broker.is_ready() for broker in self.brokers))

    def create(self, partitions):
        self.add_brokers()
        self.command("topic", "create", TOPIC, f"--partitions={partitions}")
        # The logs of a large topic are created by their first records.
        self.command("publish", TOPIC, "--key-field=1", input="".join(f"{key}\tfirst\n" for key in range(10 * partitions)))
        self.command("cluster", "wait")

    def start_producers(self):
        """Starts the producers, and measures the healthy cluster."""
        bootstrap = ",".join(broker.bootstrap for broker in self.brokers)
        self.callback(terminate_all, self.producers)
        for client, program in CLIENTS.items():
            with open(self.directory / f"{client}.jsonl", "w") as output:
                command = [ARGUMENTS.clients / program, "pace", bootstrap, TOPIC, ARGUMENTS.rate]
                self.producers.append(start(command, self.directory / f"{client}.log", stdout=output))
        self.wait("the producers", lambda: all(map(self.acks, CLIENTS)))
        time.sleep(WARM_UP_S)
        began = self.step("healthy")
        time.sleep(HEALTHY_S)
        self.healthy = began, time.time() - POLL_S

    def acks(self, client):
        """Returns the send time in seconds and the latency in milliseconds of each record before the first unacknowledged one."""
        lines = (self.directory / f"{client}.jsonl").read_text().split("\n")[:-1]
        acks = sorted(json.loads(line)["ack"] for line in lines)
        return [(sent_us / 1e6, latency_us / 1e3) for index, (number, _, sent_us, latency_us) in enumerate(acks) if number == index]

    def report_latency(self, label, began, ended, limit_ms=None):
        """Prints each client's p99. The default limit is twice its healthy value. A failed publish ends the benchmark."""
        for client in CLIENTS:
            self.wait(f"the publishes of {client}; see {self.directory}/{client}.log", lambda: self.acks(client)[-1][0] > ended)
            acks = self.acks(client)
            healthy, p99 = p99_ms(acks, *self.healthy), p99_ms(acks, began, ended)
            compare(f"{label}: p99 of {client}, ms", healthy, p99, f"{limit_ms} ms" if limit_ms else "2", p99 <= (limit_ms or 2 * healthy))


def p99_ms(acks, began, ended):
    return statistics.quantiles((latency for sent, latency in acks if began <= sent < ended), n=100, method="inclusive")[-1]


def compare(label, baseline, result, target, is_met):
    row(label, f"{baseline:,.1f}", f"{result:,.1f}", f"{result / baseline:.2f}", target=target, is_met=is_met)


def compare_ratio(label, baseline, result, ratio_max):
    compare(label, baseline, result, ratio_max, result <= ratio_max * baseline)


def rolling_restart(cluster, partitions):
    """Stops each broker as soon as the previous one has its leaders back. Idle time would lower the p99."""
    cluster.create(partitions)
    cluster.start_producers()
    began = time.time()
    for broker in cluster.brokers:
        leaders = cluster.states()[broker.id]["leader_count"]
        cluster.step(f"stop {broker.id}")
        terminate_all([broker.process], timeout_s=60)
        cluster.step(f"start {broker.id}")
        broker.start()
        cluster.wait("the broker", broker.is_ready)
        cluster.step(f"ready {broker.id}")
        cluster.wait("the leaders to return", lambda: cluster.states()[broker.id]["leader_count"] >= 0.95 * leaders)
        cluster.command("cluster", "wait")
    ended = cluster.step("end")
    cluster.report_latency(f"rolling restart of {partitions:,} partitions in {ended - began:.0f} s", began, ended, limit_ms=100)


def sick_broker(cluster):
    """Lets the controller's broker run for 100 of every 400 ms."""
    cluster.create(partitions=6)
    cluster.start_producers()
    process = cluster.brokers[cluster.brokers[0].call("cluster")["controller_id"] - 1].process
    began = cluster.step("sick")
    while time.time() < began + DEMOTION_S + HEALTHY_S:
        process.send_signal(signal.SIGSTOP)
        time.sleep(0.3)
        process.send_signal(signal.SIGCONT)
        time.sleep(0.1)
    cluster.report_latency(f"sick broker after {DEMOTION_S} s", began + DEMOTION_S, cluster.step("end"))


def bare_copy_bytes_per_s(directory):
    """The rate of a durable file copy on the brokers' disk, without the page cache."""
    source, target, options = directory / "source", directory / "target", ["bs=4M", "count=128", "oflag=direct", "conv=fsync"]
    run("dd", "if=/dev/urandom", f"of={source}", "iflag=fullblock", *options)
    began = time.monotonic()
    run("dd", f"if={source}", f"of={target}", "iflag=direct", *options)
    rate = target.stat().st_size / (time.monotonic() - began)
    source.unlink()
    target.unlink()
    return rate


def scale_out(cluster):
    cluster.create(partitions=48)
    if ARGUMENTS.copy_rate:
        cluster.command("cluster", "config", "set", f"replica_copy_bytes_per_s={ARGUMENTS.copy_rate}")
    cluster.command("bench", "publish", f"--topic={TOPIC}", "--rate=100000", "--batch-bytes=100000", "--warm-up-seconds=0",
                    f"--seconds={ARGUMENTS.fill_seconds}")
    disk_rate, operator = bare_copy_bytes_per_s(cluster.directory), cluster.brokers[0]
    cluster.start_producers()
    cluster.add_brokers()
    added = [broker.id for broker in cluster.brokers[3:]]

    def sizes():
        return [broker["before"]["bytes"] for broker in operator.call("cluster/rebalance/plan")["brokers"]]

    def copied_bytes():
        return sum(broker.totals("corelog_replica_copy_bytes_total")[0] for broker in cluster.brokers)

    def move(label, minimum, changes, is_done):
        copied, began = copied_bytes(), cluster.step(label)
        for change in changes:
            operator.call("cluster/changes", **change)
        cluster.wait(label, is_done)
        ended = cluster.step("end")
        compare_ratio(f"{label}: duration against a file copy, s", minimum / disk_rate, ended - began, 2)
        compare_ratio(f"{label}: copied against the minimum, MB", minimum / 1e6, (copied_bytes() - copied) / 1e6, 1.1)
        usage = sizes()
        mean = statistics.mean(usage)
        farthest = max(usage, key=lambda size: abs(size - mean))
        compare(f"{label}: least even broker against the mean, MB", mean / 1e6, farthest / 1e6, "0.9 to 1.1", abs(farthest - mean) <= mean / 10)
        cluster.report_latency(label, began, ended)

    cluster.wait("the new brokers to take part", lambda: len(sizes()) == 6)
    move("3 to 6 brokers", sum(sizes()) / 2, [dict(change="rebalance")], lambda: operator.call("cluster/rebalance")["state"] == "idle")
    move("6 to 3 brokers", sum(sizes()[3:]), [dict(change="decommission", broker=broker) for broker in added],
         lambda: all(state["decommission_waits_for"] == [] for broker, state in cluster.states().items() if broker in added))


SCENARIOS = {
    "restart": lambda cluster: rolling_restart(cluster, partitions=6),
    "restart-many": lambda cluster: rolling_restart(cluster, ARGUMENTS.partitions),
    "sick": sick_broker,
    "scale-out": scale_out,
}

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("--directory", type=pathlib.Path, required=True, help="directory on the disk under test")
parser.add_argument("--corelog", type=pathlib.Path, default=ROOT / "target/release/corelog", help="the binary to measure")
parser.add_argument("--clients", type=pathlib.Path, default=ROOT / "target/clients/bin", help="the launchers of tests/clients/install")
parser.add_argument("--only", nargs="+", choices=SCENARIOS, default=list(SCENARIOS))
parser.add_argument("--cores", type=int, default=1, help="cores per broker")
parser.add_argument("--rate", type=int, default=200, help="records per second of each client")
parser.add_argument("--partitions", type=int, default=2000, help="partitions of restart-many")
parser.add_argument("--fill-seconds", type=int, default=10, help="duration of the publishes before the scale-out, at up to 100 MB/s")
parser.add_argument("--copy-rate", help="replica_copy_bytes_per_s of the scale-out, such as 50MiB")
ARGUMENTS = parser.parse_args()

header("measurement", "baseline", "result", "ratio")
for scenario in ARGUMENTS.only:
    with Cluster(ARGUMENTS.directory / scenario) as zones:
        SCENARIOS[scenario](zones)
sys.exit(1 if missed else 0)
