"""A minimal Kafka client for request_cost.py, whose caller decides when each request is sent and what it contains.

A function that parses a response raises KafkaError if it has an error. Each request has one version, and names one topic.
"""

import socket
import struct
import sys
import time
from collections.abc import Iterable, Sequence
from enum import Enum
from typing import Any, NamedTuple

TIMEOUT_MS = 60_000
FETCH_BYTES_MAX = 1 << 20
NULL_STRING, NULL_COMPACT, NO_TAGS = b"\xff\xff", b"\0", b"\0"
BROKER_RESOURCE, ALL_REPLICAS, ACCEPT = 4, -1, 1
CRC32C_POLYNOMIAL = 0x82F63B78


class Api(Enum):
    """The key, the version, and whether that version has compact types and tagged fields."""

    PRODUCE = 0, 7, False
    FETCH = 1, 11, False
    METADATA = 3, 12, True
    CREATE_TOPICS = 19, 4, False
    INIT_PRODUCER_ID = 22, 1, False
    ELECT_LEADERS = 43, 0, False
    INCREMENTAL_ALTER_CONFIGS = 44, 0, False
    SHARE_GROUP_HEARTBEAT = 76, 1, True
    SHARE_FETCH = 78, 1, True


class KafkaError(Exception):
    pass


class Producer(NamedTuple):
    id: int
    epoch: int


class Placement(NamedTuple):
    leader: int
    in_sync: int


# The first and last offsets of ranges of records, by partition.
type Ranges = dict[int, list[tuple[int, int]]]


def pack(layout: str, *values: int) -> bytes:
    return struct.pack(">" + layout, *values)


def unsigned(value: int) -> bytes:
    return bytes([value]) if value < 0x80 else bytes([value & 0x7F | 0x80]) + unsigned(value >> 7)


def signed(value: int) -> bytes:
    return unsigned(value << 1 ^ value >> 63)


def string(text: str) -> bytes:
    return pack("h", len(text.encode())) + text.encode()


def compact_string(text: str) -> bytes:
    return unsigned(len(text.encode()) + 1) + text.encode()


def array(items: Sequence[bytes]) -> bytes:
    return pack("i", len(items)) + b"".join(items)


def compact_array(items: Sequence[bytes]) -> bytes:
    return unsigned(len(items) + 1) + b"".join(items)


def crc_of_byte(crc: int) -> int:
    for _ in range(8):
        crc = crc >> 1 ^ CRC32C_POLYNOMIAL * (crc & 1)
    return crc


CRC_TABLE = [crc_of_byte(byte) for byte in range(256)]


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc = crc >> 8 ^ CRC_TABLE[crc & 0xFF ^ byte]
    return crc ^ 0xFFFFFFFF


def record_batch(producer: Producer, sequence: int, records: Sequence[tuple[bytes, bytes]]) -> bytes:
    """Encodes (key, value) pairs without headers or compression."""
    now_ms = time.time_ns() // 1_000_000
    covered = pack("hiqqqhii", 0, len(records) - 1, now_ms, now_ms, *producer, sequence, len(records))
    for index, (key, value) in enumerate(records):
        record = b"\0" + signed(0) + signed(index) + signed(len(key)) + key + signed(len(value)) + value + signed(0)
        covered += signed(len(record)) + record
    after_length = pack("ibI", -1, 2, crc32c(covered)) + covered
    return pack("qi", 0, len(after_length)) + after_length


