package parity;

import static parity.Fixture.*;
import static parity.Transcript.check;

import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.*;

/** Topics, their partitions and their offsets. */
final class TopicCases {
    private TopicCases() {}

    static void run() throws Exception {
        create();
        describe();
        grow();
        offsets();
        delete();
    }

    private static NewTopic newTopic(String name, int partitions, int replicas) {
        return new NewTopic(name, partitions, (short) replicas);
    }

    private static Object created(NewTopic topic, CreateTopicsOptions options) throws Exception {
        var result = admin.createTopics(List.of(topic), options);
        result.all().get();
        String name = topic.name();
        return Map.of("id", result.topicId(name), "partitions", result.numPartitions(name), "replicas", result.replicationFactor(name),
                "retention.ms", result.config(name).get().get("retention.ms"));
    }

    private static void create() throws Exception {
        var options = new CreateTopicsOptions().retryOnQuotaViolation(false).timeoutMs((int) LONG.toMillis());
        change("createTopics", () -> created(newTopic("t.made", 2, 3).configs(pairs("retention.ms=3600000")), options));
        change("createTopics with defaults", () -> created(new NewTopic("t-default", Optional.empty(), Optional.empty()), options));
        check("createTopics, validate only", () -> created(newTopic("t-checked", 2, 3), new CreateTopicsOptions().validateOnly(true)));
        Map<String, NewTopic> topics = new LinkedHashMap<>();
        topics.put("one replica", newTopic("t-one", 1, 1));
        topics.put("two replicas", newTopic("t-two", 1, 2));
        topics.put("more replicas than brokers", newTopic("t-bad", 1, 4));
        topics.put("no replicas", newTopic("t-bad", 1, 0));
        topics.put("no partitions", newTopic("t-bad", 0, 3));
        topics.put("negative partitions", newTopic("t-bad", -2, 3));
        topics.put("a million partitions", newTopic("t-bad", 1_000_000, 3));
        topics.put("existing name", newTopic("t.made", 2, 3));
        topics.put("colliding name", newTopic("t_made", 1, 3));
        topics.put("internal name", newTopic("__consumer_offsets", 1, 3));
        topics.put("name with two underscores", newTopic("__debezium-heartbeat.t", 1, 3));
        topics.put("reserved name", newTopic("__corelog_t", 1, 3));
        topics.put("empty name", newTopic("", 1, 3));
        topics.put("name with a space", newTopic("t bad", 1, 3));
        topics.put("name of two dots", newTopic("..", 1, 3));
        topics.put("long name", newTopic("t".repeat(250), 1, 3));
        topics.put("unknown setting", newTopic("t-bad", 1, 3).configs(pairs("retention=1")));
        topics.put("invalid setting", newTopic("t-bad", 1, 3).configs(pairs("retention.ms=long")));
        topics.put("null setting", newTopic("t-bad", 1, 3).configs(pairs("retention.ms")));
        topics.put("unknown broker", new NewTopic("t-bad", Map.of(0, List.of(1, 2, 9))));
        topics.put("repeated broker", new NewTopic("t-bad", Map.of(0, List.of(1, 1, 2))));
        topics.put("no brokers", new NewTopic("t-bad", Map.of(0, List.of())));
        topics.put("gap in the partitions", new NewTopic("t-bad", Map.of(0, BROKERS, 2, BROKERS)));
        topics.put("uneven replicas", new NewTopic("t-bad", Map.of(0, BROKERS, 1, List.of(1, 2))));
        topics.forEach((name, topic) -> check("createTopics, " + name, () -> admin.createTopics(List.of(topic)).all()));
        change("createTopics, one of two invalid", () -> admin.createTopics(List.of(newTopic("t-good", 1, 3), newTopic("t/", 1, 3))));
    }

