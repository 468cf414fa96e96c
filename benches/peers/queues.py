"""The systems as work queues, and the situations in which ../delivery.py compares them.

A message's value is `NUMBER WORK_MS ok|poison PADDING`. Every worker has the same handler: it sleeps for WORK_MS,
appends `NUMBER UNIX_TIME_US` to the worker's log with one system call, and then fails if the message is poison.
A group has the name of its topic.
"""

import collections
import contextlib
import itertools
import os
import pathlib
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import time

import kafka
import pulsar
import systems
from deliveries import Message, check, healthy
from processes import HERE, INSTALLED, progress, run, start, terminate_all, wait_for

WORKERS, CONCURRENCY, PARTITIONS, ATTEMPTS = 2, 64, 6, 3
VALUE_BYTES, KEYS, POISON_MESSAGES = 100, 10_000, 100_000
STREAM_RATE, STREAM_KEYS, STREAM_S, WORK_MS = 1_000, 1_000, 3, 10
# Messages count as lost after this long without a call of a handler. It exceeds every system's failure timeout.
SILENCE_S = 60
STARTED = time.monotonic()
TOPICS = (f"work-{number}" for number in itertools.count())


class Queue:
    """Adds workers to a system."""

    # Replaces the default of another system's timeout for a dead worker, to shorten a smoke test.
    failure_timeout_s = None
    # The multiple of the warm-up time that the system gets. Only a JVM needs any.
    warm_up_share = 0
    # A slower system gets fewer messages, so that its rounds also take a few seconds.
    backlog_messages, busy_key_messages = 200_000, 100_000
    # The longest wait of a failed message for its next attempt.
    retry_delay_s = 1

    def add_topic(self, topic, partitions):
        self.topics[topic] = partitions
        wait_for(f"{self.title}: topic {topic}", lambda: self.try_create(topic), self.processes, interval_s=0.5)

    def publisher(self, topic):
        return [self.corelog, "publish", topic, "--key-delimiter=:", "--linger=0", f"--bootstrap={self.bootstrap()}"]

    def start_publisher(self, topic, _is_backlog):
        """Returns a process that publishes the lines KEY:VALUE of its input."""
        return start(self.publisher(topic), os.devnull, stdin=subprocess.PIPE, stderr=None, text=True)

    def stop_publisher(self, publisher):
        """Returns whether all messages were acknowledged."""
        return self.drain([publisher])

    def start_worker(self, topic, log, concurrency):
        with open(log, "a") as output:
            return start(self.worker(topic, concurrency), os.devnull, stdout=output, stderr=None)

    def stop_workers(self, workers):
        terminate_all(workers)


class Corelog(Queue, systems.Corelog):
    topic_settings = {"corelog.order": "key", "corelog.retry.max.attempts": ATTEMPTS}
    retry_delay_s = 2

    def worker(self, topic, concurrency):
        return [self.corelog.parent / "examples/share_workers", self.bootstrap(), topic, concurrency]


class JavaQueue(Queue):
    """Keeps the JVMs of its clients from one topic to the next, so that they stay warm."""

    warm_up_share = 1

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.clients, self.idle_workers = [], []

    def start_client(self, *arguments):
        command = ["java", "-Xms512m", "-Xmx512m", *arguments]
        self.clients.append(start(command, os.devnull, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=None, text=True))
        return self.clients[-1]

    def start_worker(self, topic, log, concurrency):
        worker = self.idle_workers.pop() if self.idle_workers else self.start_client(*self.worker(concurrency))
        print(topic, log, file=worker.stdin, flush=True)
        return worker

    def stop_workers(self, workers):
        alive = [worker for worker in workers if worker.poll() is None]
        for worker in alive:
            print("stop", file=worker.stdin, flush=True)
        self.idle_workers += [worker for worker in alive if worker.stdout.readline()]

    def stop(self):
        # The data is discarded, and a broker would take many seconds to hand over its partitions.
        terminate_all([*self.clients, *self.processes], timeout_s=0)


