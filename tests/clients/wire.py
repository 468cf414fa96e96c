#!/usr/bin/env python3
"""Checks wire-level broker behavior that client libraries hide. Usage: wire.py HOST:PORT"""

import socket
import struct
import sys
import uuid

HOST, PORT = sys.argv[1].rsplit(":", 1)
PRODUCE, FETCH, METADATA, CREATE_TOPICS = 0, 1, 3, 19
TABLE = []
for byte in range(256):
    for _ in range(8):
        byte = byte >> 1 ^ (0x82F63B78 if byte & 1 else 0)
    TABLE.append(byte)


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc = crc >> 8 ^ TABLE[(crc ^ byte) & 0xFF]
    return crc ^ 0xFFFFFFFF


def varint(value):
    value, out = value << 1 ^ value >> 63, b""
    while value >= 0x80:
        out, value = out + bytes([value & 0x7F | 0x80]), value >> 7
    return out + bytes([value])


def batch(value):
    record = b"\0" + varint(0) + varint(0) + varint(-1) + varint(len(value)) + value + varint(0)
    record = varint(len(record)) + record
    covered = struct.pack(">hiqqqhii", 0, 0, 1, 1, -1, -1, -1, 1) + record
    return struct.pack(">qiibI", 0, 9 + len(covered), -1, 2, crc32c(covered)) + covered


def text(value):
    return struct.pack(">h", len(value)) + value.encode()


class Connection:
    def __init__(self):
        self.socket = socket.create_connection((HOST, int(PORT)), timeout=50)
        self.correlation = 0

    def send(self, api, version, body):
        self.correlation += 1
        data = struct.pack(">hhi", api, version, self.correlation) + text("wire") + body
        self.socket.sendall(struct.pack(">i", len(data)) + data)
        return self.correlation

    def receive(self, correlation):
        length = struct.unpack(">i", self.read_exact(4))[0]
        data = self.read_exact(length)
        assert struct.unpack(">i", data[:4])[0] == correlation, "responses out of order"
        return Reader(data[4:])

    def request(self, api, version, body):
        return self.receive(self.send(api, version, body))

    def read_exact(self, count):
        data = b""
        while len(data) < count:
            more = self.socket.recv(count - len(data))
            assert more, "connection closed by the broker"
            data += more
        return data


class Reader:
    def __init__(self, data):
        self.data, self.position = data, 0

    def take(self, layout):
        values = struct.unpack_from(">" + layout, self.data, self.position)
        self.position += struct.calcsize(">" + layout)
        return values if len(values) > 1 else values[0]

    def text(self):
        return self.bytes(self.take("h")).decode()

    def bytes(self, count):
        self.position += max(count, 0)
        return self.data[self.position - max(count, 0) : self.position]


def new_topic(connection, partitions):
    name = "wire-" + uuid.uuid4().hex[:12]
    response = connection.request(CREATE_TOPICS, 1, struct.pack(">i", 1) + text(name) + struct.pack(">ihiii?", partitions, 1, 0, 0, 20_000, False))
    assert response.take("i") == 1 and response.text() == name and response.take("h") == 0
    return name


def publish_body(topic, partition, records, acks=-1):
    return struct.pack(">hhii", -1, acks, 20_000, 1) + text(topic) + struct.pack(">iii", 1, partition, len(records)) + records


def parse_produce(response):
    """Returns the error code and base offset from a single-partition Produce response."""
    assert response.take("i") == 1
    response.text()
    assert response.take("i") == 1
    _, error, offset = response.take("ihq")
    return error, offset


def publish(connection, topic, partition, value):
    error, offset = parse_produce(connection.request(PRODUCE, 7, publish_body(topic, partition, batch(value))))
    assert error == 0, error
    return offset


def fetch_body(topic, partitions, session=0, epoch=-1, wait=0, min_bytes=1, max_bytes=1 << 20, forgotten=()):
    body = struct.pack(">iiiibii", -1, wait, min_bytes, max_bytes, 0, session, epoch)
    body += struct.pack(">i", 1 if partitions else 0)
    if partitions:
        body += text(topic) + struct.pack(">i", len(partitions))
        body += b"".join(struct.pack(">iiqqi", partition, -1, offset, -1, 1 << 20) for partition, offset in partitions)
    body += struct.pack(">i", 1 if forgotten else 0)
    if forgotten:
        body += text(topic) + struct.pack(f">i{len(forgotten)}i", len(forgotten), *forgotten)
    return body + text("")


def parse_fetch(response):
    """Returns (error code, session ID, {partition: (error code, record bytes)}) from a Fetch response."""
    _, error, session, topics = response.take("ihii")
    result = {}
    for _ in range(topics):
        response.text()
        for _ in range(response.take("i")):
            partition, code, _, _, _, aborted, replica, length = response.take("ihqqqiii")
            assert aborted <= 0 and replica == -1
            result[partition] = (code, response.bytes(length))
    return error, session, result


