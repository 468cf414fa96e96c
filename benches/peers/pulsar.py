"""Installs Apache Pulsar from Maven Central and runs it locally, tuned for a Key_Shared subscription.

The settings of the clients are in pulsar/KeyShared.java.
"""

import json
import subprocess
import urllib.request
from collections.abc import Mapping
from http import HTTPStatus
from pathlib import Path
from urllib.error import HTTPError

import kafka
from processes import HERE, INSTALLED, free_ports, is_listening, run, start, wait_for

HOST, CLUSTER, TOPICS = "127.0.0.1", "peers", "persistent/public/default"
CLASSES = INSTALLED / "pulsar/classes"
CLASS_PATH = f"{CLASSES}:{INSTALLED}/pulsar/libraries/*"
OPENED = ["io", "lang", "nio", "util", "util.zip"]
JVM = [
    # Pulsar's start script grants the same access. Without it, checksums and buffers take slower paths.
    *(f"--add-opens=java.base/java.{package}=ALL-UNNAMED" for package in OPENED),
    *(f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in ("sun.net", "sun.nio.ch", "jdk.internal.misc")),
    "--add-opens=java.base/jdk.internal.platform=ALL-UNNAMED",
    "--add-opens=java.management/sun.management=ALL-UNNAMED",
    "--enable-native-access=ALL-UNNAMED",
    "--sun-misc-unsafe-memory-access=allow",
    "-Dio.netty.tryReflectionSetAccessible=true",
    # The script's ZGC collects concurrently, which takes CPU time from the other processes of a small machine.
    "-XX:+UseParallelGC",
    # Netty would otherwise record a stack trace for a sample of its buffers.
    "-Dio.netty.leakDetection.level=disabled",
    # The bookies register through Pulsar's metadata store.
    "-Dbookkeeper.metadata.bookie.drivers=org.apache.pulsar.metadata.bookkeeper.PulsarMetadataBookieDriver",
    "-Dbookkeeper.metadata.client.drivers=org.apache.pulsar.metadata.bookkeeper.PulsarMetadataClientDriver",
    "-Djava.net.preferIPv4Stack=true",
    # Only errors are logged.
    "-Dslf4j.provider=org.slf4j.simple.SimpleServiceProvider",
    "-Dslf4j.internal.verbosity=error",
    "-Djava.util.logging.config.file=/dev/null",
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
]
# Kafka's heap of 1 GB for each broker and each bookie. Their caches are in direct memory.
MEMORY = ["-Xms6g", "-Xmx6g", "-XX:MaxDirectMemorySize=6g"]

BROKER: dict[str, object] = {
    # Like the other systems: three replicas, of which two acknowledge.
    "managedLedgerDefaultEnsembleSize": 3,
    "managedLedgerDefaultWriteQuorum": 3,
    "managedLedgerDefaultAckQuorum": 2,
    # A redelivery omits the acknowledged messages of a batch.
    "acknowledgmentAtBatchIndexLevelEnabled": "true",
    # Fewer and larger reads and writes than with the default of 100 entries.
    "dispatcherMaxReadBatchSize": 5_000,
    # Saves a handover between threads for each read.
    "dispatcherDispatchMessagesInSubscriptionThread": "false",
    # No limit stops the dispatcher while one worker is behind, or while acknowledgments are being grouped.
    "maxUnackedMessagesPerConsumer": 0,
    "maxUnackedMessagesPerSubscription": 0,
    "keySharedLookAheadMsgInReplayThresholdPerConsumer": 20_000,
    "keySharedLookAheadMsgInReplayThresholdPerSubscription": 40_000,
    # The backlog stays in the broker's cache, as Kafka's stays in the page cache. The default is one second.
    "managedLedgerCacheSizeMB": 512,
    "managedLedgerCacheEvictionTimeThresholdMillis": 60_000,
    "managedLedgerCursorBackloggedThreshold": 1_000_000,
    # The cache has room to spare, and need not be searched for old entries every 10 ms.
    "managedLedgerCacheEvictionIntervalMs": 1_000,
    # By default, a reader at the end of a topic waits 10 ms before it asks to be notified.
    "managedLedgerNewEntriesCheckDelayInMillis": 0,
    # Statistics and features that the comparison does not use.
    "managedLedgerTraceTaskExecution": "false",
    "topicLevelPoliciesEnabled": "false",
    "systemTopicEnabled": "false",
    # No topic moves to another broker during a measurement.
    "loadBalancerSheddingEnabled": "false",
    "loadBalancerAutoBundleSplitEnabled": "false",
    # A topic that is being deleted is not created again.
    "allowAutoTopicCreation": "false",
}
BOOKIE: dict[str, object] = {
    # Like corelog, a bookie syncs a message before it acknowledges it. This is the default.
    "journalSyncData": "true",
    # The values of the bookkeeper.conf that Pulsar ships, which are faster than BookKeeper's own defaults.
    "ledgerStorageClass": "org.apache.bookkeeper.bookie.storage.ldb.DbLedgerStorage",
    "journalMaxGroupWaitMSec": 1,
    "numAddWorkerThreads": 0,
    "flushInterval": 60_000,
    # The write cache holds a whole backlog, and serves reads from memory without a handover between threads.
    "dbStorage_writeCacheMaxSizeMb": 256,
    "dbStorage_readAheadCacheMaxSizeMb": 64,
    "numReadWorkerThreads": 0,
    # The disk may be shared with other data.
    "diskUsageThreshold": 0.999,
    "diskUsageWarnThreshold": 0.998,
    "diskUsageLwmThreshold": 0.998,
}