class ShareGroup(JavaQueue, systems.Kafka):
    name, title = "share", "Kafka share group"
    # The largest window that Kafka allows. The other settings only shorten the wait for an assignment to both workers.
    broker_settings = {
        "group.share.partition.max.record.locks": 10_000, "group.share.max.partition.max.record.locks": 10_000,
        "group.share.heartbeat.interval.ms": 500, "group.share.min.heartbeat.interval.ms": 500,
        "group.initial.rebalance.delay.ms": 500,
    }
    classes = INSTALLED / "workers/classes"
    libraries = "kafka"

    def install(self):
        versions, libraries = super().install(), kafka.install_libraries("workers")
        run("javac", "-proc:none", "-d", self.classes, "-cp", f"{kafka.PROGRAMS}/libraries/*:{libraries}/*", *HERE.glob("workers/*.java"))
        (jar,) = libraries.glob("parallel-consumer-core-*.jar")
        return versions | {"Parallel Consumer": jar.stem.rpartition("-")[2]}

    def client_settings(self):
        return []

    def worker(self, concurrency):
        # With a fixed buffer size, the Parallel Consumer would log a warning in every round of its control loop.
        return ["-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", f"{self.classes}:{kafka.install_libraries(self.libraries)}/*",
                "Workers", self.name, self.bootstrap(), concurrency, ATTEMPTS, *self.client_settings()]


class ParallelConsumer(ShareGroup):
    name, title = "parallel", "Parallel Consumer"
    # It runs with the Kafka client that it was released with.
    libraries = "workers"
    # Its brokers are already warm.
    warm_up_share = 0.25
    backlog_messages = 100_000
    # Its control loop sleeps for a millisecond between two messages of a key.
    busy_key_messages = 2_000

    def client_settings(self):
        return [f"session.timeout.ms={self.failure_timeout_s * 1000}"] if self.failure_timeout_s else []


class KeyShared(JavaQueue, systems.System):
    name, title = "pulsar", "Pulsar Key_Shared"
    java = [*pulsar.JVM, "-cp", pulsar.CLASS_PATH, "KeyShared"]
    warm_up_share = 1.5

    def install(self):
        return {"Apache Pulsar": pulsar.install()}

    def start_cluster(self, directory, cpus):
        self.brokers = pulsar.Pulsar(directory, cpus)
        self.processes = self.brokers.processes
        self.brokers.start_cluster()
        self.producer = self.start_client(*self.java, "publish", self.brokers.url)

    def add_topic(self, topic, partitions):
        self.brokers.create(topic, partitions)

    def delete(self, topic):
        self.brokers.delete(topic)

    def start_publisher(self, topic, is_backlog):
        print(topic, "backlog" if is_backlog else "stream", file=self.producer.stdin, flush=True)
        return self.producer

    def stop_publisher(self, publisher):
        print("stop", file=publisher.stdin, flush=True)
        return bool(publisher.stdout.readline())

    def worker(self, concurrency):
        return [*self.java, "work", self.brokers.url, concurrency, ATTEMPTS]


class JetStream(Queue, systems.Nats):
    title, settings = "NATS JetStream", {}
    backlog_messages = 100_000

    def add_topic(self, topic, _partitions):
        self.create(topic, 1)

    def publisher(self, topic):
        return self.streams("publish-lines", topic)

    def worker(self, topic, concurrency):
        return [*self.streams("work", topic), f"--concurrency={concurrency}", f"--attempts={ATTEMPTS}",
                f"--ack-wait={self.failure_timeout_s or 0}s"]


# The queues of one list use the same brokers.
CLUSTERS = [[Corelog], [ShareGroup, ParallelConsumer], [KeyShared], [JetStream]]


