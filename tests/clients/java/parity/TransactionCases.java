package parity;

import static parity.Fixture.*;
import static parity.Transcript.check;

import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;

/** Transactional producers, what consumers see of them, and their administration. */
final class TransactionCases {
    private TransactionCases() {}

    static void run() throws Exception {
        TopicPartition partition = createTopic("x-topic", 1);
        try (var producer = producer("transactional.id=x-main")) {
            check("beginTransaction before init", () -> producer.beginTransaction());
            check("initTransactions", () -> producer.initTransactions());
            check("initTransactions again", () -> producer.initTransactions());
            check("describeTransactions, empty", () -> admin.describeTransactions(List.of("x-main")));
            commitAndAbort(producer, partition);
            offsets(producer, partition);
        }
        fencing(partition);
        mistakes(partition);
    }

    private static Producer<String, String> open(String id, TopicPartition partition, String... settings) throws Exception {
        var producer = producer(concat(settings, "transactional.id=" + id));
        producer.initTransactions();
        producer.beginTransaction();
        producer.send(record(partition, 0)).get();
        return producer;
    }

    private static TransactionDescription awaitState(String id, TransactionState state) throws Exception {
        return await(() -> admin.describeTransactions(List.of(id)).description(id).get(), described -> described.state() == state);
    }

    private static Object list(ListTransactionsOptions options) throws Exception {
        return admin.listTransactions(options).all().get().stream().filter(listed -> listed.transactionalId().equals("x-main")).toList();
    }

    private static void commitAndAbort(Producer<String, String> producer, TopicPartition partition) throws Exception {
        producer.beginTransaction();
        check("send", () -> producer.send(record(partition, 0)));
        check("describeTransactions, open", () -> awaitState("x-main", TransactionState.ONGOING));
        check("describeProducers, open", () -> admin.describeProducers(List.of(partition)));
        for (IsolationLevel level : IsolationLevel.values()) {
            check("listOffsets, " + level, () -> admin.listOffsets(Map.of(partition, OffsetSpec.latest()), new ListOffsetsOptions(level)));
        }
        long producerId = awaitState("x-main", TransactionState.ONGOING).producerId();
        check("listTransactions", () -> admin.listTransactions().all().get().stream().anyMatch(listed -> listed.producerId() == producerId));
        check("listTransactions by state", () -> list(new ListTransactionsOptions().filterStates(List.of(TransactionState.ONGOING))));
        check("listTransactions by another state", () -> list(new ListTransactionsOptions().filterStates(List.of(TransactionState.EMPTY))));
        check("listTransactions by producer", () -> list(new ListTransactionsOptions().filterProducerIds(List.of(producerId))));
        check("listTransactions by duration", () -> list(new ListTransactionsOptions().filterOnDuration(3_600_000)));
        for (String pattern : List.of("x-.*", "x-", "(")) {
            check("listTransactions by " + pattern, () -> list(new ListTransactionsOptions().filterOnTransactionalIdPattern(pattern)));
        }
        check("commitTransaction", () -> producer.commitTransaction());
        check("describeTransactions, committed", () -> awaitState("x-main", TransactionState.COMPLETE_COMMIT));
        check("commitTransaction again", () -> producer.commitTransaction());
        producer.beginTransaction();
        producer.send(record(partition, 1)).get();
        check("abortTransaction", () -> producer.abortTransaction());
        check("describeTransactions, aborted", () -> awaitState("x-main", TransactionState.COMPLETE_ABORT));
        check("describeProducers, aborted", () -> admin.describeProducers(List.of(partition)));
        producer.beginTransaction();
        check("commitTransaction, empty", () -> producer.commitTransaction());
        publish(partition, 2, 3);
        for (String protocol : List.of("classic", "consumer")) {
            Map.of("read_committed", 2, "read_uncommitted", 3).forEach((level, count) -> check(protocol + " " + level, () -> {
                try (var consumer = consumer(protocol, "isolation.level=" + level)) {
                    consumer.assign(List.of(partition));
                    return List.of(values(consumer, count), consumer.position(partition));
                }
            }));
        }
    }

