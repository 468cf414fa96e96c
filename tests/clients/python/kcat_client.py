"""Test driver that runs kcat and translates its output."""

import json
import subprocess
import sys
import threading
import time

import line

KCAT = ["kcat", *(f"-X{name}={value}" for name, value in line.LIBRDKAFKA_SECURITY.items())]
LIBRDKAFKA = ["-X", "partitioner=murmur2_random", "-X", "enable.idempotence=true", "-X", "linger.ms=50"]


def produce(brokers, topic, codec, records, pause_s):
    kcat = subprocess.Popen(
        [*KCAT, "-P", "-b", brokers, "-t", topic, "-K", "\t", "-Z", "-z", codec, "-H", f"codec={codec}", *LIBRDKAFKA],
        stdin=subprocess.PIPE, text=True,
    )
    for key, value in records:
        kcat.stdin.write(f"{key}\t{value or ''}\n")
        if pause_s:
            kcat.stdin.flush()
            time.sleep(pause_s)
    kcat.stdin.close()
    assert kcat.wait() == 0


def consume(brokers, topic, group, from_ms):
    group_args = ["auto.offset.reset=earliest", "session.timeout.ms=10000", "heartbeat.interval.ms=500"]
    group_args = [word for setting in group_args for word in ("-X", setting)]
    mode_args = ["-G", group, *group_args, topic] if group else ["-C", "-t", topic, "-o", f"s@{from_ms}" if from_ms else "beginning"]
    kcat = subprocess.Popen([*KCAT, "-b", brokers, "-J", "-u", *mode_args], stdout=subprocess.PIPE, stderr=subprocess.PIPE)

    def report_assignments():
        for text in kcat.stderr:
            text = text.decode()
            if "assigned:" in text:
                partitions = text.split("assigned:")[1].split(",")
                line.emit({"assigned": [int(item.split("[")[1].rstrip("]\n")) for item in partitions if "[" in item]})
            elif "revoked:" in text:
                line.emit({"assigned": []})
            else:
                sys.stderr.write(text)

    def stop_on_eof():
        ended.wait()
        # kcat leaves its group on SIGTERM.
        kcat.terminate()

    ended = line.stdin_closed()
    threading.Thread(target=report_assignments, daemon=True).start()
    threading.Thread(target=stop_on_eof, daemon=True).start()
    for text in kcat.stdout:
        item = json.loads(text)
        names = item.get("headers", [])
        headers = dict(zip(names[::2], names[1::2]))
        line.emit({"records": [[item["partition"], item["offset"], item["ts"], item["key"], item["payload"], headers]]})
    status = kcat.wait()
    assert ended.is_set() and status == 0, f"kcat exited with status {status}"


def admin(brokers):
    def offsets(topic, time_ms):
        described = subprocess.run([*KCAT, "-L", "-J", "-b", brokers, "-t", topic], stdout=subprocess.PIPE, check=True)
        partitions = json.loads(described.stdout)["topics"][0]["partitions"]
        result = []
        for number in sorted(item["partition"] for item in partitions):
            command = [*KCAT, "-Q", "-b", brokers, "-t", f"{topic}:{number}:{time_ms}"]
            output = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
            offset = int(output.split()[-1])
            result.append(offset if offset >= 0 else None)
        return result

    for _, *words in line.read_commands():
        line.emit({"response": offsets(*words)})


line.run(produce, consume, admin)
