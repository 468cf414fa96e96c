#!/usr/bin/env python3
"""Records frames of confluent-kafka's serializers, the responses of a registry and the expected JSON.

    pip install 'confluent-kafka[avro,json,protobuf]==2.16.2' grpcio-tools googleapis-common-protos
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

# A value of each type whose file is built into the registries, by the name of that file.
GOOGLE_TYPES = {
    "calendar_period": ("CalendarPeriod", "WEEK"),
    "color": ("Color", {"red": 0.5, "alpha": {"value": 0.25}}),
    "date": ("Date", {"year": 2026, "month": 7, "day": 1}),
    "datetime": ("DateTime", {"hours": 7, "time_zone": {"id": "Europe/Oslo"}}),
    "dayofweek": ("DayOfWeek", "MONDAY"),
    "decimal": ("Decimal", {"value": "1.5"}),
    "expr": ("Expr", {"expression": "x"}),
    "fraction": ("Fraction", {"numerator": 7, "denominator": 8}),
    "interval": ("Interval", {"start_time": {"seconds": 7}}),
    "latlng": ("LatLng", {"latitude": 0.5}),
    "money": ("Money", {"currency_code": "EUR"}),
    "month": ("Month", "JANUARY"),
    "phone_number": ("PhoneNumber", {"short_code": {"region_code": "NO", "number": "112"}}),
    "postal_address": ("PostalAddress", {"region_code": "NO", "address_lines": ["a"]}),
    "quaternion": ("Quaternion", {"x": 0.5}),
    "timeofday": ("TimeOfDay", {"hours": 7}),
}
PROTO_FILES["shop/types.proto"] = "\n".join(
    ['syntax = "proto3";']
    + [f'import "google/type/{file}.proto";' for file in GOOGLE_TYPES]
    + ["message Types {"]
    + [f"  google.type.{kind} {file} = {number};" for number, (file, (kind, _)) in enumerate(GOOGLE_TYPES.items(), 1)]
    + ["}"]
)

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
        return importlib.import_module("shop.order_pb2"), importlib.import_module("shop.types_pb2")


def protobuf(message):
    return serialize(ProtobufSerializer(type(message), client), message)


def add_protobuf():
    shop, types = compile_protobuf()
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
    built_in = types.Types(**{file: value for file, (_, value) in GOOGLE_TYPES.items()})
    for name, message in [("first", order), ("nested", line), ("second", wrapper), ("built-in", built_in)]:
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


def add_served(name, schema_id, schema, data, references=None, **expected):
    """Adds a frame of a schema that registries serve, but that the serializers here would not register.

    A string is a Protobuf file, and anything else an Avro schema. `references` has such schemas by name.
    """

    def response(schema):
        return {"schemaType": "PROTOBUF", "schema": schema} if isinstance(schema, str) else {"schema": json.dumps(schema)}

    responses[f"/schemas/ids/{schema_id}"] = root = response(schema)
    for index, (reference, definition) in enumerate((references or {}).items()):
        subject = f"{schema_id}-{index}"
        root.setdefault("references", []).append({"name": reference, "subject": subject, "version": 1})
        responses[f"/subjects/{subject}/versions/1"] = response(definition)
    add(name, schema_id.to_bytes(5, "big") + data, **expected)


def add_older_avro():
    """Registries validate a schema only when it is registered, and their rules have become stricter."""
    state = {"type": "enum", "name": "2nd-state", "symbols": ["new", "in-progress"], "default": "gone"}
    schema = avro_record("Order-v1", **{"order-id": "int", "gr\u00f6\u00dfe": state, "again": "db-1.shop.2nd-state"})
    schema["namespace"] = "db-1.shop"
    shown = {"order-id": 1, "gr\u00f6\u00dfe": "in-progress", "again": "new"}
    add_served("Avro with invalid names", 820, schema, b"\x02\x02\0", json=shown)

    field = {"name": "code", "type": {"type": {"type": "int"}}, "order": "any", "aliases": ["a-b"], "doc": 7}
    schema = {"type": "error", "name": "Failure", "namespace": None, "aliases": ["a-b"], "fields": [field]}
    add_served("Avro with invalid attributes", 821, schema, b"\x02", json={"code": 1})

    unused = [{"type": "enum", "name": "Empty", "symbols": []}, avro_record("Never", none=[])]
    add_served("Avro with empty types", 822, avro_record("Box", used=["int", *unused]), b"\0\x02", json={"used": 1})

    plain = {"type": "enum", "name": "Plain", "namespace": "", "symbols": ["A"]}
    schema = avro_record("Box", first=plain, second="Plain", third={"type": "Plain"})
    add_served("Avro type without a namespace", 823, schema, b"\0\0\0", json={"first": "A", "second": "A", "third": "A"})

    unit = {"type": "enum", "name": "Unit", "symbols": ["KG"]}
    references = {
        "shop.A": avro_record("A", unit=unit),
        "shop.B": avro_record("B", unit="Unit"),
        "shop.C": [avro_record("C", unit=unit), "null"],
    }
    shown = {name: {"unit": "KG"} for name in "abc"}
    schema = avro_record("Box", a="A", b="B", c="C")
    add_served("Avro references that share a type", 824, schema, b"\0\0\0", references, json=shown)


def add_avro_logical_types():
    def logical(name, kind, /, **attributes):
        return {"type": kind, "logicalType": name, **attributes}

    fields = {
        "no_precision": (logical("decimal", "bytes", scale=2), b"\x02\x07", "Bw=="),
        "large_scale": (logical("decimal", "bytes", precision=1, scale=2), b"\x02\x07", "Bw=="),
        "price": (logical("decimal", "fixed", name="Price", size=1, precision=2, scale=1), b"\x07", "0.7"),
        "cost": ("Price", b"\xff", "-0.1"),
        "no_uuid": (logical("uuid", "string"), b"\x02X", "X"),
        "uuid": (logical("uuid", "fixed", name="Id", size=16), bytes(range(16)), "00010203-0405-0607-0809-0a0b0c0d0e0f"),
        "date": (logical("date", "string"), b"\x02X", "X"),
        "duration": (logical("duration", "fixed", name="Span", size=12), bytes(12), "A" * 16),
    }
    schema = avro_record("Box", **{name: kind for name, (kind, _, _) in fields.items()})
    data = b"".join(data for _, data, _ in fields.values())
    add_served("Avro logical types", 825, schema, data, json={name: shown for name, (_, _, shown) in fields.items()})


def add_protobuf_imports():
    text = """syntax = "proto3";