    private static Uuid idOf(String topic) throws Exception {
        return admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic).topicId();
    }

    private static void describe() throws Exception {
        createTopic("t-placed", 3);
        List<String> placed = List.of("t-placed");
        check("describeTopics", () -> admin.describeTopics(placed));
        check("describeTopics in pages", () -> admin.describeTopics(placed, new DescribeTopicsOptions().partitionSizeLimitPerResponse(2)));
        check("describeTopics with operations", () -> admin.describeTopics(placed, new DescribeTopicsOptions().includeAuthorizedOperations(true))
                .allTopicNames().get().get("t-placed").authorizedOperations());
        check("describeTopics by id", () -> admin.describeTopics(TopicCollection.ofTopicIds(List.of(idOf("t-placed")))));
        check("describeTopics, unknown id", () -> admin.describeTopics(TopicCollection.ofTopicIds(List.of(Uuid.randomUuid()))));
        check("describeTopics, wrong names", () -> admin.describeTopics(List.of("missing", "t-checked", "t bad", "")));
        check("describeTopics, no names", () -> admin.describeTopics(List.of()));
        check("listTopics", () -> admin.listTopics().namesToListings().get().get("t-placed"));
        check("listTopics hides internal ones", () -> admin.listTopics().listings().get().stream().anyMatch(TopicListing::isInternal));
        check("listTopics with internal ones",
                () -> admin.listTopics(new ListTopicsOptions().listInternal(true)).namesToListings().get().get("__consumer_offsets"));
    }

    private static void grow() throws Exception {
        createTopic("t-grown", 1);
        var options = new CreatePartitionsOptions().validateOnly(true).retryOnQuotaViolation(false);
        check("createPartitions, validate only", () -> admin.createPartitions(Map.of("t-grown", NewPartitions.increaseTo(9)), options));
        Map<String, NewPartitions> counts = new LinkedHashMap<>();
        counts.put("assigned", NewPartitions.increaseTo(2, List.of(List.of(3, 1, 2))));
        counts.put("same count", NewPartitions.increaseTo(2));
        counts.put("lower count", NewPartitions.increaseTo(1));
        counts.put("negative count", NewPartitions.increaseTo(-1));
        counts.put("too few assignments", NewPartitions.increaseTo(4, List.of(BROKERS)));
        counts.put("too few replicas", NewPartitions.increaseTo(3, List.of(List.of(1, 2))));
        counts.put("unknown broker", NewPartitions.increaseTo(3, List.of(List.of(1, 2, 9))));
        counts.put("repeated broker", NewPartitions.increaseTo(3, List.of(List.of(1, 2, 2))));
        counts.put("unassigned", NewPartitions.increaseTo(4));
        counts.forEach((name, count) -> check("createPartitions, " + name, () -> admin.createPartitions(Map.of("t-grown", count)).all()));
        change("createPartitions, unknown topic", () -> admin.createPartitions(Map.of("missing", NewPartitions.increaseTo(2))));
        var partitions = admin.describeTopics(List.of("t-grown")).allTopicNames().get().get("t-grown").partitions();
        check("createPartitions, result", () -> List.of(partitions.size(), partitions.get(1).replicas()));
    }

    private static void offsets() throws Exception {
        TopicPartition filled = createTopic("t-offsets", 2);
        TopicPartition empty = new TopicPartition("t-offsets", 1);
        TopicPartition beyond = new TopicPartition("t-offsets", 9);
        publish(filled, 0, 5);
        Map<String, OffsetSpec> specs = Map.of("earliest", OffsetSpec.earliest(), "latest", OffsetSpec.latest(),
                "highest timestamp", OffsetSpec.maxTimestamp(), "earliest local", OffsetSpec.earliestLocal(),
                "latest tiered", OffsetSpec.latestTiered(), "earliest pending upload", OffsetSpec.earliestPendingUpload(),
                "time 0", OffsetSpec.forTimestamp(0), "between records", OffsetSpec.forTimestamp(FIRST_MS + 1500),
                "after all records", OffsetSpec.forTimestamp(FIRST_MS + 9000), "negative time", OffsetSpec.forTimestamp(-99));
        specs.forEach((name, spec) -> check("listOffsets, " + name, () -> admin.listOffsets(Map.of(filled, spec, empty, spec))));
        var briefly = new ListOffsetsOptions().timeoutMs(SHORT_MS);
        check("listOffsets, unknown topic", () -> admin.listOffsets(Map.of(MISSING, OffsetSpec.latest())));
        check("listOffsets, unknown partition", () -> admin.listOffsets(Map.of(beyond, OffsetSpec.latest()), briefly));

        for (long before : List.of(2L, 1L, 6L, -2L)) {
            check("deleteRecords before " + before, () -> admin.deleteRecords(Map.of(filled, RecordsToDelete.beforeOffset(before))));
        }
        check("listOffsets, deleted time", () -> admin.listOffsets(Map.of(filled, OffsetSpec.forTimestamp(0))));
        var all = RecordsToDelete.beforeOffset(-1);
        check("deleteRecords, all", () -> admin.deleteRecords(Map.of(filled, all, empty, all)));
        check("listOffsets, all deleted", () -> admin.listOffsets(Map.of(filled, OffsetSpec.earliest())));
        check("deleteRecords, unknown topic", () -> admin.deleteRecords(Map.of(MISSING, all), new DeleteRecordsOptions().timeoutMs(SHORT_MS)));
        TopicPartition compacted = createTopic("t-compacted", 1, "cleanup.policy=compact");
        publish(compacted, 0, 1);
        check("deleteRecords, compacted topic", () -> admin.deleteRecords(Map.of(compacted, all)));
    }

    private static void delete() throws Exception {
        var byId = TopicCollection.ofTopicIds(List.of(idOf("t-grown")));
        change("deleteTopics", () -> admin.deleteTopics(List.of("t.made", "missing", "t bad", "")));
        change("deleteTopics by id", () -> admin.deleteTopics(byId));
        check("deleteTopics, unknown id", () -> admin.deleteTopics(byId));
        check("deleteTopics, deleted", () -> admin.deleteTopics(List.of("t.made"), new DeleteTopicsOptions().retryOnQuotaViolation(false)));
        check("describeTopics, deleted", () -> admin.describeTopics(List.of("t.made")));
        change("createTopics, deleted name", () -> admin.createTopics(List.of(newTopic("t.made", 1, 3))));
    }
}