def fetch(connection, *arguments, **named):
    return parse_fetch(connection.request(FETCH, 11, fetch_body(*arguments, **named)))


def pipelined_publishes_stay_ordered():
    connection = Connection()
    topic = new_topic(connection, 1)
    sent = [connection.send(PRODUCE, 7, publish_body(topic, 0, batch(b"%d" % number))) for number in range(200)]
    assert [parse_produce(connection.receive(correlation)) for correlation in sent] == [(0, number) for number in range(200)]


def acks0_publish_is_stored_without_response():
    connection = Connection()
    topic = new_topic(connection, 1)
    connection.send(PRODUCE, 7, publish_body(topic, 0, batch(b"silent"), acks=0))
    assert publish(connection, topic, 0, b"acknowledged") == 1


def legacy_and_invalid_batches_are_rejected():
    connection = Connection()
    topic = new_topic(connection, 1)
    old = bytearray(batch(b"v"))
    old[16] = 1
    assert parse_produce(connection.request(PRODUCE, 7, publish_body(topic, 0, bytes(old)))) == (43, -1)
    broken = bytearray(batch(b"v"))
    broken[-3] ^= 1
    assert parse_produce(connection.request(PRODUCE, 7, publish_body(topic, 0, bytes(broken)))) == (2, -1)
    assert parse_produce(connection.request(PRODUCE, 7, publish_body(topic, 0, b""))) == (87, -1)
    assert publish(connection, topic, 0, b"v") == 0


def fetch_session_returns_only_changes():
    connection = Connection()
    topic = new_topic(connection, 3)
    error, session, result = fetch(connection, topic, [(0, 0), (1, 0), (2, 0)], epoch=0)
    assert error == 0 and session > 0 and set(result) == {0, 1, 2}
    assert fetch(connection, topic, [], session=session, epoch=1) == (0, session, {})
    publish(connection, topic, 1, b"news")
    error, _, result = fetch(connection, topic, [], session=session, epoch=2)
    assert error == 0 and set(result) == {1} and b"news" in result[1][1]
    # Advance partition 1 past the new record and remove partition 0 from the session.
    assert fetch(connection, topic, [(1, 1)], session=session, epoch=3, forgotten=[0]) == (0, session, {})
    publish(connection, topic, 0, b"forgotten")
    assert fetch(connection, topic, [], session=session, epoch=4) == (0, session, {})
    assert fetch(connection, topic, [], session=session, epoch=4)[0] == 71
    assert fetch(connection, topic, [], session=session + 1, epoch=5)[0] == 70
    assert fetch(Connection(), topic, [], session=session, epoch=5)[0] == 70
    # Epoch -1 closes the session.
    assert fetch(connection, topic, [(2, 0)], session=session, epoch=-1)[0] == 0
    assert fetch(connection, topic, [], session=session, epoch=5)[0] == 70


def long_poll_wakes_on_any_partition():
    reader, writer = Connection(), Connection()
    topic = new_topic(writer, 8)
    for partition in range(8):
        offsets = [(number, 1 if number < partition else 0) for number in range(8)]
        correlation = reader.send(FETCH, 11, fetch_body(topic, offsets, wait=40_000))
        publish(writer, topic, partition, b"v%d" % partition)
        _, _, result = parse_fetch(reader.receive(correlation))
        assert b"v%d" % partition in result[partition][1], result


def a_large_partition_does_not_starve_small_ones():
    connection = Connection()
    topic = new_topic(connection, 10)
    for _ in range(40):
        publish(connection, topic, 0, b"x" * 100_000)
    for partition in range(1, 10):
        publish(connection, topic, partition, b"small")
    offsets, advanced = [0] * 10, set()
    for _ in range(20):
        _, _, result = fetch(connection, topic, list(enumerate(offsets)), max_bytes=50_000)
        for partition, (error, records) in result.items():
            assert error == 0
            if records:
                advanced.add(partition)
                offsets[partition] += 1 if partition else max(1, len(records) // 100_000)
    assert advanced == set(range(10)), advanced


def out_of_range_fetch_fails_immediately():
    connection = Connection()
    topic = new_topic(connection, 2)
    _, _, result = fetch(connection, topic, [(0, 7), (1, 0)], wait=40_000)
    assert result[0][0] == 1 and result[1][0] == 0
    assert fetch(connection, topic, [(9, 0)], wait=40_000)[2][9][0] == 3
    assert fetch(connection, topic + "x", [(0, 0)], wait=40_000)[2][0][0] == 3


CHECKS = [
    pipelined_publishes_stay_ordered,
    acks0_publish_is_stored_without_response,
    legacy_and_invalid_batches_are_rejected,
    fetch_session_returns_only_changes,
    long_poll_wakes_on_any_partition,
    a_large_partition_does_not_starve_small_ones,
    out_of_range_fetch_fails_immediately,
]

if __name__ == "__main__":
    wanted = sys.argv[2:]
    for check in CHECKS:
        if not wanted or check.__name__ in wanted:
            check()
            print("ok", check.__name__, flush=True)
