"""A Kafka client that encodes any request from the message schemas in Kafka's own `kafka-clients` archive.

Messages are dictionaries with the field names of the schemas. An absent field has its default value.
"""

import io
import json
import re
import select
import socket
import struct
import time
import zipfile
from dataclasses import dataclass

INTEGERS = {"int8": "b", "int16": "h", "uint16": "H", "int32": "i", "int64": "q"}
FIXED = INTEGERS | {"bool": "?", "uuid": "16s"}
TIMEOUT_S = 30


@dataclass
class Field:
    """A field in one version of a message. `fields` describes a structure, or the elements of an array of structures."""

    name: str
    type: str
    is_nullable: bool = False
    default: object = None
    fields: list = None

    def element(self):
        return Field(self.name, self.type.removeprefix("[]"), fields=self.fields)


# The producer's fields in the header of a record batch, which the schemas treat as opaque.
BATCH_FIELDS = [
    Field("ProducerId", "int64", default=-1),
    Field("ProducerEpoch", "int16", default=-1),
    Field("BaseSequence", "int32", default=-1),
    Field("IsTransactional", "bool", default=False),
    Field("IsControl", "bool", default=False),
]


def includes(versions, version):
    """Whether a range such as `3+`, `0-2`, `1` or `none` includes the version."""
    if versions == "none":
        return False
    if versions.endswith("+"):
        return version >= int(versions[:-1])
    first, _, last = versions.partition("-")
    return int(first) <= version <= int(last or first)


def default_of(definition):
    kind, default = definition["type"], str(definition.get("default", ""))
    if default == "null":
        return None
    if kind in INTEGERS:
        return int(default or "0", 0)
    if kind.startswith("[]"):
        return []
    return {"bool": default.lower() == "true", "string": default, "uuid": bytes(16), "bytes": b""}.get(kind)


class Schema:
    def __init__(self, text):
        self.definition = json.loads(re.sub(r"^\s*//.*$", "", text, flags=re.MULTILINE))
        self.key = self.definition["apiKey"]
        self.structures = {common["name"]: common["fields"] for common in self.definition.get("commonStructs", [])}
        self.resolved = {}

    def has_version(self, version):
        return includes(self.definition["validVersions"], version)

    def is_flexible(self, version):
        return includes(self.definition["flexibleVersions"], version)

    def root(self, version):
        """The message as a structure, without its tagged fields."""
        if version not in self.resolved:
            self.resolved[version] = Field("", "message", fields=self.resolve(self.definition["fields"], version))
        return self.resolved[version]

    def resolve(self, definitions, version):
        fields = []
        for definition in definitions:
            if not includes(definition["versions"], version) or "tag" in definition:
                continue
            kind = definition["type"]
            is_nullable = includes(definition.get("nullableVersions", "none"), version)
            field = Field(definition["name"], kind, is_nullable, default_of(definition))
            if nested := definition.get("fields") or self.structures.get(kind.removeprefix("[]")):
                field.fields = self.resolve(nested, version)
            if kind == "records":
                field.fields = BATCH_FIELDS
            fields.append(field)
        return fields


class Schemas:
    def __init__(self, path):
        with zipfile.ZipFile(path) as archive:
            pattern = re.compile(r"common/message/(\w+(?:Request|Response))\.json")
            matches = filter(None, map(pattern.fullmatch, archive.namelist()))
            self.by_name = {match[1]: Schema(archive.read(match[0]).decode()) for match in matches}

    def request(self, api):
        return self.by_name[api + "Request"]

    def response(self, api):
        return self.by_name[api + "Response"]


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def encode_batch(header):
    """A batch with one record, whose key is null and whose value is `v`."""
    header = {field.name: field.default for field in BATCH_FIELDS} | header
    attributes = header["IsTransactional"] << 4 | header["IsControl"] << 5
    now_ms = int(time.time() * 1000)
    producer = header["ProducerId"], header["ProducerEpoch"], header["BaseSequence"]
    covered = struct.pack(">hiqqqhii", attributes, 0, now_ms, now_ms, *producer, 1) + b"\x0e\0\0\0\x01\x02v\0"
    return struct.pack(">qiibI", 0, 9 + len(covered), -1, 2, crc32c(covered)) + covered