class Response:
    def __init__(self, api: Api, data: bytes) -> None:
        self.api, self.data, self.position = api, data, 0

    def read(self, count: int) -> bytes:
        """A negative count stands for null."""
        start, self.position = self.position, self.position + max(count, 0)
        return self.data[start : self.position]

    def take(self, layout: str) -> tuple[Any, ...]:
        return struct.unpack(">" + layout, self.read(struct.calcsize(">" + layout)))

    def number(self, layout: str) -> int:
        return int(self.take(layout)[0])

    def unsigned(self) -> int:
        byte = self.number("B")
        return byte if byte < 0x80 else byte & 0x7F | self.unsigned() << 7

    def string(self) -> bytes:
        return self.read(self.number("h"))

    def compact_bytes(self) -> bytes:
        return self.read(self.unsigned() - 1)

    def items(self) -> range:
        return range(self.number("i"))

    def compact_items(self) -> range:
        return range(self.unsigned() - 1)

    def skip_tags(self) -> None:
        for _ in range(self.unsigned()):
            self.unsigned()
            self.read(self.unsigned())

    def check_error(self) -> None:
        if code := self.number("h"):
            raise KafkaError(f"{self.api.name} failed with Kafka error code {code}")


def connect(port: int) -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", port), TIMEOUT_MS / 1000)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


class Connection:
    """Has at most one request in flight."""

    def __init__(self, port: int) -> None:
        self.socket = connect(port)
        self.reader = self.socket.makefile("rb")
        self.correlation = 0

    def close(self) -> None:
        self.reader.close()
        self.socket.close()

    def send(self, api: Api, body: bytes) -> None:
        key, version, is_flexible = api.value
        self.correlation += 1
        header = pack("hhi", key, version, self.correlation) + string("cost") + NO_TAGS * is_flexible
        self.socket.sendall(pack("i", len(header) + len(body)) + header + body)

    def receive(self, api: Api) -> Response:
        response = Response(api, self.reader.read(int.from_bytes(self.reader.read(4))))
        if not response.data or response.number("i") != self.correlation:
            sys.exit(f"the broker closed the connection or sent another response than that to {api.name}")
        if api.value[2]:
            response.skip_tags()
        return response

    def call(self, api: Api, body: bytes) -> Response:
        self.send(api, body)
        return self.receive(api)

    def set_cluster_setting(self, name: str, value: str) -> None:
        resource = pack("b", BROKER_RESOURCE) + string("") + array([string(name) + pack("b", 0) + string(value)])
        response = self.call(Api.INCREMENTAL_ALTER_CONFIGS, array([resource]) + pack("?", False))
        response.take("ii")
        response.check_error()

    def create_topic(self, topic: str, partitions: int, brokers: Iterable[int], settings: dict[str, str]) -> None:
        """Every partition has a replica on each of `brokers`, and prefers the first as its leader."""
        replicas = array([pack("i", broker) for broker in brokers])
        assignments = array([pack("i", partition) + replicas for partition in range(partitions)])
        entry = (
            string(topic)
            + pack("ih", -1, -1)
            + assignments
            + array([string(name) + string(value) for name, value in settings.items()])
        )
        response = self.call(Api.CREATE_TOPICS, array([entry]) + pack("i?", TIMEOUT_MS, False))
        response.take("ii")
        response.string()
        response.check_error()

    def describe(self, topic: str) -> tuple[bytes, list[Placement]]:
        """Returns the topic's id and partitions. There are no partitions if the broker does not know the topic yet."""
        entry = bytes(16) + compact_string(topic) + NO_TAGS
        response = self.call(Api.METADATA, compact_array([entry]) + pack("??", False, False) + NO_TAGS)
        response.take("i")
        for _ in response.compact_items():
            _node, _host, _port = response.take("i"), response.compact_bytes(), response.take("i")
            _rack = response.compact_bytes()
            response.skip_tags()
        _cluster, _controller = response.compact_bytes(), response.take("i")
        _topics, _error, _name = response.unsigned(), response.take("h"), response.compact_bytes()
        topic_id, _is_internal = response.take("16s?")
        placements = []
        for _ in response.compact_items():
            _error, _partition, leader, _epoch = response.take("hiii")
            _replicas, in_sync, _offline = ([response.number("i") for _ in response.compact_items()] for _ in range(3))
            response.skip_tags()
            placements.append(Placement(leader, len(in_sync)))
        return topic_id, placements

    def request_preferred_leaders(self, topic: str, partitions: int) -> None:
        """Ignores the results, which are errors for the partitions that need no election."""
        entry = string(topic) + array([pack("i", partition) for partition in range(partitions)])
        self.call(Api.ELECT_LEADERS, array([entry]) + pack("i", TIMEOUT_MS))

    def init_producer(self) -> Producer:
        response = self.call(Api.INIT_PRODUCER_ID, NULL_STRING + pack("i", TIMEOUT_MS))
        response.take("i")
        response.check_error()
        return Producer(*response.take("qh"))

    def try_join_share_group(self, group: str, member: str, topic: str) -> bool:
        """Fails until the group's coordinator has been loaded."""
        body = compact_string(group) + compact_string(member) + pack("i", 0) + NULL_COMPACT
        response = self.call(Api.SHARE_GROUP_HEARTBEAT, body + compact_array([compact_string(topic)]) + NO_TAGS)
        _throttle, error = response.take("ih")
        return not error