    @SuppressWarnings("removal")
    private static void offsets(Producer<String, String> producer, TopicPartition partition) throws Exception {
        for (String protocol : List.of("classic", "consumer")) {
            String group = "x-" + protocol;
            try (var consumer = consumer(protocol, "group.id=" + group)) {
                consumer.subscribe(List.of(partition.topic()));
                values(consumer, 1);
                ConsumerGroupMetadata member = consumer.groupMetadata();
                producer.beginTransaction();
                check(protocol + " sendOffsetsToTransaction", () -> producer.sendOffsetsToTransaction(offset(partition, 1), member));
                check(protocol + " pending offsets", () -> admin.listConsumerGroupOffsets(group).all());
                var stable = new ListConsumerGroupOffsetsOptions().requireStable(true);
                check(protocol + " committed, pending", () -> consumer.committed(Set.of(partition), SHORT));
                producer.commitTransaction();
                check(protocol + " committed", () -> consumer.committed(Set.of(partition)));
                check(protocol + " stable offsets", () -> admin.listConsumerGroupOffsets(group, stable).all());
                Map<String, ConsumerGroupMetadata> strangers = new TreeMap<>(Map.of(
                        "wrong generation", new ConsumerGroupMetadata(group, member.generationId() + 9, member.memberId(), Optional.empty()),
                        "unknown member", new ConsumerGroupMetadata(group, member.generationId(), "stranger", Optional.empty()),
                        "no member", new ConsumerGroupMetadata(group)));
                for (var stranger : strangers.entrySet()) {
                    producer.beginTransaction();
                    check(protocol + " sendOffsetsToTransaction, " + stranger.getKey(),
                            () -> producer.sendOffsetsToTransaction(offset(partition, 2), stranger.getValue()));
                    producer.abortTransaction();
                }
                check(protocol + " committed, aborted", () -> consumer.committed(Set.of(partition)));
            }
        }
    }

    private static void fencing(TopicPartition partition) throws Exception {
        try (var old = open("x-replaced", partition); var successor = producer("transactional.id=x-replaced")) {
            check("initTransactions of a successor", () -> successor.initTransactions());
            check("commitTransaction, replaced", () -> old.commitTransaction());
        }
        try (var producer = open("x-fenced", partition)) {
            check("fenceProducers", () -> admin.fenceProducers(List.of("x-fenced", "x-unknown")));
            check("send, fenced", () -> producer.send(record(partition, 0)).get().hasOffset());
            check("abortTransaction, fenced", () -> producer.abortTransaction());
        }
        try (var producer = open("x-terminated", partition)) {
            check("forceTerminateTransaction", () -> admin.forceTerminateTransaction("x-terminated"));
            check("commitTransaction, terminated", () -> producer.commitTransaction());
        }
        try (var producer = open("x-expired", partition, "transaction.timeout.ms=5000")) {
            check("describeTransactions, expired", () -> awaitState("x-expired", TransactionState.COMPLETE_ABORT));
            check("commitTransaction, expired", () -> producer.commitTransaction());
        }
        TopicPartition blocked = createTopic("x-blocked", 1);
        try (var producer = open("x-hanging", blocked)) {
            ProducerState state = admin.describeProducers(List.of(blocked)).partitionResult(blocked).get().activeProducers().get(0);
            check("Admin.abortTransaction",
                    () -> admin.abortTransaction(new AbortTransactionSpec(blocked, state.producerId(), (short) state.producerEpoch(), 0)));
            var committed = new ListOffsetsOptions(IsolationLevel.READ_COMMITTED);
            check("listOffsets after Admin.abortTransaction", () -> admin.listOffsets(Map.of(blocked, OffsetSpec.latest()), committed));
        }
    }

    private static void mistakes(TopicPartition partition) throws Exception {
        check("describeTransactions, unknown id", () -> admin.describeTransactions(List.of("missing")));
        for (int minutes : List.of(30, 120)) {
            try (var producer = producer("transactional.id=x-slow", "transaction.timeout.ms=" + minutes * 60_000)) {
                check("initTransactions, timeout of " + minutes + " minutes", () -> producer.initTransactions());
            }
        }
        try (var producer = open("x-failed", partition)) {
            check("send, rejected", () -> producer.send(new ProducerRecord<>(partition.topic(), 0, FIRST_MS * 1000, "k", "v")));
            check("commitTransaction, rejected record", () -> producer.commitTransaction());
            check("abortTransaction, rejected record", () -> producer.abortTransaction());
            check("transaction after the abort", () -> {
                producer.beginTransaction();
                producer.send(record(partition, 0));
                producer.commitTransaction();
            });
        }
    }
}
