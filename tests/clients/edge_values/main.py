#!/usr/bin/env python3
"""Sends edge values of every field of the group, offset, producer and transaction APIs to Apache Kafka and to corelog.

Fails if the outcomes differ in a way that `differences.txt` does not list, or if a listed difference does not occur.
"""

import argparse
import fnmatch
import pathlib
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass

from cases import cases_by_api
from fixture import TRANSIENT, Broker, Fixture, error_codes, poll
from protocol import TIMEOUT_S, Schemas

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[2]
ERROR_NAMES = {
    int(code): name for name, code in re.findall(r"(\w+) = (-?\d+)", (ROOT / "net/wire/src/error_code.rs").read_text())
}
# How long a transient error is retried before it counts as the outcome.
RETRY_S = 10
CONCURRENT_CASES = 16
# A case subscribes at most two share groups to the topic.
CASES_PER_QUEUE = 32


def send(fixture, case, request):
    connection = fixture.connection
    connection.send(case.api, case.version, request)
    if request.get("Acks") == 0:
        # There is no response, but an error closes the connection.
        return connection.call("ApiVersions", 0, {})
    deadline = time.monotonic() + TIMEOUT_S
    while not connection.is_readable(0.5):
        if time.monotonic() > deadline:
            raise TimeoutError
        if case.api == "JoinGroup":
            fixture.yield_to_new_member()
    return connection.receive(case.api, case.version)


def effect(fixture, case, request, response):
    """What an accepted request did, for the APIs whose success a client cannot tell from the error code alone."""
    if case.api == "InitProducerId" and case.version >= 3:
        return "(same-id)" if response["ProducerId"] == request["ProducerId"] else "(new-id)"
    if case.api == "OffsetCommit":
        (topic,) = fixture.require("OffsetFetch", 7)["Topics"]
        return f"({topic['Partitions'][0]['CommittedOffset']})"
    return ""


def outcome(broker, case):
    """The error codes of the response, `ok`, `disconnect` or `timeout`. None if the case does not apply."""
    with closing(Fixture(broker)) as fixture:
        # Several cases use these producer ids, so they must not share a partition.
        if case.api in ("Produce", "WriteTxnMarkers") and case.path[-1:] == ("ProducerId",):
            fixture.topic, fixture.topic_id = fixture.create_topic(records=1)
        fixture.enter(case.state)
        if (request := case.apply(fixture.valid_request(case.api))) is None:
            return None
        try:
            response = poll(lambda: send(fixture, case, request), lambda response: not error_codes(response) & TRANSIENT, RETRY_S)
        except ConnectionError:
            return "disconnect"
        except TimeoutError:
            return "timeout"
        names = sorted(ERROR_NAMES.get(code, str(code)) for code in error_codes(response))
        return "+".join(names) or "ok" + effect(fixture, case, request, response)


def outcomes(broker, cases):
    """Runs one version at a time, because Kafka verifies concurrent writes to transactions by the rules of only one of them."""
    results = {}
    with ThreadPoolExecutor(CONCURRENT_CASES) as pool:
        for version in {case.version for case in cases}:
            selected = [case for case in cases if case.version == version]
            for first in range(0, len(selected), CASES_PER_QUEUE):
                batch = selected[first:first + CASES_PER_QUEUE]
                results |= zip(map(str, batch), pool.map(lambda case: outcome(broker, case), batch))
                if any("Share" in case.api or "share" in case.state for case in batch):
                    broker.replace_queue()
    return [results[str(case)] for case in cases]


@dataclass
class Listed:
    """A line of `differences.txt`."""

    line: str
    is_used: bool = False

    def matches(self, difference):
        def matches_word(word, pattern):
            choices = pattern.replace("[]", "[[]]").split("|")
            return any(fnmatch.fnmatchcase(word, choice) for choice in choices)

        words, patterns = re.split("[ =]", difference), re.split("[ =]", self.line)
        return len(words) == len(patterns) and all(map(matches_word, words, patterns))


def listed_differences():
    """Reads `differences.txt`, without its comments and headings."""
    lines = (HERE / "differences.txt").read_text().splitlines()
    return [Listed(line) for line in lines if line and not line.startswith(("#", "["))]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--schemas", required=True, help="path of the kafka-clients archive")
    parser.add_argument("--kafka", required=True, metavar="HOST:PORT")
    parser.add_argument("--corelog", required=True, metavar="HOST:PORT")
    parser.add_argument("apis", nargs="*", metavar="API", help="run only these APIs, and do not report obsolete lines")
    arguments = parser.parse_args()
    schemas, listed = Schemas(arguments.schemas), listed_differences()
    kafka, corelog = Broker(arguments.kafka, schemas), Broker(arguments.corelog, schemas)
    failures = 0
    for api, cases in cases_by_api(schemas, corelog.versions):
        if arguments.apis and api not in arguments.apis:
            continue
        results = zip(cases, outcomes(kafka, cases), outcomes(corelog, cases))
        results = [(case, expected, actual) for case, expected, actual in results if expected]
        unsent = {case.path for case in cases} - {case.path for case, _, _ in results}
        assert not unsent, f"no valid {api} request has the fields {unsent}"
        differences = [f"{case} {expected} -> {actual}" for case, expected, actual in results if expected != actual]
        print(f"{api}: {len(results)} cases, {len(differences)} differences", flush=True)
        for difference in differences:
            if entry := next((entry for entry in listed if entry.matches(difference)), None):
                entry.is_used = True
            else:
                print(f"  not listed: {difference}")
                failures += 1
    for entry in listed:
        if not entry.is_used and not arguments.apis:
            print(f"listed, but does not occur: {entry.line}")
            failures += 1
    sys.exit(1 if failures else 0)


if __name__ == "__main__":
    main()
