"""A common interface to the systems under test: installation, startup, load generation and broker failure.

franz-go and `corelog bench` generate load over the Kafka protocol. `nats/` applies the same schedules to JetStream.
"""

import functools
import json
import os
import shutil
import subprocess
import time
import urllib.request

import kafka
import workloads
from processes import HERE, INSTALLED, try_run, terminate_all, free_ports, run, start, wait_for

PARTITIONS = 12
BROKERS = 3
# Timeout for partitions to accept records, including after a broker failure.
TIMEOUT_S = 90
# Retained bytes per topic and broker. Segments are as large as a partition's share, because Kafka syncs every segment that
# it closes. A broker therefore stores up to twice this amount per topic.
RETENTION_BYTES = 2_000_000_000


class System:
    """A cluster. `launches[i]` starts broker i on its existing data, and `processes[i]` is its process."""

    title = name = ""
    # The name of an earlier system whose brokers this one uses if both are measured.
    shares_brokers_with = None

    def __init__(self, corelog, count=BROKERS):
        self.corelog, self.count, self.processes, self.launches = corelog, count, [], []
        # Partition counts by topic name, and the indexes of the killed brokers.
        self.topics, self.killed = {}, []

    def pids(self):
        return [process.pid for process in self.processes if process.poll() is None]

    def launch(self):
        for start_one in self.launches:
            self.processes.append(start_one())

    def stop(self):
        terminate_all(self.processes)

    def load(self, kind, **options):
        """Runs the load generator and returns its parsed JSON output."""
        command = [*self.bench(), kind, "--broker-pid", ",".join(map(str, self.pids()))]
        for name, value in options.items():
            command += ["--" + name.replace("_", "-"), value]
        return json.loads(run(*command)) | {"command": " ".join(str(word) for word in command[1:])}

    def reset(self):
        """Restarts the killed brokers without waiting for them to catch up, and deletes the topics."""
        while self.killed:
            index = self.killed.pop()
            self.processes[index].wait()
            self.processes[index] = self.launches[index]()
        for topic in list(self.topics):
            self.delete(topic)

    def kill(self, index, topic):
        """Kills a broker with SIGKILL and returns the seconds until every partition acknowledges a new record."""
        waiting = self.publishers(topic)
        try:
            time.sleep(1)
            self.processes[index].kill()
            self.killed.append(index)
            started_at = time.monotonic()
            for process in waiting:
                process.stdin.write("after\n")
            if not self.drain(waiting):
                raise SystemExit(f"{self.title}: publish failed after broker {index + 1} had been killed")
            return time.monotonic() - started_at
        finally:
            terminate_all(waiting)

    def drain(self, publishers):
        """Waits for the publishers to exit and returns whether all their records were acknowledged."""
        try:
            for process in publishers:
                process.stdin.close()
            return not any([process.wait(TIMEOUT_S) for process in publishers])
        finally:
            terminate_all(publishers)


class KafkaProtocolSystem(System):
    """A system that is driven over the Kafka protocol."""

    topic_settings = {}

    def bench(self):
        return [self.corelog, "bench", "--json"]

    def load(self, kind, topic, **options):
        for name, flag, unit in (("seconds", "duration", "s"), ("warm_up_seconds", "warm_up", "s"), ("linger_ms", "linger", "ms")):
            if name in options:
                options[flag] = f"{options.pop(name)}{unit}"
        return super().load(kind, topic=topic, bootstrap=self.bootstrap(), **options)

    def keyed(self, topic, **options):
        """Runs one of the keyed workloads."""
        self.wait_for_leaders(topic)
        return workloads.measure(self.bootstrap(), self.pids(), len(self.pids()), topic=topic, **options)

    def wait_for_leaders(self, topic):
        workloads.load(self.bootstrap(), "wait", topic=topic, partitions=self.topics[topic], records=1)

    def create(self, topic, partitions=None):
        """Creates a topic for a keyed workload, or without `partitions` one for `corelog bench`."""
        self.topics[topic] = partitions or PARTITIONS
        wait_for(f"{self.title}: topic {topic}", lambda: self.try_create(topic), self.processes, interval_s=0.5)
        # Metadata propagates asynchronously, so wait until every partition has accepted a record.
        if partitions:
            self.wait_for_leaders(topic)
        else:
            wait_for(f"{self.title}: records for {topic}", lambda: self.drain(self.publishers(topic)), self.processes)

    def try_create(self, topic):
        """Creates the topic. Deletes it and returns False if a broker leads no partition, which would skew failover times."""
        size = RETENTION_BYTES // self.topics[topic]
        settings = {"retention.bytes": size, "segment.bytes": size} | self.topic_settings
        configs = ",".join(f"{name}={value}" for name, value in settings.items())
        command = [workloads.LOAD, f"--bootstrap={self.bootstrap()}", f"--topic={topic}"]
        output = try_run(*command, "--mode=add", f"--partitions={self.topics[topic]}", f"--settings={configs}")
        if not output.returncode and json.loads(output.stdout)["leaders"] == self.count:
            return True
        # A request that timed out may still have created the topic.
        try_run(*command, "--mode=delete")
        return False

    def delete(self, topic):
        del self.topics[topic]
        workloads.load(self.bootstrap(), "delete", topic=topic)

    def in_sync(self, topic):
        """Returns the smallest in-sync replica count of any partition, or None if kcat is not installed."""
        if not shutil.which("kcat"):
            return None
        output = json.loads(run("kcat", "-L", "-J", "-b", self.bootstrap(), "-t", topic))
        return min(len(partition["isrs"]) for partition in output["topics"][0]["partitions"])

    def publishers(self, topic):
        """Starts one publisher per partition. Each sends an initial record, then one record per input line."""
        command = [self.corelog, "publish", topic, "--linger", "0", "--bootstrap", self.bootstrap(), "--partition"]
        result = []
        for partition in range(PARTITIONS):
            process = start([*command, partition], os.devnull, stdin=subprocess.PIPE, text=True)
            process.stdin.write("before\n")
            process.stdin.flush()
            result.append(process)
        return result