def install() -> str:
    """Installs the pinned Pulsar version if necessary, compiles the programs in pulsar/, and returns the version."""
    (broker,) = kafka.install_libraries("pulsar").glob("pulsar-broker-[0-9]*.jar")
    run("javac", "-proc:none", "-d", CLASSES, "-cp", CLASS_PATH, HERE / "workers/Handler.java", *HERE.glob("pulsar/*.java"))
    return str(broker.stem.removeprefix("pulsar-broker-"))


def write_settings(path: Path, settings: Mapping[str, object]) -> Path:
    path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    return path


class Pulsar:
    """One ZooKeeper server, and for each list of `cpus` a broker and a bookie.

    The brokers and bookies use TCP as usual, but share a JVM. Separate ones would each compile the same code, which
    lengthens the warm-up on a small machine.
    """

    def __init__(self, directory: Path, cpus: list[list[int]]) -> None:
        self.directory, self.cpus = directory, cpus
        self.ports = [dict(zip(("broker", "web", "bookie"), free_ports(3), strict=True)) for _ in cpus]
        (self.zookeeper_port,) = free_ports(1)
        self.zookeeper = f"{HOST}:{self.zookeeper_port}"
        self.url, self.web_url = f"pulsar://{HOST}:{self.ports[0]['broker']}", f"http://{HOST}:{self.ports[0]['web']}"
        self.processes: list[subprocess.Popen[bytes]] = []

    def start_cluster(self) -> None:
        """Starts the processes and waits until the brokers are ready."""
        self.start_metadata_store()
        command = ["java", *JVM, *MEMORY, "-cp", CLASS_PATH, "Brokers", *map(self.configure_broker, range(len(self.cpus)))]
        self.processes.append(start(command, self.directory / "log", set().union(*self.cpus), cwd=self.directory))
        for ports in self.ports:
            wait_for(f"Pulsar in {self.directory}", lambda port=ports["broker"]: is_listening(port), self.processes, 300)
        wait_for("the Pulsar brokers to register", self.all_brokers_joined, self.processes, interval_s=0.5)

    def start_metadata_store(self) -> None:
        # No message passes through these programs, so they only need to start quickly.
        java = ["java", *JVM, "-XX:TieredStopAtLevel=1", "-Xmx256m", "-cp", CLASS_PATH]
        settings = {
            "dataDir": self.directory / "zookeeper",
            "clientPortAddress": HOST,
            "clientPort": self.zookeeper_port,
            "admin.enableServer": "false",
        }
        path = write_settings(self.directory / "zookeeper.conf", settings)
        command = [*java, "org.apache.zookeeper.server.ZooKeeperServerMain", path]
        self.processes.append(start(command, self.directory / "zookeeper.log"))
        wait_for("ZooKeeper", lambda: is_listening(self.zookeeper_port), self.processes)
        options = [f"--cluster={CLUSTER}", f"--metadata-store=zk:{self.zookeeper}", f"--web-service-url={self.web_url}"]
        run(
            *java, "org.apache.pulsar.PulsarClusterMetadataSetup", *options, f"--configuration-metadata-store=zk:{self.zookeeper}"
        )

    def configure_broker(self, index: int) -> Path:
        directory, ports = self.directory / f"broker-{index + 1}", self.ports[index]
        directory.mkdir()
        broker = BROKER | {
            "clusterName": CLUSTER,
            "metadataStoreUrl": f"zk:{self.zookeeper}",
            "bindAddress": HOST,
            "advertisedAddress": HOST,
            "brokerServicePort": ports["broker"],
            "webServicePort": ports["web"],
        }
        bookie = BOOKIE | {
            "metadataServiceUri": f"metadata-store:zk:{self.zookeeper}",
            "journalDirectories": directory / "journal",
            "ledgerDirectories": directory / "ledgers",
            # A bookie listens on all addresses unless it is given an interface.
            "listeningInterface": "lo",
            "allowLoopback": "true",
            "advertisedAddress": HOST,
            "bookiePort": ports["bookie"],
        }
        write_settings(directory / "broker.conf", broker)
        write_settings(directory / "bookie.conf", bookie)
        return directory

    def all_brokers_joined(self) -> bool:
        try:
            return len(json.loads(self.call("GET", f"brokers/{CLUSTER}"))) == len(self.ports)
        except OSError:
            return False

    def call(self, method: str, path: str, body: object = None) -> bytes:
        url, data = f"{self.web_url}/admin/v2/{path}", None if body is None else json.dumps(body).encode()
        while True:
            request = urllib.request.Request(url, data, {"content-type": "application/json"}, method=method)
            try:
                with urllib.request.urlopen(request, timeout=60) as response:
                    return bytes(response.read())
            except HTTPError as error:
                # Another broker owns the topic, and urllib does not redirect a PUT or a DELETE.
                if error.code != HTTPStatus.TEMPORARY_REDIRECT:
                    raise
                url = error.headers["location"]

    def create(self, topic: str, partitions: int) -> None:
        """Creates a topic, and a subscription of the same name. A broker caches only what a subscription has yet to read."""
        self.call("PUT", f"{TOPICS}/{topic}/partitions", partitions)
        self.call("PUT", f"{TOPICS}/{topic}/subscription/{topic}")

    def delete(self, topic: str) -> None:
        self.call("DELETE", f"{TOPICS}/{topic}/partitions?force=true")
