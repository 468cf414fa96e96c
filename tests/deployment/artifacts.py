#!/usr/bin/env python3
"""Checks the output of packaging/build-release, and follows the README and docs/quick-start.md with it.

Usage, as root: tests/deployment/artifacts.py SCRATCH_DIRECTORY ABSOLUTE_ARTIFACT_DIRECTORY

The test has its own network namespace, so the examples run with the ports that the page gives.
"""

import filecmp
import json
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

from containers import PACKAGING, TIMEOUT_S, USER, WORKDIR, main, run, wait_for, write_file
from tour import Terminal, blocks, follow_tour

QUICK_START = (PACKAGING.parent / "docs/quick-start.md").read_text()
ARTIFACTS = Path(sys.argv[2])
LICENSES = "THIRD-PARTY-LICENSES.txt"


def artifact(pattern):
    (path,) = ARTIFACTS.glob(pattern)
    return path


def examples(heading):
    return blocks(QUICK_START, heading)


def newest_process():
    return int(run("pgrep", "--newest", "--exact", "corelog"))


def quick_start(terminal, serve, worker_terminal):
    with terminal.serving(serve):
        items = [f"bought a {item}\n" for item in ("hat", "bike", "boat", "kite")]
        terminal.run("".join(examples("Publish and consume")), *items)
        terminal.run("curl --fail --silent http://127.0.0.1:8080/", "<title>")

        fail, inspect, redrive = examples("Retry a poison message")
        worker_terminal.run(fail, "bob paid 5\n")
        wait_for("the dead letter is listed", lambda: terminal.run(inspect, "transient", "dead-lettered"))
        worker_terminal.run(redrive, "alice paid 1000\nalice paid 20\n")

        terminal.run("".join(examples("Store large payloads and old records")))
    with terminal.serving(serve):
        terminal.run("corelog consume orders --from earliest --exit-at-end", *items)

    start, failover = examples("Try a failover")
    with terminal.serving(start, ready="brokers are up"):
        terminal.run(failover.replace("PID", str(newest_process())), "\n200000\n")

    start, tenants = examples("Share a cluster")
    with terminal.serving(start):
        # kcat runs on the host, where the CA has another path than in the container.
        terminal.run(f"sed -i 's|={WORKDIR}/|=|' corelog-secure/admin.librdkafka.conf")
        terminal.run(tenants, "bought a hat\n", "5.0 MB/s", "Metadata for all topics")
    print(f"the quick start works with the {terminal.name}", flush=True)


def check_documents():
    checked = re.findall(r"(.*): OK", run("sha256sum", "--check", "--strict", "SHA256SUMS", cwd=ARTIFACTS))
    assert {*checked, "SHA256SUMS"} == set(os.listdir(ARTIFACTS)), checked
    components = json.loads(artifact("*.cdx.json").read_text())["components"]
    names = {component["name"] for component in components}
    assert {"openraft", "maud", "preact", "glibc"} <= names and not {"proptest", "esbuild"} & names, names
    licenses = artifact(LICENSES).read_text()
    for component in components:
        if not component["name"].startswith("corelog"):
            assert component["licenses"] and f"==== {component['name']} {component['version']} " in licenses, component


def check_contents(root):
    """The package and the image must have the binaries of the archive, and the licenses."""
    for name in ("corelog", "corelog-bench"):
        assert filecmp.cmp(name, f"{root}/usr/bin/{name}", shallow=False), (root, name)
    assert filecmp.cmp(artifact(LICENSES), f"{root}/usr/share/doc/corelog/{LICENSES}", shallow=False), root


