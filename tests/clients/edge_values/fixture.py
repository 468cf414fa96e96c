"""The states in which requests are sent, and a valid request for each API."""

import itertools
import struct
import time
from contextlib import closing

from protocol import TIMEOUT_S, Connection

# COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR and CONCURRENT_TRANSACTIONS.
TRANSIENT = {14, 15, 16, 51}
MEMBER_ID_REQUIRED = 79
QUEUE_RECORDS = 3
RUN = int(time.time())
SERIALS = itertools.count()


def unique_name():
    return f"edge-{RUN}-{next(SERIALS)}"


def error_codes(value):
    """The error codes at any level of a response."""
    if isinstance(value, list):
        return set().union(*map(error_codes, value))
    if isinstance(value, dict):
        own = {code for name, code in value.items() if name.endswith("ErrorCode") and code}
        return own | error_codes(list(value.values()))
    return set()


def poll(action, is_done, timeout_s=TIMEOUT_S):
    """Repeats `action` until its result is accepted or the time is up, and returns the last result."""
    deadline = time.monotonic() + timeout_s
    while not is_done(result := action()) and time.monotonic() < deadline:
        time.sleep(0.05)
    return result


class Broker:
    """A broker with two topics: one for producers and groups, and one with fixed contents for share groups."""

    def __init__(self, address, schemas):
        self.address, self.schemas = address, schemas
        self.topic = self.queue = ""
        self.topic_id = self.queue_id = None
        with closing(Fixture(self)) as fixture:
            served = fixture.connection.call("ApiVersions", 0, {})["ApiKeys"]
            self.versions = {api["ApiKey"]: range(api["MinVersion"], api["MaxVersion"] + 1) for api in served}
            self.topic, self.topic_id = fixture.create_topic(records=1)
            self.queue, self.queue_id = fixture.create_topic(QUEUE_RECORDS)
            # Kafka creates its internal topics on demand, and issues producer id 0 first.
            fixture.require("FindCoordinator", 4)
            fixture.require("FindCoordinator", 4, KeyType=1)
            fixture.enter("idempotent")

    def replace_queue(self):
        """corelog limits the share groups of one topic."""
        with closing(Fixture(self)) as fixture:
            fixture.connection.call("DeleteTopics", 5, {"TopicNames": [self.queue], "TimeoutMs": 30_000})
            self.queue, self.queue_id = fixture.create_topic(QUEUE_RECORDS)


