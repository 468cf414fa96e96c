"""Derives the cases from the schemas: a valid request in which one field has an edge value."""

import copy
import re
from dataclasses import dataclass

from fixture import SERIALS, unique_name
from protocol import INTEGERS

GROUP_STATES = [
    "new", "empty", "joined", "classic", "static+classic", "consumer", "static+consumer", "empty-share", "share",
    "unjoined", "empty+unjoined", "consumer+unjoined",
]
PRODUCER_STATES = ["new", "idle", "open", "open+written", "committed"]

# For each API, the states in which its fields are varied. The valid request is sent in all states of its family.
GROUP_APIS = {
    "FindCoordinator": ["new"],
    "JoinGroup": ["new", "empty", "classic", "static+classic"],
    "SyncGroup": ["new", "empty", "joined", "classic", "static+classic"],
    "Heartbeat": ["new", "empty", "classic", "static+classic"],
    "LeaveGroup": ["new", "empty", "classic", "static+classic", "static+consumer"],
    "ConsumerGroupHeartbeat": ["new", "empty", "consumer", "static+consumer"],
    "ShareGroupHeartbeat": ["new", "share"],
    "OffsetCommit": ["new", "empty", "consumer+unjoined", "classic", "static+classic", "consumer"],
    "OffsetFetch": ["new", "empty", "classic", "consumer"],
    "OffsetDelete": ["new", "empty", "classic", "consumer"],
    "DescribeGroups": ["classic"],
    "ConsumerGroupDescribe": ["consumer"],
    "ShareGroupDescribe": ["share"],
    "ListGroups": ["new"],
    "DeleteGroups": ["empty", "classic"],
    "DescribeShareGroupOffsets": ["new", "empty-share"],
    "AlterShareGroupOffsets": ["new", "empty-share", "share"],
    "DeleteShareGroupOffsets": ["new", "empty-share"],
}
SHARE_SESSION_APIS = {"ShareFetch": ["empty-share", "acquired"], "ShareAcknowledge": ["acquired"]}
PRODUCER_APIS = {
    "InitProducerId": ["new", "idempotent", "idle", "open"],
    "Produce": ["new", "idempotent", "idempotent+written", "idle", "open+written"],
    "AddPartitionsToTxn": ["idle", "open"],
    "AddOffsetsToTxn": ["idle", "open"],
    "TxnOffsetCommit": ["idle", "open", "empty+open", "unjoined+open", "classic+open", "consumer+open"],
    "EndTxn": ["idle", "open", "committed"],
    "DescribeProducers": ["new"],
    "DescribeTransactions": ["open"],
    "ListTransactions": ["open"],
    "WriteTxnMarkers": ["open+written"],
}
FAMILIES = [(GROUP_APIS, GROUP_STATES), (SHARE_SESSION_APIS, ["empty-share"]), (PRODUCER_APIS, PRODUCER_STATES)]

# An API with such a name must have cases.
COVERED_NAMES = re.compile("Group|Share|Heartbeat|Coordinator|^Offset(?!ForLeader)|Produce|Txn|Transaction")


def unique_blank():
    return format(next(SERIALS), "b").replace("0", " ").replace("1", "\t")


def edges(field):
    """Maps the name of each edge value to a function that derives it from the valid value."""
    values = {"null": lambda _: None} if field.is_nullable else {}
    if field.type in INTEGERS:
        maximum = 2 ** (int(field.type.removeprefix("int")) - 1) - 1
        values |= {"min": lambda _: -maximum - 1, "-2": lambda _: -2, "-1": lambda _: -1, "0": lambda _: 0, "max": lambda _: maximum}
        # In Kafka, the next producer id belongs to another case.
        if "ProducerId" not in field.name:
            values["next"] = lambda valid: min(valid + 1, maximum)
    elif field.type == "bool":
        values["inverted"] = lambda valid: not valid
    elif field.type == "uuid":
        values |= {"zero": lambda _: bytes(16), "other": lambda _: b"an unknown topic"}
    elif field.type == "string":
        values |= {
            "empty": lambda _: "",
            "blank": lambda _: unique_blank(),
            "other": lambda _: unique_name(),
            "unusual": lambda _: unique_name() + " /:(*\0é\N{SNOWMAN}",
            "long": lambda _: unique_name().ljust(1_000, "x"),
            "longest": lambda _: unique_name().ljust(32_767, "x"),
        }
    elif field.type == "bytes":
        values |= {"empty": lambda _: b"", "malformed": lambda _: b"\xff" * 9, "long": lambda valid: valid.ljust(500_000, b"\0")}
    elif field.type.startswith("[]"):
        values |= {"empty": lambda _: [], "repeated": lambda valid: valid * 2}
    return values


def paths(field, path=()):
    """Yields each field below `field` with its path. The index 0 stands for the first element of an array."""
    if field.type.startswith("[]"):
        children = [(0, field.element())]
    else:
        children = [(member.name, member) for member in field.fields or []]
    for step, child in children:
        yield (*path, step), child
        yield from paths(child, (*path, step))


@dataclass
class Case:
    api: str
    version: int
    state: str
    path: tuple = ()
    field: object = None
    edge: str = None

    def __str__(self):
        name = ".".join(step for step in self.path if step) + ("[]" if self.path[-1:] == (0,) else "")
        return f"{self.api} v{self.version} {self.state} " + (f"{name}={self.edge}" if self.path else "Request=valid")

    def apply(self, request):
        """Returns the request with the edge value, or None if the request lacks the array element that holds the field."""
        request = parent = copy.deepcopy(request)
        for step in self.path[:-1]:
            if not (parent := parent[step]) and parent != {}:
                return None
        if self.path:
            last = self.path[-1]
            valid = parent[0] if last == 0 else parent.get(last, self.field.default)
            parent[last] = edges(self.field)[self.edge](valid)
        return request


def varied_fields(schema, versions):
    """Yields (version, path, field) for all fields of the oldest and the newest version, and for fields that neither has."""
    seen = set()
    for position, version in enumerate(dict.fromkeys([versions[-1], versions[0], *reversed(versions)])):
        for path, field in paths(schema.root(version)):
            if position < 2 or path not in seen:
                seen.add(path)
                yield version, path, field


def cases_by_api(schemas, served):
    """Yields the cases of each API. `served` maps the API keys of corelog to their versions."""
    covered = {api for apis, _ in FAMILIES for api in apis}
    for name, schema in schemas.by_name.items():
        api = name.removesuffix("Request")
        if api != name and schema.key in served and COVERED_NAMES.search(api):
            assert api in covered, f"{api} has no cases"
    for apis, family_states in FAMILIES:
        for api, states in apis.items():
            schema = schemas.request(api)
            versions = [version for version in served[schema.key] if schema.has_version(version)]
            cases = [Case(api, version, state) for version in versions for state in dict.fromkeys(states + family_states)]
            for version, path, field in varied_fields(schema, versions):
                cases += [Case(api, version, state, path, field, edge) for state in states for edge in edges(field)]
            yield api, cases