def check_name_lookups():
    """The static binaries must find hosts without the modules of nsswitch.conf. This one kills a process that loads it."""
    trap = "__attribute__((constructor)) static void trap(void) { __builtin_trap(); }"
    run("cc", "-shared", "-nostdlib", "-xc", "-", "-o", "libnss_trap.so.2", input=trap)
    Path("nsswitch.conf").write_text("".join(f"{database}: trap files\n" for database in ("hosts", "services", "passwd", "group")))
    script = 'mount --bind nsswitch.conf /etc/nsswitch.conf; mount --bind /dev/null /etc/resolv.conf; exec "$@"'
    for command in (["./corelog", "topic", "list"], ["./corelog-bench", "bench", "publish", "--topic=orders"]):
        for host, expected in (("localhost", "refused"), ("unknown.invalid", "lookup")):
            # Without HOME, a program may look for its user.
            variables = ["env", "-u", "HOME", f"LD_LIBRARY_PATH={Path.cwd()}", f"CORELOG_BOOTSTRAP={host}:1"]
            isolated = ["unshare", "--mount", "sh", "-ec", script, "sh", *variables, *command]
            result = subprocess.run(isolated, capture_output=True, text=True, timeout=TIMEOUT_S)
            assert result.returncode > 0 and expected in result.stderr, (command, host, result.returncode, result.stderr)


def check_image(host):
    buildah = ["buildah", f"--root={Path.cwd()}/images", "--runroot=/run/images", "--storage-driver=vfs"]
    # The default limits of buildah can exceed the hard limits of this process.
    ulimits = ["--ulimit=nofile=16384", "--ulimit=nproc=4096"]
    container = run(*buildah, "from", "--quiet", *ulimits, f"oci-archive:{artifact('*.oci.tar')}").strip()
    root = run(*buildah, "mount", container).strip()
    check_contents(root)
    config = json.loads(run(*buildah, "inspect", container))["OCIv1"]["config"]

    command = shlex.join([*buildah, "run", "--isolation=chroot"])
    variables = "$(env | sed -nE 's/^CORELOG_(BOOTSTRAP|PROFILE|AUTHENTICATION|ALLOW_UNAUTHENTICATED)=/--env=&/p')"
    script = f'#!/bin/sh\nexec {command} {variables} {container} -- {shlex.join(config["Entrypoint"])} "$@"\n'
    write_file(Path("wrapper/corelog"), script.encode(), 0o755)

    # The first run creates the image's volume. With --volume for the same path, Buildah 1.28 mounts one of the two at random.
    run("wrapper/corelog", "--version")
    (volume,) = Path("images").glob("vfs-containers/*/userdata/buildah-volumes/*")
    os.symlink(volume, "image")
    terminal = Terminal("image", "wrapper")
    assert "steady" in terminal.run("corelog bench run --list")

    serve = shlex.join(["corelog", *config["Cmd"]])
    with terminal.serving(serve):
        status = Path(f"/proc/{newest_process()}/status").read_text()
        assert f"Uid:\t{USER}\t" in status and "Seccomp:\t2" in status, status
        terminal.run("curl --silent --include localhost:8080/v1/topics", "HTTP/1.1 401")
        login = '--user "admin:$(cat initial-operator-password)"'
        print(terminal.run(f"curl --silent {login} localhost:8080/metrics | grep ^corelog_io_backend_info"), end="")
    # The quick start has no credentials, and its `consume --exec` needs a shell, which the image lacks.
    quick_start(terminal, f"env CORELOG_AUTHENTICATION=optional CORELOG_ALLOW_UNAUTHENTICATED=true {serve}", host)


def test():
    for name in ("CORELOG_BOOTSTRAP", "CORELOG_PROFILE"):
        os.environ.pop(name, None)
    check_documents()
    run("tar", "--extract", "--strip-components=1", "--file", artifact("*.tar.gz"))
    check_name_lookups()
    run("dpkg-deb", "--extract", artifact("*.deb"), "unpacked")
    check_contents("unpacked")
    assert Path("unpacked/usr/share/man/man1/corelog-bench-publish.1.gz").exists()
    follow_tour("static binary", ".")
    follow_tour("Debian package", "unpacked/usr/bin")
    os.mkdir("package")
    package = Terminal("package", "unpacked/usr/bin")
    serve = "corelog serve --config ../unpacked/etc/corelog/corelog.toml --data-dir data"
    with package.serving(serve):
        package.run("curl --silent --include localhost:8080/v1/topics", "HTTP/1.1 401")
        package.run("corelog whoami --auth-user admin --auth-password-file data/initial-operator-password", "operator")
    quick_start(package, f"{serve} --authentication optional", package)
    check_image(package)


main(test)
