"""Starts the services of packaging/compose/compose.yaml as Compose resolves them. Usage: compose.py DIRECTORY"""

import json
import os
import shutil
from pathlib import Path

from containers import BINARY, OWNED_DIRECTORIES, PACKAGING, USER
from containers import Container, check_canary, check_cluster, check_records, main, publish_port, run, wait_for

running = {}


def configuration(**variables):
    return json.loads(run("docker-compose", "config", "--format", "json", cwd="compose", env={**os.environ, **variables}))


def create(project, name):
    service, mounts = project["services"][name], {}
    assert service["image"] == run(BINARY, "--version").strip().replace(" ", ":")
    for secret in service["secrets"]:
        mounts[f"/run/secrets/{secret['source']}"] = project["secrets"][secret["source"]]["file"]
    for volume in service.get("volumes", []):
        directory = mounts[volume["target"]] = Path(volume["source"])
        directory.mkdir(exist_ok=True)
        # A new volume gets the owner of its mount point in the image.
        if volume["target"] in OWNED_DIRECTORIES:
            os.chown(directory, USER, USER)
    running[name] = Container(name, service["command"], service["environment"], mounts)
    for container in running.values():
        container.set_hosts({host: it.address for host, it in running.items()})
    running[name].start()


def up(project, names):
    """Creates services in the given order, and waits until they are healthy."""
    for name in names:
        create(project, name)
    for name in names:
        check = project["services"][name]["healthcheck"]["test"][1:]
        wait_for(f"{name} is healthy", lambda: run(*running[name].command(*check)))


def test():
    shutil.copytree(PACKAGING / "compose", "compose", ignore=shutil.ignore_patterns("secrets", ".env"))
    run("compose/create-secrets")
    project = configuration(CREATE_CLUSTER="true")
    for name, service in project["services"].items():
        for port in service.get("ports", []):
            publish_port(int(port["published"]), lambda name=name, port=port: (running[name].address, port["target"]))
    up(project, ["broker-c", "broker-b", "broker-a"])
    create(project, "canary")
    on_host = [BINARY, "--profile", "compose/secrets/admin.toml"]
    check_cluster(on_host)

    # A large payload goes to the shared volume.
    Path("data-b/payload").write_text("x" * 3_000_000)
    run(*on_host, "topic", "create", "videos", "-c", "corelog.inline.max.bytes=256KiB")
    run(*running["broker-b"].command("corelog", "publish", "videos", "--payload-file", "payload"))
    assert any(path.is_file() and path.stat().st_size >= 3_000_000 for path in Path("objects").rglob("*"))
    assert run(*on_host, "consume", "videos", "--from=earliest", "-n1", "--format=%v").strip() == "x" * 3_000_000

    assert configuration()["services"]["broker-a"]["environment"]["CORELOG_CREATE_CLUSTER"] == "false"

    # The first broker rejoins after the loss of its volume, even if it may still create a cluster.
    run(*running["broker-a"].command("corelog", "cluster", "wait"))
    running["broker-a"].process.terminate()
    assert running["broker-a"].process.wait() == 0
    Path("data-a").rename("lost")
    up(project, ["broker-a"])
    in_container = running["broker-a"].command("corelog")
    run(*in_container, "cluster", "wait")
    check_records([*in_container, "--bootstrap", "broker-a"])
    check_canary("127.0.0.1")


main(test)