import "confluent/types/decimal.proto";
import "confluent/type/variant.proto";
import "google/protobuf/type.proto";
message Row { confluent.type.Decimal price = 1; confluent.type.Variant any = 2; google.protobuf.Field.Kind kind = 3; }
"""
    shown = {"price": {"value": "Bw==", "precision": 0, "scale": 0}, "any": {"metadata": "", "value": ""}, "kind": "TYPE_DOUBLE"}
    add_served("Confluent's Protobuf types", 830, text, b"\0\x0a\x03\x0a\x01\x07\x12\0\x18\x01", json=shown)

    text = 'syntax = "proto3"; import "base.proto"; message Row { google.type.Month indirect = 1; }'
    references = {"base.proto": 'syntax = "proto3"; import "google/type/month.proto";'}
    add_served("indirect Protobuf import", 831, text, b"\0\x08\x01", references, json={"indirect": "JANUARY"})

    text = 'syntax = "proto3"; import "google/type/month.proto"; message Row { google.type.Month own = 1; }'
    references = {"google/type/month.proto": 'syntax = "proto3"; package google.type; enum Month { OTHER = 0; }'}
    add_served("replaced Protobuf import", 832, text, b"\0", references, json={"own": "OTHER"})

    text = """syntax = "proto2";
package shop;
message Row { optional int32 size = 1 [default = 5]; optional group Part = 2 { optional int32 n = 1; } extensions 10 to 20; }
extend Row { optional int32 extra = 10; }
"""
    shown = {"part": {"n": 1}, "[shop.extra]": 7}
    add_served("Protobuf group and extension", 833, text, b"\0\x13\x08\x01\x14\x50\x07", json=shown)


def add_context():
    """The id has another schema in the default context, which the registry returns unless it is told the subject."""
    add_served("Avro in a context", 840, avro_record("Box", in_default_context="int"), b"\x02", json={"in_context": {"n": 1}})
    responses["/subjects/%3A.eu%3Apart/versions/1"] = {"schema": json.dumps(avro_record("Part", n="int"))}
    for subject in ["t-value", "k-key"]:
        responses[f"/schemas/ids/840?subject={subject}"] = {
            "subject": f":.eu:{subject}",
            "schema": json.dumps(avro_record("Box", in_context="Part")),
            "references": [{"name": "shop.Part", "subject": "part", "version": 1}],
        }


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
add_older_avro()
add_avro_logical_types()
add_protobuf_imports()
add_context()
print(json.dumps({"registry": responses, "cases": cases}, indent=1))
