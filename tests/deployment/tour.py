#!/usr/bin/env python3
"""Follows the README's tour with an installed corelog, from an empty directory.

Usage, as root: tests/deployment/tour.py SCRATCH_DIRECTORY ABSOLUTE_DIRECTORY_OF_THE_PROGRAM
"""

import contextlib
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
from pathlib import Path

from containers import PACKAGING, TIMEOUT_S, main, run, wait_for

README = (PACKAGING.parent / "README.md").read_text()


def blocks(page, heading, language="sh"):
    section = page.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(rf"```{language}\n(.*?)```", section, re.DOTALL)


class Terminal:
    """A shell in the directory `name`, whose `corelog` command is in `programs`."""

    def __init__(self, name, programs):
        self.name = name
        self.options = {"cwd": name, "env": {**os.environ, "PATH": f"{Path(programs).resolve()}:{os.environ['PATH']}"}}

    def run(self, script, *expected):
        output = run("bash", "-exo", "pipefail", "-c", script, stdin=subprocess.DEVNULL, **self.options)
        for text in expected:
            assert text in output, f"{script}did not print {text!r}:\n{output}"
        return output

    @contextlib.contextmanager
    def serving(self, command, ready="ready: "):
        """Starts `command` and waits until it prints `ready`. Afterward, it must stop cleanly on SIGTERM."""
        log = Path(f"{self.name}.log")
        with log.open("w") as file:
            process = subprocess.Popen(shlex.split(command), stdin=subprocess.DEVNULL, stdout=file, stderr=file, **self.options)
        wait_for(f"{command} is ready", lambda: ready in log.read_text() or process.poll() is not None)
        assert process.poll() is None, f"{command} exited with {process.returncode}"
        yield
        # The process may be a wrapper. The PID namespace has no brokers of other tests.
        os.kill(int(run("pgrep", "--oldest", "--exact", "corelog")), signal.SIGTERM)
        assert process.wait(TIMEOUT_S) == 0, f"{command} exited with {process.returncode}"


@contextlib.contextmanager
def handler(terminal, source):
    """Runs the tour's handler, and yields the file with its output."""
    Path(terminal.name, "tour.py").write_text(source)
    log = Path("handler.log")
    # In one file, another thread's line about a request could split a line of the output.
    with log.open("w") as file, open("requests.log", "w") as requests:
        process = subprocess.Popen([sys.executable, "-u", "tour.py"], stdout=file, stderr=requests, **terminal.options)
    wait_for("the handler listens", lambda: socket.create_connection(("127.0.0.1", 8000)).close() or True)
    yield log
    process.kill()
    process.wait()


def follow_tour(name, programs):
    os.mkdir(name)
    terminal = Terminal(name, programs)
    (source,) = blocks(README, "A short tour", "python")
    fail, inspect, redrive = blocks(README, "A short tour")
    with terminal.serving("corelog dev"):
        with handler(terminal, source) as log:
            terminal.run(fail)
            assert re.findall(r"\w+ paid \d+", log.read_text()) == ["bob paid 5"]
        wait_for("the dead letter is listed", lambda: terminal.run(inspect, "invalid literal", "corelog dlq redrive"))
        with handler(terminal, source.replace("int(amount)", 'int(amount.replace(b",", b""))')) as log:
            terminal.run(redrive)
            assert re.findall(r"\w+ paid \d+", log.read_text()) == ["alice paid 1000", "alice paid 20"]
        terminal.run("curl --fail --silent http://127.0.0.1:8080/", "<title>")
        assert "steady" in terminal.run("corelog bench run --list")
    print(f"the tour works with the {name}", flush=True)


if __name__ == "__main__":
    os.environ.pop("CORELOG_BOOTSTRAP", None)
    main(lambda: follow_tour("installed program", sys.argv[2]))
