#!/usr/bin/env python3
"""Records frames of confluent-kafka's serializers, the responses of a registry and the expected JSON.

    pip install 'confluent-kafka[avro,json,protobuf]==2.16.2' grpcio-tools
    tests/clients/schema_frames.py > tests/data/schema_frames.json
"""

import base64
import datetime
import decimal
import importlib
import json
import pathlib
import site
import subprocess
import sys
import tempfile
import urllib.parse

from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, json_format

PROTO_FILES = {
    "shop/address.proto": """syntax = "proto2";
package shop.places;
message Address { required string city = 1; optional int32 floor = 2; }
""",
    "shop/order.proto": """syntax = "proto3";
package shop;
import "google/protobuf/any.proto";
import "google/protobuf/timestamp.proto";
import "google/type/money.proto";
import "shop/address.proto";
message Order {
  enum State { NEW = 0; PAID = 1; }
  message Line { string sku = 1; sint32 change = 2; }
  int64 order_id = 1;
  State state = 2;
  repeated Line lines = 3;
  map<string, int32> counts = 4;
  places.Address address = 5;
  google.protobuf.Timestamp placed = 6;
  google.type.Money total = 7;
  oneof payment { string card = 8; bytes token = 9; }
  repeated uint32 bins = 10;
  optional bool gift = 11;
}
message Wrapper { google.protobuf.Any inner = 1; Wrapper next = 2; }
""",
}

client = SchemaRegistryClient.new_client({"url": "mock://"})
responses = {}
cases = []


def record_response(path, schema):
    text = schema.schema_str
    if schema.schema_type == "PROTOBUF":
        # The serializer registers a descriptor, and a registry returns it as text.
        text = PROTO_FILES[descriptor_pb2.FileDescriptorProto.FromString(base64.b64decode(text)).name]
    responses[path] = {"schema": text}
    if schema.schema_type != "AVRO":
        responses[path]["schemaType"] = schema.schema_type
    for reference in schema.references or []:
        responses[path].setdefault("references", []).append(reference.to_dict())
        subject = urllib.parse.quote(reference.subject, safe="")
        referenced = client.get_version(reference.subject, reference.version).schema
        record_response(f"/subjects/{subject}/versions/{reference.version}", referenced)


def serialize(serializer, value):
    frame = serializer(value, SerializationContext(f"topic{len(cases)}", MessageField.VALUE))
    schema_id = int.from_bytes(frame[1:5], "big")
    record_response(f"/schemas/ids/{schema_id}", client.get_schema(schema_id))
    return frame


def add(name, frame, **expected):
    cases.append({"name": name, "frame": base64.b64encode(frame).decode(), **expected})


def avro(schema, value, references=()):
    return serialize(AvroSerializer(client, Schema(json.dumps(schema), "AVRO", list(references))), value)


def avro_record(name, **fields):
    fields = [{"name": field, "type": schema} for field, schema in fields.items()]
    return {"type": "record", "name": name, "namespace": "shop", "fields": fields}


def add_avro():
    add("Avro string", avro({"type": "string"}, "order-7"), json="order-7")

    country = {"type": "enum", "name": "Country", "symbols": ["NO", "SE"]}
    address = avro_record("Address", city="string", country=country)
    client.register_schema("address", Schema(json.dumps(address), "AVRO"))
    order = avro_record(
        "Order",
        id="long",
        change="long",
        address="Address",
        origin="shop.Country",
        note=["null", "string"],
        weights={"type": "array", "items": "float"},
        flags={"type": "map", "values": "boolean"},
        total={"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2},
        placed={"type": "long", "logicalType": "timestamp-millis"},
        token={"type": "fixed", "name": "Token", "size": 2},
        ratio="double",
    )
    order["fields"][4]["default"] = None
    plain = {
        "id": 2**53 + 1,
        "change": -(2**40),
        "address": {"city": "Troms\u00f8", "country": "NO"},
        "origin": "SE",
        "note": "fragile",
        "weights": [0.1, 2.5],
        "flags": {"gift": True},
    }
    placed = datetime.datetime(2026, 1, 1, tzinfo=datetime.timezone.utc)
    value = {"total": decimal.Decimal("-0.05"), "placed": placed, "token": b"\xff\0", "ratio": float("inf")}
    shown = {"total": "-0.05", "placed": 1767225600000, "token": "/wA=", "ratio": "Infinity"}
    frame = avro(order, plain | value, [SchemaReference("shop.Address", "address", 1)])
    add("Avro record with a reference", frame, json=plain | shown)
    add("truncated Avro", frame[:-3], error="invalid data")
    add("Avro with more bytes", frame + b"\0", error="invalid data")
    add("Avro bytes", avro({"type": "bytes"}, b"\xff\0"), json="/wA=")

    chain = {"next": {"next": None}}
    frame = avro(avro_record("Node", next=["null", "Node"]), chain)
    add("recursive Avro", frame, json=chain)
    add("deep Avro", frame[:5] + b"\x02" * 3000 + b"\0", error="invalid data")
    frame = avro({"type": "array", "items": "null"}, [])
    add("endless Avro array", frame[:5] + b"\xfe\xff\xff\xff\xff\x7f\0", error="invalid data")


def compile_protobuf():
    with tempfile.TemporaryDirectory() as directory:
        pathlib.Path(directory, "shop").mkdir()
        for name, text in PROTO_FILES.items():
            pathlib.Path(directory, name).write_text(text)
        flags = ["-I.", f"-I{site.getsitepackages()[0]}", "--python_out=."]
        subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *flags, *PROTO_FILES], cwd=directory, check=True)
        sys.path.insert(0, directory)
        return importlib.import_module("shop.order_pb2")