class Corelog(KafkaProtocolSystem):
    name, title = "corelog", "corelog"
    settings = {}

    def install(self):
        return {"corelog": run(self.corelog, "--version").split()[-1]}

    def start_cluster(self, directory, cpus):
        secret = directory / "secret"
        secret.write_text(os.urandom(32).hex())
        # Each broker needs one port for the control plane, one per core and two for clients.
        ports = [free_ports(len(broker_cpus) + 3) for broker_cpus in cpus]
        self.kafka, self.http = [broker_ports[-1] for broker_ports in ports], [broker_ports[-2] for broker_ports in ports]
        for index, (broker_ports, broker_cpus) in enumerate(zip(ports, cpus)):
            sharing = cpus.count(broker_cpus)
            flags = {
                "data-dir": directory / f"broker-{index + 1}", "broker-id": index + 1, "zone": "abc"[index],
                "cores": max(1, len(broker_cpus) // sharing), "machine-share": f"{cpus[:index + 1].count(broker_cpus)}/{sharing}",
                "kafka-listen": f"127.0.0.1:{broker_ports[-1]}", "http-listen": f"127.0.0.1:{broker_ports[-2]}",
                "authentication": "optional",
            }
            if self.count > 1:
                flags |= {
                    "peer-listen": f"127.0.0.1:{broker_ports[0]}", "cluster-secret-file": secret,
                    "seed-brokers": f"127.0.0.1:{ports[0][0]}" if index else "",
                }
            words = [f"--{name}={value}" for name, value in flags.items()]
            env = {name: value for name, value in os.environ.items() if not name.startswith("CORELOG_")}
            command, log = [self.corelog, "serve", *words], directory / f"log-{index + 1}"
            self.launches.append(functools.partial(start, command, log, broker_cpus, env=env))
        self.launch()
        wait_for("the corelog cluster to form", self.all_brokers_joined, self.processes)
        run(self.corelog, "cluster", "wait", "--http", f"127.0.0.1:{self.http[0]}")

    def all_brokers_joined(self):
        try:
            for port in self.http:
                with urllib.request.urlopen(f"http://127.0.0.1:{port}/v1/cluster", timeout=2) as response:
                    if len(json.load(response)["brokers"]) < self.count:
                        return False
            return True
        except OSError:
            return False

    def bootstrap(self):
        return ",".join(f"127.0.0.1:{port}" for port in self.kafka)


class SyncedKafka(KafkaProtocolSystem):
    name, title = "kafka-synced", "Apache Kafka, each batch synced first"
    # kafka.py also replicates to all brokers and sets min.insync.replicas to a majority.
    broker_settings = {"log.segment.delete.delay.ms": 1000, "log.retention.check.interval.ms": 5000}
    topic_settings = {"flush.messages": 1}
    settings = broker_settings | topic_settings

    def install(self):
        java = try_run("java", "-version").stderr.splitlines()[0]
        return {"Apache Kafka": kafka.install(), "Java": java}

    def start_cluster(self, directory, cpus):
        self.attach(kafka.Kafka(directory, self.count, self.broker_settings, cpus=cpus))
        self.brokers.start_cluster()

    def attach(self, brokers):
        self.brokers, self.processes = brokers, brokers.processes
        self.launches = [functools.partial(brokers.start, index) for index in range(self.count)]

    def bootstrap(self):
        return self.brokers.bootstrap()


class Kafka(SyncedKafka):
    name, title = "kafka", "Apache Kafka, acknowledged before a sync"
    topic_settings, settings = {}, SyncedKafka.broker_settings
    # The two differ only in a topic setting, and a second set of JVMs would need its own warm-up.
    shares_brokers_with = SyncedKafka.name


class Nats(System):
    name, title = "nats", "NATS JetStream, each record synced first"
    settings = {"jetstream.sync_interval": "always"}
    programs = INSTALLED / "nats"

    def install(self):
        self.programs.mkdir(parents=True, exist_ok=True)
        run("go", "build", "-o", f"{self.programs}/", ".", "github.com/nats-io/nats-server/v2", cwd=HERE / "nats")
        client = run("go", "list", "-m", "github.com/nats-io/nats.go", cwd=HERE / "nats").split()[-1]
        server = run(self.programs / "nats-server", "--version").split()[-1]
        return {"NATS server": server, "NATS Go client": client}

    def start_cluster(self, directory, cpus):
        clients, peers = free_ports(self.count), free_ports(self.count)
        self.addresses = ",".join(f"nats://127.0.0.1:{port}" for port in clients)
        routes = ", ".join(f'"nats://127.0.0.1:{port}"' for port in peers)
        settings = "".join(f", {name.removeprefix('jetstream.')}: {value}" for name, value in self.settings.items())
        for index in range(self.count):
            server_dir = directory / f"server-{index + 1}"
            server_dir.mkdir()
            cluster = f'cluster {{ name: "peers", listen: "127.0.0.1:{peers[index]}", routes: [{routes}] }}\n'
            (server_dir / "nats.conf").write_text(
                f'server_name: "server-{index + 1}"\nlisten: "127.0.0.1:{clients[index]}"\n'
                f'jetstream {{ store_dir: "{server_dir}/data"{settings} }}\n' + (cluster if self.count > 1 else "")
            )
            command = [self.programs / "nats-server", "--config", server_dir / "nats.conf"]
            self.launches.append(functools.partial(start, command, server_dir / "log", cpus[index]))
        self.launch()

    def bench(self):
        return [self.programs / "nats"]

    def load(self, kind, topic, **options):
        """Translates the options so that the number of records in flight matches `corelog bench`."""
        if kind != "consume":
            batch_bytes, _ = options.pop("batch_bytes"), options.pop("linger_ms", None)
            options["in_flight"] *= max(1, batch_bytes // options["record_bytes"])
            options["rate"] = 0 if options.get("rate", "max") == "max" else options["rate"]
        return super().load(kind, topic=topic, partitions=PARTITIONS, bootstrap=self.addresses, **options)

    def keyed(self, topic, keys, linger_ms, buffered, group=None, **options):
        """Runs a keyed workload with the same number of records in flight. Records have no keys and are not batched."""
        if self.killed:
            # The publisher reports that it is ready once every stream has a leader.
            terminate_all(self.publishers(topic))
        result = super().load("round-trip" if group else "publish", topic=topic, bootstrap=self.addresses,
                              in_flight=buffered // options["producers"], **options)
        return result | {
            "records_per_s": result["arrivals"] / result["seconds"],
            "cpu_per_record": result["broker_cpu_s"] * 1e6 / result["arrivals"] / len(self.pids()),
        }

    def streams(self, command, topic):
        return [*self.bench(), command, "--topic", topic, "--partitions", self.topics[topic], "--bootstrap", self.addresses]

    def create(self, topic, partitions=PARTITIONS):
        self.topics[topic] = partitions
        command = [*self.streams("create", topic), "--replicas", self.count, "--max-bytes", RETENTION_BYTES // partitions]
        wait_for(f"{self.title}: streams {topic}", lambda: not try_run(*command).returncode, self.processes, interval_s=0.2)

    def delete(self, topic):
        run(*self.streams("delete", topic))
        del self.topics[topic]

    def in_sync(self, _topic):
        return None

    def publishers(self, topic):
        process = start(self.streams("failover", topic), os.devnull, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        process.stdout.readline()
        return [process]


# Measurement order. The first system's throughput determines the common rate for the latency comparison.
SYSTEMS = [SyncedKafka, Corelog, Kafka, Nats]