def encode_length(length, kind, is_flexible):
    """The length of a string, byte string or array. -1 stands for null."""
    if not is_flexible:
        return struct.pack(">h" if kind == "string" else ">i", length)
    encoded, rest = b"", length + 1
    while rest >= 0x80:
        encoded, rest = encoded + bytes([rest & 0x7F | 0x80]), rest >> 7
    return encoded + bytes([rest])


def encode(field, value, is_flexible):
    if field.type in FIXED:
        return struct.pack(">" + FIXED[field.type], value)
    if value is None:
        return encode_length(-1, field.type, is_flexible)
    if field.type.startswith("[]"):
        elements = b"".join(encode(field.element(), element, is_flexible) for element in value)
        return encode_length(len(value), field.type, is_flexible) + elements
    if field.type in ("string", "bytes", "records"):
        data = {"string": str.encode, "bytes": bytes, "records": encode_batch}[field.type](value)
        return encode_length(len(data), field.type, is_flexible) + data
    members = b"".join(encode(member, value.get(member.name, member.default), is_flexible) for member in field.fields)
    return members + (b"\0" if is_flexible else b"")


class Decoder:
    def __init__(self, data, is_flexible):
        self.input, self.is_flexible = io.BytesIO(data), is_flexible

    def fixed(self, layout):
        return struct.unpack(">" + layout, self.input.read(struct.calcsize(layout)))[0]

    def varint(self):
        byte = self.fixed("B")
        return byte if byte < 0x80 else byte & 0x7F | self.varint() << 7

    def skip_tagged_fields(self):
        for _ in range(self.varint() if self.is_flexible else 0):
            self.varint()
            self.input.read(self.varint())

    def value(self, field):
        if field.type in FIXED:
            return self.fixed(FIXED[field.type])
        if field.type.startswith("[]") or field.type in ("string", "bytes", "records"):
            length = self.varint() - 1 if self.is_flexible else self.fixed("h" if field.type == "string" else "i")
            if length < 0:
                return None
            if field.type.startswith("[]"):
                return [self.value(field.element()) for _ in range(length)]
            data = self.input.read(length)
            return data.decode(errors="replace") if field.type == "string" else data
        if field.is_nullable and self.fixed("b") < 0:
            return None
        members = {member.name: self.value(member) for member in field.fields}
        self.skip_tagged_fields()
        return members


class Connection:
    """Raises ConnectionError if the broker disconnects, and TimeoutError if it does not respond."""

    def __init__(self, address, schemas):
        host, port = address.rsplit(":", 1)
        self.socket, self.schemas = socket.create_connection((host, int(port)), TIMEOUT_S), schemas
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def close(self):
        self.socket.close()

    def send(self, api, version, request):
        schema = self.schemas.request(api)
        is_flexible = schema.is_flexible(version)
        header = struct.pack(">hhih4s", schema.key, version, 1, 4, b"edge") + (b"\0" if is_flexible else b"")
        frame = header + encode(schema.root(version), request, is_flexible)
        self.socket.sendall(struct.pack(">i", len(frame)) + frame)

    def is_readable(self, timeout_s):
        return bool(select.select([self.socket], [], [], timeout_s)[0])

    def receive(self, api, version):
        schema = self.schemas.response(api)
        (length,) = struct.unpack(">i", self.read(4))
        decoder = Decoder(self.read(length), schema.is_flexible(version))
        decoder.fixed("i")
        decoder.skip_tagged_fields()
        return decoder.value(schema.root(version))

    def call(self, api, version, request):
        self.send(api, version, request)
        return self.receive(api, version)

    def read(self, count):
        data = b""
        while len(data) < count:
            if not (more := self.socket.recv(count - len(data))):
                raise ConnectionError("the broker closed the connection")
            data += more
        return data