class Fixture:
    """A connection with a group and a producer that no other case uses."""

    def __init__(self, broker):
        self.broker, self.connection = broker, Connection(broker.address, broker.schemas)
        self.group, self.member, self.instance, self.generation = unique_name(), "", None, -1
        self.transactional_id, self.producer, self.sequence = unique_name(), {"ProducerId": -1, "ProducerEpoch": -1}, -1
        self.share_session_epoch = 0
        self.topic, self.topic_id = broker.topic, broker.topic_id

    def close(self):
        self.connection.close()

    def require(self, api, version, accepted=frozenset(), **changes):
        """Sends the valid request with `changes` until it succeeds."""
        request = self.valid_request(api) | changes
        response = poll(lambda: self.connection.call(api, version, request), lambda response: error_codes(response) <= accepted)
        assert error_codes(response) <= accepted, f"{self.broker.address} rejected {api} {request}: {response}"
        return response

    def create_topic(self, records):
        """Returns the name and the id of a new topic with one partition."""
        name = unique_name()
        created = self.connection.call("CreateTopics", 7, {"Topics": [{"Name": name, "NumPartitions": 1, "ReplicationFactor": 1}]})
        for _ in range(records):
            self.require("Produce", 9, TopicData=[{"Name": name, "PartitionData": [{"Records": {}}]}])
        return name, created["Topics"][0]["TopicId"]

    def enter(self, state):
        """Enters a state, or several that are joined by `+`."""
        for name in state.split("+"):
            getattr(self, "enter_" + name.replace("-", "_"))()

    def enter_new(self):
        """The broker knows neither the group nor the producer."""

    def enter_empty(self):
        """The group has an offset and no members."""
        self.require("OffsetCommit", 8, Topics=self.offsets(0))

    def enter_classic(self):
        """The only member of a stable classic group."""
        self.enter_joined()
        self.require("SyncGroup", 5)

    def enter_joined(self):
        """The leader of a classic group that waits for its assignment."""
        joined = self.require("JoinGroup", 5, accepted={MEMBER_ID_REQUIRED})
        self.member = joined["MemberId"]
        if joined["ErrorCode"]:
            joined = self.require("JoinGroup", 5)
        self.generation = joined["GenerationId"]

    def enter_static(self):
        """Makes the member of the next state a static member."""
        self.instance = "instance"

    def enter_consumer(self):
        """The only member of a stable group of the consumer protocol."""
        self.join_with_heartbeats("ConsumerGroupHeartbeat")

    def enter_unjoined(self):
        """A consumer of the consumer protocol that has chosen its member id, but is not a member."""
        if self.generation > 0:
            self.require("ConsumerGroupHeartbeat", 1, MemberEpoch=-1)
        self.member, self.generation = "member", -1

    def enter_share(self):
        """The only member of a stable share group."""
        self.join_with_heartbeats("ShareGroupHeartbeat")

    def join_with_heartbeats(self, api):
        def heartbeat():
            response = self.require(api, 1)
            self.generation = response["MemberEpoch"]
            return response["Assignment"] and response["Assignment"]["TopicPartitions"]

        self.member = "member"
        assert poll(heartbeat, bool), f"{self.broker.address} assigned no partition"

    def enter_empty_share(self):
        """A share group with a start offset and no members."""
        self.require("AlterShareGroupOffsets", 0)

    def enter_acquired(self):
        """A share session that has acquired the first record."""
        def fetch():
            topics = self.require("ShareFetch", 2, ShareSessionEpoch=0)["Responses"]
            return [partition for topic in topics for partition in topic["Partitions"] if partition["AcquiredRecords"]]

        self.enter_empty_share()
        assert poll(fetch, bool), f"{self.broker.address} delivered no record"
        self.share_session_epoch = 1

    def enter_idempotent(self):
        """An idempotent producer that has not written yet."""
        self.transactional_id = None
        self.enter_idle()

    def enter_idle(self):
        """A transactional producer without a transaction."""
        response = self.require("InitProducerId", 4)
        self.producer, self.sequence = {name: response[name] for name in self.producer}, 0

    def enter_written(self):
        """The producer of the previous state has written a batch."""
        self.require("Produce", 9)
        self.sequence += 1

    def enter_open(self):
        """An open transaction that includes the partition and the group."""
        self.enter_idle()
        self.require("AddPartitionsToTxn", 3)
        self.require("AddOffsetsToTxn", 3)

    def enter_committed(self):
        """A transactional producer whose last transaction is complete."""
        self.enter_open()
        self.require("EndTxn", 3)
        describe = lambda: self.require("DescribeTransactions", 0)["TransactionStates"][0]["TransactionState"]
        assert poll(describe, "CompleteCommit".__eq__) == "CompleteCommit"

    def yield_to_new_member(self):
        """Leaves the classic group if another member is waiting for its rebalance."""
        with closing(Connection(self.broker.address, self.broker.schemas)) as connection:
            (group,) = connection.call("DescribeGroups", 5, self.valid_request("DescribeGroups"))["Groups"]
            if len(group["Members"]) > 1:
                connection.call("LeaveGroup", 5, self.valid_request("LeaveGroup"))

    def offsets(self, offset):
        partitions = [{"CommittedOffset": offset, "CommittedMetadata": "metadata"}]
        return [{"Name": self.topic, "TopicId": self.topic_id, "Partitions": partitions}]

    def valid_request(self, api):
        """The request that a client would send in this state, with the fields of all versions. No array is empty."""
        broker = self.broker
        group = {"GroupId": self.group}
        committer = group | {"MemberId": self.member, "GroupInstanceId": self.instance, "GenerationIdOrMemberEpoch": self.generation}
        member = group | {"MemberId": self.member or "member", "GroupInstanceId": self.instance, "GenerationId": max(self.generation, 1)}
        heartbeat = group | {"MemberId": member["MemberId"], "MemberEpoch": max(self.generation, 0)}
        transaction = {"TransactionalId": self.transactional_id} | self.producer
        topic = {"Name": self.topic, "TopicId": self.topic_id}
        partitions = [topic | {"PartitionIndexes": [0]}]
        topics = struct.pack(">hih", 0, 1, len(self.topic)) + self.topic.encode()
        subscription, assignment = topics + struct.pack(">i", -1), topics + struct.pack(">iii", 1, 0, -1)
        acknowledgments = [{"AcknowledgeTypes": [1]}] if self.share_session_epoch else []
        session = group | {
            "MemberId": member["MemberId"],
            "ShareSessionEpoch": self.share_session_epoch,
            "Topics": [{"TopicId": broker.queue_id, "Partitions": [{"AcknowledgementBatches": acknowledgments}]}],
        }
        batch = self.producer | {"BaseSequence": self.sequence, "IsTransactional": self.sequence >= 0 and bool(self.transactional_id)}
        return {
            "FindCoordinator": {"Key": self.group, "CoordinatorKeys": [self.group]},
            "JoinGroup": committer | {
                "SessionTimeoutMs": 300_000,
                "RebalanceTimeoutMs": 300_000,
                "ProtocolType": "consumer",
                "Protocols": [{"Name": "range", "Metadata": subscription}],
            },
            "SyncGroup": member | {
                "ProtocolType": "consumer",
                "ProtocolName": "range",
                "Assignments": [{"MemberId": member["MemberId"], "Assignment": assignment}],
            },
            "Heartbeat": member,
            "LeaveGroup": member | {"Members": [member]},
            "DescribeGroups": {"Groups": [self.group]},
            "ListGroups": {"StatesFilter": ["Assigning"], "TypesFilter": ["consumer"]},
            "DeleteGroups": {"GroupsNames": [self.group]},
            "ConsumerGroupHeartbeat": heartbeat | {
                "InstanceId": self.instance,
                "RebalanceTimeoutMs": 300_000,
                "SubscribedTopicNames": [self.topic],
                "TopicPartitions": [topic | {"Partitions": [0]}] if self.generation > 0 else [],
            },
            "ConsumerGroupDescribe": {"GroupIds": [self.group]},
            "ShareGroupHeartbeat": heartbeat | {"SubscribedTopicNames": [broker.queue]},
            "ShareGroupDescribe": {"GroupIds": [self.group]},
            "ShareFetch": session | {
                "MaxWaitMs": 100,
                "MinBytes": 1,
                "MaxRecords": 1,
                "BatchSize": 1,
                "ForgottenTopicsData": [topic | {"Partitions": [0]}] if self.share_session_epoch else [],
            },
            "ShareAcknowledge": session,
            "DescribeShareGroupOffsets": {"Groups": [group | {"Topics": [{"TopicName": broker.queue, "Partitions": [0]}]}]},
            "AlterShareGroupOffsets": group | {"Topics": [{"TopicName": broker.queue, "Partitions": [{}]}]},
            "DeleteShareGroupOffsets": group | {"Topics": [{"TopicName": broker.queue}]},
            "OffsetCommit": committer | {"Topics": self.offsets(1)},
            "OffsetFetch": group | {
                "Topics": partitions,
                "Groups": [group | {"MemberId": self.member or None, "MemberEpoch": self.generation, "Topics": partitions}],
            },
            "OffsetDelete": group | {"Topics": [topic | {"Partitions": [{}]}]},
            "InitProducerId": transaction | {"TransactionTimeoutMs": 600_000},
            "Produce": {
                "TransactionalId": self.transactional_id if batch["IsTransactional"] else None,
                "Acks": -1,
                "TimeoutMs": 30_000,
                "TopicData": [topic | {"PartitionData": [{"Records": batch}]}],
            },
            "DescribeProducers": {"Topics": [{"Name": broker.queue, "PartitionIndexes": [0]}]},
            "AddPartitionsToTxn": {
                "V3AndBelow" + name: value for name, value in (transaction | {"Topics": [topic | {"Partitions": [0]}]}).items()
            },
            "AddOffsetsToTxn": transaction | group,
            "TxnOffsetCommit": transaction | committer | {"Topics": self.offsets(1)},
            "EndTxn": transaction | {"Committed": True},
            "WriteTxnMarkers": {"Markers": [self.producer | {"Topics": partitions}]},
            "DescribeTransactions": {"TransactionalIds": [self.transactional_id]},
            "ListTransactions": {"StateFilters": ["Ongoing"], "ProducerIdFilters": [self.producer["ProducerId"]]},
        }[api]
