"""Process management for the benchmarks: install paths, ports, CPU affinity and cleanup."""

import ctypes
import os
import pathlib
import signal
import socket
import subprocess
import sys
import time

ROOT = pathlib.Path(__file__).resolve().parent.parent.parent
HERE = ROOT / "benches/peers"
INSTALLED = ROOT / "target/peers"

PR_SET_PDEATHSIG = 1
LIBC = ctypes.CDLL(None)


def emit(text):
    print(text, flush=True)


def progress(text):
    print(text, file=sys.stderr, flush=True)


def kill_on_parent_exit():
    """Makes the kernel kill the calling process when its parent exits."""
    LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def try_run(*command, **options):
    """Runs a command to completion and captures its output."""
    options = {"capture_output": True, "text": True, "preexec_fn": kill_on_parent_exit} | options
    return subprocess.run([str(word) for word in command], **options)


def run(*command, **options):
    """Returns a command's stdout. If the command fails, prints its output and exits."""
    completed = try_run(*command, **options)
    if completed.returncode:
        sys.exit(f"{' '.join(map(str, command))}\n{completed.stdout}{completed.stderr}")
    return completed.stdout


def start(command, log, cpus=None, **options):
    """Starts a process pinned to `cpus` and appends its output to `log`."""

    def prepare():
        kill_on_parent_exit()
        if cpus:
            os.sched_setaffinity(0, cpus)

    with open(log, "a") as log_file:
        options = {"stdout": log_file, "stderr": log_file, "stdin": subprocess.DEVNULL} | options
        return subprocess.Popen([str(word) for word in command], preexec_fn=prepare, **options)


def terminate_all(processes, timeout_s=20):
    """Sends SIGTERM to the processes, then SIGKILL to any still running after `timeout_s`."""
    for process in processes:
        if process.poll() is None:
            process.send_signal(signal.SIGCONT)
            process.terminate()
    deadline = time.monotonic() + timeout_s
    for process in processes:
        try:
            process.wait(max(0.01, deadline - time.monotonic()))
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def split_cpus(cpus, brokers_count):
    """Returns equal-sized CPU lists for the brokers, and a quarter of the CPUs for the load generator.

    If a broker would get fewer than two CPUs, every process gets all of them: a JVM on one CPU cannot compile or collect
    garbage while it serves requests.
    """
    count = max(1, len(cpus) // 4)
    each = (len(cpus) - count) // brokers_count
    if each < 2:
        return [cpus] * brokers_count, cpus
    return [cpus[index * each:(index + 1) * each] for index in range(brokers_count)], cpus[-count:]


def cpu_list(text):
    """Parses a CPU list such as `0-3,8`."""
    result = []
    for part in text.split(","):
        first, _, last = part.partition("-")
        result += range(int(first), int(last or first) + 1)
    return result


# Stay below the ephemeral port range.
next_port = 20_000 + os.getpid() % 1_000 * 10


def free_ports(count):
    """Allocates `count` consecutive unused ports."""
    global next_port
    result = []
    while len(result) < count:
        if next_port >= 32_000:
            next_port, result = 20_000, []
        next_port += 1
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("127.0.0.1", next_port))
                result.append(next_port)
            except OSError:
                result = []
    return result


def wait_for(label, condition, processes=(), timeout_s=120, interval_s=0.05):
    """Polls `condition` and returns its first truthy result. Exits on timeout or if one of `processes` exits."""
    deadline = time.monotonic() + timeout_s
    while not (result := condition()):
        if time.monotonic() > deadline or any(process.poll() is not None for process in processes):
            sys.exit(f"failed waiting for {label}: a process exited or {timeout_s} s elapsed")
        time.sleep(interval_s)
    return result


def is_listening(port):
    try:
        socket.create_connection(("127.0.0.1", port), 1).close()
        return True
    except OSError:
        return False
