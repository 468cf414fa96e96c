"""Kafka Connect in distributed mode, with Debezium, delivers every change of a PostgreSQL table at least once."""

import collections
import contextlib
import json
import os
import pathlib
import shutil
import signal
import tempfile
import urllib.request

from cluster import PARTITIONS, PROGRAMS, assert_equal, kill, launch, repeating, wait_for
from processes import free_ports, run, start, try_run

TOPIC = "shop.public.orders"
SNAPSHOT_ROWS = 200


@contextlib.contextmanager
def postgresql(port):
    """Runs a server, and yields a function that executes SQL."""
    programs = max(pathlib.Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
    # The server refuses to run as root, and another user may have no access to the scenario's directory.
    with tempfile.TemporaryDirectory() as data:
        options = {"cwd": data}
        if os.geteuid() == 0:
            shutil.chown(data, "postgres")
            options["user"] = "postgres"
        run(programs / "initdb", "--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8", "--locale=C", data, **options)
        server = start([programs / "postgres", "-D", data, "-p", port, "-k", data, "--wal_level=logical", "--fsync=off"],
                       "postgresql.log", **options)
        try:
            psql = [programs / "psql", "--no-psqlrc", "-At", "-h", data, "-p", port, "-U", "postgres", "-c"]
            wait_for("PostgreSQL", lambda: not try_run(*psql, "SELECT 1").returncode, server)
            yield lambda statements: run(*psql, statements)
        finally:
            server.send_signal(signal.SIGQUIT)
            server.wait()


def start_worker(cluster, port):
    settings = {
        "bootstrap.servers": cluster.brokers, "group.id": "connect", "listeners": f"http://127.0.0.1:{port}",
        "plugin.path": PROGRAMS.parent / "ecosystem/debezium", "plugin.discovery": "service_load",
        "offset.flush.interval.ms": 1_000, "scheduled.rebalance.max.delay.ms": 0,
    }
    settings |= {f"{kind}.storage.topic": f"connect-{kind}" for kind in ("config", "offset", "status")}
    for part in ("key", "value"):
        settings |= {f"{part}.converter": "org.apache.kafka.connect.json.JsonConverter", f"{part}.converter.schemas.enable": "false"}
    pathlib.Path("worker.properties").write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    return launch("connect", "org.apache.kafka.connect.cli.ConnectDistributed", "worker.properties")


def call(port, path, body=None):
    """Calls a worker's REST API. Returns None if the worker is not ready."""
    request = urllib.request.Request(f"http://127.0.0.1:{port}/{path}", body and json.dumps(body).encode(),
                                     {"content-type": "application/json"}, method="PUT" if body else "GET")
    with contextlib.suppress(OSError), urllib.request.urlopen(request, timeout=60) as response:
        return json.load(response)


def debezium(cluster):
    database_port, first_port, second_port = free_ports(3)
    connector = {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector", "plugin.name": "pgoutput", "topic.prefix": "shop",
        "database.hostname": "127.0.0.1", "database.port": database_port, "database.user": "postgres", "database.dbname": "postgres",
        "topic.creation.default.partitions": PARTITIONS, "topic.creation.default.replication.factor": cluster.size,
    }
    # The operation and the resulting version of each change, by row.
    expected = {row: [("r", 0)] for row in range(SNAPSHOT_ROWS)}
    with postgresql(database_port) as execute:
        def change(number):
            # Each transaction inserts a row and updates the previous one. Every second one deletes the oldest row.
            row, deleted = SNAPSHOT_ROWS + number, number // 2 if number % 2 else -1
            execute(f"INSERT INTO orders VALUES ({row}, 0); UPDATE orders SET version = 1 WHERE id = {row - 1};"
                    f"DELETE FROM orders WHERE id = {deleted}")
            expected[row] = [("c", 0)]
            expected[row - 1].append(("u", 1))
            if deleted >= 0:
                expected[deleted] += [("d", None), ("tombstone", None)]

        execute("CREATE TABLE orders (id int PRIMARY KEY, version int);"
                f"INSERT INTO orders SELECT generate_series(0, {SNAPSHOT_ROWS - 1}), 0")
        worker = start_worker(cluster, first_port)
        wait_for("the worker", lambda: call(first_port, "health"), worker)
        wait_for("the connector", lambda: call(first_port, "connectors/orders/config", connector), worker)
        wait_for("the topic", lambda: TOPIC in cluster.topics(), worker)
        reader = cluster.reader(TOPIC)
        wait_for("the snapshot", lambda: reader.poll() >= SNAPSHOT_ROWS, worker)
        with repeating(change):
            reader.wait_for_more(50, worker)
            cluster.kill_each_broker(reader, 100, worker)
            # The second worker finds the connector and its position in the compacted topics of Connect.
            kill(worker)
            worker = start_worker(cluster, second_port)
            reader.wait_for_more(300, worker)
        total = sum(map(len, expected.values()))
        wait_for("all changes", lambda: reader.poll() and sum(map(len, changes(reader.records).values())) >= total, worker)
        status = call(second_port, "connectors/orders/status")
        assert [task["state"] for task in status["tasks"]] == ["RUNNING"], status
        kill(worker)
    assert_equal("the changes", sorted(changes(cluster.read(TOPIC)).items()), sorted(expected.items()))


def changes(records):
    """Returns the changes of each row in order, without duplicates."""
    rows = collections.defaultdict(dict)
    for record in records:
        event = json.loads(record.value()) if record.value() else {"op": "tombstone", "after": None}
        rows[json.loads(record.key())["id"]][event["op"], event["after"] and event["after"]["version"]] = None
    return {row: list(events) for row, events in rows.items()}