def produce_request(topic: str, partitions: Iterable[int], batch: bytes) -> bytes:
    entries = [pack("ii", partition, len(batch)) + batch for partition in partitions]
    return NULL_STRING + pack("hi", ALL_REPLICAS, TIMEOUT_MS) + array([string(topic) + array(entries)])


def parse_produce(response: Response) -> int:
    """Returns the number of batches that were acknowledged."""
    _topics, _name = response.take("i"), response.string()
    partitions = response.items()
    for _ in partitions:
        response.take("i")
        response.check_error()
        response.take("qqq")
    return len(partitions)


def fetch_request(topic: str, partitions: Iterable[int], offset: int, partition_bytes: int) -> bytes:
    """A consumer's fetch without a session."""
    entries = [pack("iiqqi", partition, -1, offset, -1, partition_bytes) for partition in partitions]
    limits = pack("iiiibii", -1, TIMEOUT_MS, 1, FETCH_BYTES_MAX, 0, 0, -1)
    return limits + array([string(topic) + array(entries)]) + array([]) + string("")


def parse_fetch(response: Response) -> int:
    """Returns the bytes of the batches."""
    response.take("i")
    response.check_error()
    _session, _topics, _name = response.take("i"), response.take("i"), response.string()
    total = 0
    for _ in response.items():
        response.take("i")
        response.check_error()
        response.take("qqq")
        _aborted, _replica = [response.take("qq") for _ in response.items()], response.take("i")
        total += len(response.read(response.number("i")))
    return total


def share_fetch_request(group: str, member: str, epoch: int, topic_id: bytes, records: int, accepted: Ranges) -> bytes:
    """Accepts the ranges, and adds their partitions to the session even if they have none."""
    entries = []
    for partition, ranges in accepted.items():
        batches = [pack("qq", *offsets) + compact_array([pack("b", ACCEPT)]) + NO_TAGS for offsets in ranges]
        entries.append(pack("i", partition) + compact_array(batches) + NO_TAGS)
    limits = pack("iiiiii", epoch, TIMEOUT_MS, 1, FETCH_BYTES_MAX, records, records)
    topics = compact_array([topic_id + compact_array(entries) + NO_TAGS])
    return compact_string(group) + compact_string(member) + limits + topics + compact_array([]) + NO_TAGS


def parse_share_fetch(response: Response) -> Ranges:
    """Returns the acquired records."""
    response.take("i")
    response.check_error()
    _message, _lease_ms = response.compact_bytes(), response.take("i")
    acquired: Ranges = {}
    for _ in response.compact_items():
        response.take("16s")
        for _ in response.compact_items():
            partition = response.number("i")
            for _ in ("fetch", "acknowledgment"):
                response.check_error()
                response.compact_bytes()
            _leader = response.take("ii")
            response.skip_tags()
            _batches = response.compact_bytes()
            for _ in response.compact_items():
                first, last, _deliveries = response.take("qqh")
                response.skip_tags()
                acquired.setdefault(partition, []).append((first, last))
            response.skip_tags()
        response.skip_tags()
    return acquired