class Trial(contextlib.ExitStack):
    """A new topic with a publisher, and the workers that consume it."""

    def __init__(self, queue, work_ms, partitions=PARTITIONS, is_backlog=False):
        super().__init__()
        self.queue, self.work_ms, self.topic = queue, work_ms, next(TOPICS)
        self.messages, self.workers, self.logs = [], [], []
        # In memory, so that a handler never waits for the brokers' disk.
        self.directory = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
        queue.add_topic(self.topic, partitions)
        self.callback(queue.delete, self.topic)
        self.callback(queue.stop_workers, self.workers)
        self.publisher = queue.start_publisher(self.topic, is_backlog)

    def publish(self, messages):
        for message in messages:
            value = f"{len(self.messages)} {self.work_ms} {'poison' if message.is_poison else 'ok'} "
            self.publisher.stdin.write(f"{message.key}:{value.ljust(VALUE_BYTES, 'x')}\n")
            self.messages.append(message)
        self.publisher.stdin.flush()

    def finish_publishing(self):
        if not self.queue.stop_publisher(self.publisher):
            sys.exit(f"{self.queue.title}: the publisher failed")

    def start_workers(self, count=WORKERS, concurrency=CONCURRENCY):
        for index in range(count):
            self.logs.append(self.directory / str(index))
            self.logs[-1].touch()
            self.workers.append(self.queue.start_worker(self.topic, self.logs[-1], concurrency))

    def stream(self, seconds):
        """Publishes at a fixed rate, and returns the numbers of the messages."""
        first, started = len(self.messages), time.time()
        for index in range(int(seconds * STREAM_RATE)):
            due = started + index / STREAM_RATE
            time.sleep(max(0, due - time.time()))
            self.publish([Message(random.randrange(STREAM_KEYS), due_us=int(due * 1e6))])
        return range(first, len(self.messages))

    def start_stream(self):
        """Starts the workers, and publishes until each has joined and they have had time to catch up."""
        self.start_workers()
        wait_for(f"{self.queue.title}: every worker to get a message",
                 lambda: self.stream(0.5) and all(log.stat().st_size for log in self.logs), self.workers, interval_s=0)
        self.stream(2)

    def read_logs(self):
        # A read can see part of a concurrent write.
        return b"".join(text[:text.rfind(b"\n") + 1] for text in map(pathlib.Path.read_bytes, self.logs))

    def check(self, quiet_s=0.5):
        """Waits until the healthy messages are handled and the workers have been quiet for `quiet_s`, then checks the logs."""
        size, active_at = 0, time.monotonic()
        while (silent_s := time.monotonic() - active_at) < SILENCE_S:
            # The logs are parsed only while the workers are quiet, because that takes CPU time from them.
            if size != (size := sum(log.stat().st_size for log in self.logs)):
                active_at = time.monotonic()
            elif silent_s > quiet_s and set(map(int, self.read_logs().split()[::2])).issuperset(healthy(self.messages)):
                break
            if any(worker.poll() not in (None, -signal.SIGKILL) for worker in self.workers):
                sys.exit(f"{self.queue.title}: a worker failed")
            time.sleep(0.25)
        return check(self.messages, self.read_logs())

    def latencies_ms(self, numbers, finished_us):
        return sorted((finished_us[number] - self.messages[number].due_us) / 1000 for number in numbers if number in finished_us)


def backlog(count, keys=KEYS, poison_percent=0):
    """Returns messages with random keys. They are the same in every call."""
    generator = random.Random(0)
    return [Message(generator.randrange(keys), number % 100 < poison_percent) for number in range(count)]


def drain(queue, messages, work_ms=0, partitions=PARTITIONS, **workers):
    """Publishes, then starts the workers. Returns the healthy messages per second from the first call on, and the counts."""
    has_poison = any(message.is_poison for message in messages)
    with Trial(queue, work_ms, partitions, is_backlog=True) as trial:
        trial.publish(messages)
        trial.finish_publishing()
        trial.start_workers(**workers)
        finished_us, counts = trial.check(quiet_s=queue.retry_delay_s + 0.75 if has_poison else 0.25)
    times = [finished_us[number] for number in healthy(messages) if number in finished_us]
    return len(times) * 1e6 / (max(times) - min(finished_us.values())), counts


