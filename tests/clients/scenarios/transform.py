"""Consume-transform-produce yields every result once, whichever step the worker or a broker is killed at."""

import json
import select
import subprocess
import time

from cluster import PARTITIONS, PROGRAMS, TIMEOUT_S, assert_equal, kill, launch
from processes import progress, run

STEPS = ["consumed", "produced", "offsets-sent", "committed"]
NAME = "transformer"


class Worker:
    """The `transform` command of a driver, which stops after each step until it gets an instruction."""

    def __init__(self, cluster, client):
        self.process = launch(client, "transform", cluster.brokers, "input", "output", NAME,
                              stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        self.step = None

    def instruct(self, instruction):
        self.process.stdin.write(f"{instruction}\n".encode())

    def advance(self, instruction="continue"):
        """Returns the next step that the worker completes, or None if it exits."""
        if self.step:
            self.instruct(instruction)
        assert select.select([self.process.stdout], [], [], TIMEOUT_S)[0], f"the worker hangs after the step {self.step}"
        self.step = json.loads(self.process.stdout.readline() or "{}").get("step")
        return self.step

    def run_until(self, step):
        for _ in range(20):
            assert self.advance(), f"the worker exited before the step {step}"
            if self.step == step:
                return
        raise AssertionError(f"the worker did not reach the step {step} in 20 steps")


def transform(cluster, client):
    is_quick = cluster.size == 1
    cluster.create("input")
    cluster.create("output")
    records = []

    def publish(count):
        numbers = range(len(records), len(records) + count)
        records.extend((number % PARTITIONS, f"key-{number % 12}", f"value-{number}") for number in numbers)
        cluster.publish("input", records[-count:])

    publish(90 if is_quick else 450)
    worker = Worker(cluster, client)
    # A delay kills the worker at a varying point of its commit.
    delays_s = [0.002] if is_quick else [0, 0.001, 0.003, 0.01, 0.03]
    for step, delay_s in [(step, None) for step in STEPS] + [("offsets-sent", delay_s) for delay_s in delays_s]:
        worker.run_until(step)
        progress(f"killing the worker after the step {step}" if delay_s is None else f"killing the worker {delay_s} s into its commit")
        if delay_s is not None:
            worker.instruct("continue")
            time.sleep(delay_s)
        kill(worker.process)
        worker = Worker(cluster, client)

    worker.run_until("produced")
    assert worker.advance("abort") == "aborted"

    # Each broker fails during a transaction, so the coordinators of the group and of the transaction do.
    for step in ["offsets-sent"] if is_quick else STEPS[:-1]:
        for index in range(cluster.size):
            worker.run_until(step)
            with cluster.broker_killed(index):
                # franz-go can fail with a dial error before the failover has completed. An application then restarts.
                while client == "franz-go" and worker.advance() not in (None, "committed"):
                    pass
                if worker.step is None:
                    progress("restarting the worker, which has exited")
                    worker = Worker(cluster, client)
                if worker.step != "committed":
                    worker.run_until("committed")

    if not is_quick:
        for step in ("produced", "offsets-sent"):
            progress(f"fencing a worker after the step {step}")
            worker.run_until(step)
            zombie, worker = worker, Worker(cluster, client)
            worker.run_until("committed")
            while zombie.advance() not in (None, "aborted"):
                assert zombie.step != "committed", "a fenced worker committed"
            kill(zombie.process)

    first_epoch = producer_epoch(cluster) if client == "java" else None
    publish(30)
    while cluster.committed(NAME, "input") != [len(records) // PARTITIONS] * PARTITIONS:
        worker.run_until("committed")
    if client == "java":
        assert producer_epoch(cluster) >= first_epoch + 3, "the client does not use an epoch per transaction (KIP-890)"
    kill(worker.process)

    cluster.wait_for_transactions("output")
    results = [(record.partition(), record.key().decode(), record.value().decode()) for record in cluster.read("output")]
    expected = [(partition, key, value.upper()) for partition, key, value in sorted(records, key=lambda record: record[0])]
    assert_equal("the committed results", results, expected)
    assert len(cluster.read("output", "read_uncommitted")) > len(results), "no transaction was aborted"


def producer_epoch(cluster):
    table = run(PROGRAMS / "kafka-tool", "org.apache.kafka.tools.TransactionsCommand", "--bootstrap-server", cluster.brokers,
                "describe", "--transactional-id", NAME)
    return int(dict(zip(*map(str.split, table.splitlines())))["ProducerEpoch"])
