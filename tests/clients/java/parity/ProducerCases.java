package parity;

import static parity.Fixture.*;
import static parity.Transcript.check;

import java.util.*;
import org.apache.kafka.clients.admin.*;
import java.util.concurrent.CompletableFuture;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.*;

/** The producer without transactions. */
final class ProducerCases {
    private ProducerCases() {}

    static void run() throws Exception {
        checkConstructors(KafkaProducer.class);
        TopicPartition partition = createTopic("p-topic", 2, "max.message.bytes=10000");
        var producer = producer();
        check("partitionsFor", () -> Set.copyOf(producer.partitionsFor("p-topic")));
        check("partitionsFor, invalid topic", () -> producer.partitionsFor("p bad"));
        check("send", () -> producer.send(record(partition, 0)));
        check("send with a callback", () -> {
            var reported = new CompletableFuture<Object>();
            producer.send(record(partition, 1), (stored, error) -> reported.complete(error == null ? stored : error));
            producer.flush();
            return reported.getNow("not flushed");
        });
        check("describeProducers", () -> admin.describeProducers(List.of(partition, new TopicPartition("p-topic", 1))));
        check("describeProducers on a follower", () -> await(
                () -> admin.describeProducers(List.of(partition), new DescribeProducersOptions().brokerId(2)).partitionResult(partition).get(),
                state -> state.activeProducers().stream().anyMatch(active -> active.lastSequence() == 1)));
        check("describeProducers, unknown topic",
                () -> admin.describeProducers(List.of(MISSING), new DescribeProducersOptions().timeoutMs(SHORT_MS)));
        check("send by key", () -> producer.send(new ProducerRecord<>("p-topic", null, FIRST_MS, "key", "value")));
        check("send without key and value", () -> producer.send(new ProducerRecord<>("p-topic", 0, FIRST_MS, null, null, null)));
        mistakes(producer, partition);
        check("metrics", () -> producer.metrics().isEmpty());
        check("close with a timeout", () -> producer.close(LONG));
        check("send after close", () -> producer.send(record(partition, 0)));
        settings(partition);
    }

    private static void mistakes(Producer<String, String> producer, TopicPartition partition) throws Exception {
        check("send, above the topic's limit", () -> producer.send(new ProducerRecord<>("p-topic", 0, "k", "x".repeat(20_000))));
        check("send, above the client's limit", () -> producer.send(new ProducerRecord<>("p-topic", 0, "k", "x".repeat(2_000_000))));
        check("send, time in microseconds", () -> producer.send(new ProducerRecord<>("p-topic", 0, FIRST_MS * 1000, "k", "v")));
        check("send, time in seconds", () -> producer.send(new ProducerRecord<>("p-topic", 0, FIRST_MS / 1000, "k", "v")));
        check("send, invalid topic", () -> producer.send(new ProducerRecord<>("p bad", "v")));
        check("send, internal topic", () -> producer.send(new ProducerRecord<>("__consumer_offsets", "v")));
        check("send, new topic", () -> producer.send(record(new TopicPartition("p-new", 0), 0)));
        check("send, new topic with two underscores", () -> producer.send(record(new TopicPartition("__p", 0), 0)));
        TopicPartition demanding = createTopic("p-demanding", 1, "min.insync.replicas=4");
        check("send, min.insync.replicas above the replicas", () -> producer.send(record(demanding, 0)));
        admin.deleteTopics(List.of(demanding.topic())).all().get();
        settle();
        createTopic(demanding.topic(), 1);
        check("send, recreated topic", () -> producer.send(record(demanding, 1)));
        createTopic("p-compacted", 1, "cleanup.policy=compact");
        check("send, compacted without a key", () -> producer.send(new ProducerRecord<>("p-compacted", "v")));
        try (var batching = producer("linger.ms=60000")) {
            check("send, one invalid record in a batch", () -> {
                var sent = List.of(batching.send(new ProducerRecord<>("p-compacted", 0, "k", "v")),
                        batching.send(new ProducerRecord<>("p-compacted", 0, null, "v")));
                batching.flush();
                return sent;
            });
        }
        check("send after errors", () -> producer.send(record(partition, 2)));
        check("beginTransaction without an id", () -> producer.beginTransaction());
        try (var impatient = producer("max.block.ms=" + SHORT_MS)) {
            check("send, unknown partition", () -> impatient.send(record(new TopicPartition("p-topic", 9), 0)));
        }
    }

    private static void settings(TopicPartition partition) throws Exception {
        for (String setting : List.of("compression.type=gzip", "compression.type=snappy", "compression.type=lz4", "compression.type=zstd",
                "enable.idempotence=false", "acks=1", "acks=0")) {
            try (var producer = producer(setting)) {
                check("send with " + setting, () -> producer.send(record(partition, 3)));
            }
        }
        TopicPartition stamped = createTopic("p-stamped", 1, "message.timestamp.type=LogAppendTime");
        try (var producer = producer()) {
            check("send with LogAppendTime", () -> producer.send(record(stamped, 0)).get().timestamp() > FIRST_MS);
        }
    }
}