def protobuf(message):
    return serialize(ProtobufSerializer(type(message), client), message)


def add_protobuf():
    shop = compile_protobuf()
    line = shop.Order.Line(sku="a", change=-2)
    order = shop.Order(
        order_id=2**53 + 1,
        lines=[line],
        counts={"a": 1},
        address={"city": "Oslo"},
        placed={"seconds": 1767225600},
        total={"currency_code": "EUR", "units": 3},
        token=b"\xff\0",
        bins=[1, 300],
    )
    wrapper = shop.Wrapper()
    wrapper.inner.Pack(line)
    for name, message in [("first", order), ("nested", line), ("second", wrapper)]:
        shown = json_format.MessageToDict(message, always_print_fields_with_no_presence=True, preserving_proto_field_name=True)
        add(f"{name} Protobuf message", protobuf(message), json=shown)
    for _ in range(70):
        wrapper = shop.Wrapper(inner={"type_url": "a/shop.Wrapper", "value": wrapper.SerializeToString()})
    add("deep Protobuf Any", protobuf(wrapper), error="more than 64 levels")
    add("unknown Protobuf index", protobuf(order)[:5] + b"\x02\x7e", error="no message with this index")


def add_protobuf_options():
    """Evaluating custom options could overflow the stack, so even an undeclared one is ignored."""
    text = """syntax = "proto3";
import "confluent/meta.proto";
option (undeclared).a = 1;
enum Size { option allow_alias = true; NONE = 0; BIG = 1; LARGE = 1; }
message Box { option (undeclared) = { a: 1 }; Size size = 1 [(confluent.field_meta) = { tags: ["a"] }]; }
"""
    responses["/schemas/ids/800"] = {"schemaType": "PROTOBUF", "schema": text}
    add("Protobuf options", (800).to_bytes(5, "big") + b"\0", json={"size": "NONE"})


def add_avro_defaults():
    """Evaluating defaults can take exponential time, so even an invalid one is ignored."""
    schema = {"type": "record", "name": "Box", "fields": [{"name": "size", "type": "int", "default": None}]}
    responses["/schemas/ids/801"] = {"schemaType": "AVRO", "schema": json.dumps(schema)}
    add("Avro defaults", (801).to_bytes(5, "big") + b"\x02", json={"size": 1})


def add_protobuf_maps():
    """Confluent's Java serializer registers the entry type of a map as a nested message, which then has an index."""
    events = "message Paid { int32 paid_cents = 1; } message Refunded { int32 refunded_cents = 1; }"
    entry = "message LabelsEntry { option map_entry = true; string key = 1; string value = 2; }"
    for schema_id, labels in [(802, "map<string, string> labels = 1;"), (803, f"repeated LabelsEntry labels = 1; {entry}")]:
        text = f'syntax = "proto3"; message Order {{ {labels} {events} }}'
        responses[f"/schemas/ids/{schema_id}"] = {"schemaType": "PROTOBUF", "schema": text}
    short, written = (802).to_bytes(5, "big"), (803).to_bytes(5, "big")
    add("Protobuf message after a map", short + b"\x04\0\x02\x08\x07", json={"refunded_cents": 7})
    add("Protobuf index past the messages", short + b"\x04\0\x04", error="no message with this index")
    add("Protobuf message after a map entry", written + b"\x04\0\x02\x08\x07", json={"paid_cents": 7})
    add("Protobuf map with an entry type", written + b"\0\x0a\x06\x0a\x01k\x12\x01v", json={"labels": {"k": "v"}})


def add_json():
    value = {"id": 7, "note": "a\nb"}
    frame = serialize(JSONSerializer(json.dumps({"title": "Order", "type": "object"}), client), value)
    add("JSON Schema", frame, json=value)
    add("truncated JSON", frame[:-1], error="invalid data")


def add_unusable_schemas():
    for schema_id, name, schema_type, text in [
        (900, "unknown Avro type", "AVRO", '"Missing"'),
        (901, "import of a local file", "PROTOBUF", 'syntax = "proto3"; import "etc/passwd";'),
        (902, "long Avro name", "AVRO", json.dumps(avro_record("a" * 513))),
        (903, "long Protobuf name", "PROTOBUF", f"message {'a' * 513} {{}}"),
        (904, "long nested Protobuf name", "PROTOBUF", f"message {'a' * 300} {{ message {'b' * 300} {{}} }}"),
    ]:
        responses[f"/schemas/ids/{schema_id}"] = {"schemaType": schema_type, "schema": text}
        add(name, schema_id.to_bytes(5, "big") + b"\0", error="invalid schema")
    add("unknown schema", (999).to_bytes(5, "big"), error="the registry has no schema 999")


add_avro()
add_protobuf()
add_protobuf_options()
add_avro_defaults()
add_json()
add_unusable_schemas()
add_protobuf_maps()
print(json.dumps({"registry": responses, "cases": cases}, indent=1))
