#!/usr/bin/env python3
"""Checks that malformed input closes only the offending connection. Usage: hostile_bytes.py HOST:PORT"""

import random
import socket
import struct
import sys

HOST, PORT = sys.argv[1].rsplit(":", 1)


def connect():
    return socket.create_connection((HOST, int(PORT)), timeout=20)


def request(connection, api, version, body, correlation=7, flexible=False):
    header = struct.pack(">hhih", api, version, correlation, 1) + b"c" + (b"\0" if flexible else b"")
    connection.sendall(struct.pack(">i", len(header) + len(body)) + header + body)
    return read_response(connection)


def read_response(connection):
    """Returns the next frame, or None if the connection was closed."""
    try:
        prefix = receive(connection, 4)
        return prefix and receive(connection, struct.unpack(">i", prefix)[0])
    except ConnectionResetError:
        return None


def receive(connection, count):
    data = b""
    while len(data) < count:
        more = connection.recv(count - len(data))
        if not more:
            return None
        data += more
    return data


def is_served(connection):
    """Returns whether an ApiVersions v0 request succeeds on this connection."""
    frame = request(connection, 18, 0, b"")
    return frame is not None and frame[4:6] == b"\0\0"


def assert_disconnects(data, case):
    connection = connect()
    connection.sendall(data)
    assert read_response(connection) is None, case
    connection.close()


bystander = connect()
assert is_served(bystander)

frame = lambda data: struct.pack(">i", len(data)) + data
header = lambda api, version: struct.pack(">hhih", api, version, 1, 1) + b"c"
assert_disconnects(struct.pack(">i", -1), "a negative length")
assert_disconnects(struct.pack(">i", 2_000_000_000), "an oversize length")
assert_disconnects(frame(b""), "an empty frame")
assert_disconnects(frame(b"\0"), "half a header")
assert_disconnects(frame(header(999, 0)), "an unknown API key")
assert_disconnects(frame(header(3, 99)), "an unknown version")
assert_disconnects(frame(header(17, 1) + b"\0\5PLAIN"), "an unsupported API")
assert_disconnects(frame(header(3, 4) + struct.pack(">i", 2_000_000_000)), "an impossible array length")
assert_disconnects(frame(header(0, 7) + b"\xff" * 40), "a malformed Produce request")
assert_disconnects(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", "another protocol")

# An unsupported ApiVersions version gets a v0 response that lists the supported versions.
connection = connect()
unsupported = request(connection, 18, 77, b"")
assert unsupported[4:6] == struct.pack(">h", 35), unsupported
assert is_served(connection)
connection.close()

# Invalid acks values are rejected. With acks=0, the broker can report an error only by closing the connection.
publish = lambda acks: struct.pack(">hhi", -1, acks, 1000) + struct.pack(">i", 1) + b"\0\4nope" + struct.pack(">iii", 1, 0, 0)
connection = connect()
rejected = request(connection, 0, 7, publish(5))
assert struct.pack(">h", 21) in rejected, rejected
connection.close()
connection = connect()
assert request(connection, 0, 7, publish(0)) is None
connection.close()

# Keep connections open with incomplete frames.
holders = [connect() for _ in range(20)]
for holder in holders:
    holder.sendall(struct.pack(">i", 1_000_000) + b"x" * 1000)

rng = random.Random(5)
for _ in range(300):
    connection = connect()
    data = rng.randbytes(rng.randrange(1, 200))
    if rng.random() < 0.7:
        data = frame(struct.pack(">hh", rng.choice([0, 1, 2, 3, 8, 9, 10, 11, 12, 13, 14, 18, 19, 20, 22, 32]), rng.randrange(0, 14)) + data)
    connection.sendall(data)
    connection.shutdown(socket.SHUT_WR)
    read_response(connection)
    connection.close()

assert is_served(bystander), "malformed input closed an unrelated connection"
print("ok hostile_bytes")