def healthy_stream(queue, rounds, seconds):
    """Returns for each round the p99 and the median of the milliseconds from a publish to the end of its handler.

    The rounds are consecutive parts of one stream, whose counts are returned as well.
    """
    with Trial(queue, WORK_MS) as trial:
        trial.start_stream()
        measured = [trial.stream(seconds) for _ in range(rounds)]
        trial.finish_publishing()
        finished_us, counts = trial.check()
    latencies = [trial.latencies_ms(numbers, finished_us) for numbers in measured]
    return [(each[len(each) * 99 // 100], each[len(each) // 2]) for each in latencies], counts


@contextlib.contextmanager
def killed_worker(queue, results):
    """Kills the busier worker during a stream. Most systems then wait for a timeout, so the result is taken on exit.

    Adds the longest wait of a message in seconds, and the counts, to `results`.
    """
    with Trial(queue, WORK_MS) as trial:
        trial.start_stream()
        before = trial.stream(1)
        _, victim = max(zip(trial.logs, trial.workers), key=lambda pair: pair[0].stat().st_size)
        victim.kill()
        after = trial.stream(2)
        trial.finish_publishing()
        yield
        finished_us, counts = trial.check()
    results["kill"] = [logged(queue, "kill", (trial.latencies_ms([*before, *after], finished_us)[-1] / 1000, counts))]


def logged(queue, name, trial):
    progress(f"{time.monotonic() - STARTED:.0f} s, {queue.title}, {name}: {trial[0]} {dict(+trial[1])}")
    return trial


def backlogs(queue, is_quick):
    """Returns the messages of each situation that drains a backlog."""
    divisor = 20 if is_quick else 1
    return {
        "backlog": backlog(queue.backlog_messages // divisor),
        "busy key": backlog(queue.busy_key_messages // divisor, keys=1),
        "poison": backlog(POISON_MESSAGES // divisor, poison_percent=1),
    }


def warm_up(queue, seconds, is_quick):
    """Repeats the situations, and most often the backlog, for the system's share of `seconds`."""
    queue.failure_timeout_s = 6 if is_quick else None
    deadline, messages = time.monotonic() + seconds * queue.warm_up_share, backlogs(queue, is_quick)
    for name in itertools.cycle(["backlog", "stream", "poison", "busy key", *["backlog"] * 4]):
        if time.monotonic() >= deadline:
            return
        logged(queue, f"{name} (warm-up)", healthy_stream(queue, 1, STREAM_S) if name == "stream" else drain(queue, messages[name]))


def measure(queue, rounds, is_quick):
    """Returns a list of (result, counts) for each repeated situation."""
    latencies, counts = logged(queue, "stream", healthy_stream(queue, rounds, 1 if is_quick else STREAM_S))
    results = collections.defaultdict(list, stream=[(latency, counts) for latency in latencies])
    for name, messages in [*backlogs(queue, is_quick).items()] * rounds:
        results[name].append(logged(queue, name, drain(queue, messages)))
    return results


def rows(results):
    """Returns the cells of each row: a system, a value to plot or None, and a text.

    A cell has the median of the rounds, and the faults of the round that had the most.
    """
    def faults(trials):
        lost, duplicated = (max(counts[name] for _, counts in trials) for name in ("lost", "duplicated"))
        reordered = max(counts["out_of_order"] / counts["published"] for _, counts in trials)
        texts = [(lost, f"{lost:,} lost"), (duplicated, f"{duplicated:,} duplicated"), (reordered, f"{100 * reordered:.2g}% out of order")]
        return "".join(f"; {text}" for count, text in texts if count)

    def latency(trials):
        p99, median = map(statistics.median, zip(*(result for result, _ in trials)))
        return p99, f"{p99:.0f} (median {median:.0f}){faults(trials)}"

    def poison(counts):
        successors = f"{counts['held']:,} later messages wait" if counts["held"] else "its key continues"
        return None, f"{counts['poison_attempts'] / counts['poison']:.2g} attempts; {successors}"

    def rate(trials):
        median = statistics.median(result for result, _ in trials)
        return median, f"{float(f'{median:.3g}'):,.0f}{faults(trials)}"

    def wait(trials):
        seconds = trials[0][0]
        return seconds, f"{seconds:.1f}{faults(trials)}"

    cells = {
        "Healthy stream: p99 latency, ms": lambda of: latency(of["stream"]),
        "Backlog: messages/s": lambda of: rate(of["backlog"]),
        "One busy key: messages/s": lambda of: rate(of["busy key"]),
        "1% poison: messages/s of the other keys": lambda of: rate(of["poison"]),
        "What becomes of the poison": lambda of: poison(of["poison"][-1][1]),
        "Killed worker: longest wait, s": lambda of: wait(of["kill"]),
    }
    return {label: [(system, *cell(of)) for system, of in results.items()] for label, cell in cells.items()}


def table(results):
    lines = [["", *results], ["---"] * (len(results) + 1)]
    lines += [[label, *(text for _, _, text in cells)] for label, cells in rows(results).items()]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def panels(results):
    """The rows that can be plotted."""
    return {label: cells for label, cells in rows(results).items() if cells[0][1] is not None}
