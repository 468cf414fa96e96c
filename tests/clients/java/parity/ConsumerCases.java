package parity;

import static parity.Fixture.*;
import static parity.Transcript.check;

import java.util.*;
import org.apache.kafka.clients.admin.*;
import java.util.concurrent.CompletableFuture;
import java.util.regex.Pattern;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.consumer.CloseOptions.GroupMembershipOperation;
import org.apache.kafka.common.*;

/** The consumer with one of its protocols, and the administration of its group. */
@SuppressWarnings({"deprecation", "removal"})
final class ConsumerCases {
    private final String protocol;
    /** The name of the topic, and the prefix of the groups. */
    private final String name;
    private final TopicPartition filled;
    private final TopicPartition empty;
    private final TopicPartition beyond;
    private final List<String> events = new ArrayList<>();

    private final ConsumerRebalanceListener listener = new ConsumerRebalanceListener() {
        @Override
        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
            partitions.stream().map(partition -> "assigned " + partition).sorted().forEach(events::add);
        }

        @Override
        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
            partitions.stream().map(partition -> "revoked " + partition).sorted().forEach(events::add);
        }
    };

    ConsumerCases(String protocol) {
        this.protocol = protocol;
        name = "k-" + protocol;
        filled = new TopicPartition(name, 0);
        empty = new TopicPartition(name, 1);
        beyond = new TopicPartition(name, 9);
    }

    void run() throws Exception {
        checkConstructors(KafkaConsumer.class, "group.protocol=" + protocol);
        createTopic(name, 2);
        publish(filled, 0, 5);
        admin.deleteRecords(Map.of(filled, RecordsToDelete.beforeOffset(1))).all().get();
        try (var consumer = consumer(protocol)) {
            lookups(consumer);
            positions(consumer);
        }
        resets();
        commits();
        subscriptions();
        membership();
        staticMembers();
        mistakes();
        topicChanges();
    }

    private Consumer<String, String> member(String suffix, String... settings) {
        return consumer(protocol, concat(settings, "group.id=" + name + suffix));
    }

    private Set<TopicPartition> awaitAssignment(Consumer<String, String> consumer) throws Exception {
        return await(() -> {
            consumer.poll(POLL);
            return consumer.assignment();
        }, assigned -> !assigned.isEmpty());
    }

    private Consumer<String, String> joined(String suffix, String... settings) throws Exception {
        var consumer = member(suffix, settings);
        consumer.subscribe(List.of(name));
        values(consumer, 4);
        return consumer;
    }

    private ConsumerGroupDescription describe(String suffix, GroupState state) throws Exception {
        return await(() -> admin.describeConsumerGroups(List.of(name + suffix)).all().get().get(name + suffix),
                described -> described.groupState() == state);
    }

    private void lookups(Consumer<String, String> consumer) {
        var both = List.of(filled, empty);
        check("partitionsFor", () -> Set.copyOf(consumer.partitionsFor(name)));
        check("partitionsFor, unknown topic", () -> consumer.partitionsFor("missing", LONG));
        check("partitionsFor, invalid topic", () -> consumer.partitionsFor("k bad"));
        check("listTopics", () -> Set.copyOf(consumer.listTopics().get(name)));
        check("listTopics has internal ones", () -> consumer.listTopics(LONG).containsKey("__consumer_offsets"));
        check("beginningOffsets", () -> consumer.beginningOffsets(both));
        check("beginningOffsets, unknown topic", () -> consumer.beginningOffsets(List.of(MISSING), SHORT));
        check("endOffsets", () -> consumer.endOffsets(both));
        check("endOffsets, unknown partition", () -> consumer.endOffsets(List.of(beyond), SHORT));
        check("offsetsForTimes", () -> consumer.offsetsForTimes(Map.of(filled, FIRST_MS + 1500, empty, 0L)));
        check("offsetsForTimes, after all records", () -> consumer.offsetsForTimes(Map.of(filled, FIRST_MS + 9000), LONG));
        check("poll without a subscription", () -> consumer.poll(POLL));
        check("subscribe without a group", () -> consumer.subscribe(List.of(name)));
        check("metrics", () -> consumer.metrics().isEmpty());
    }

    private void positions(Consumer<String, String> consumer) throws Exception {
        consumer.assign(List.of(filled));
        check("poll", () -> poll(() -> consumer.poll(POLL), 4));
        check("position", () -> consumer.position(filled));
        check("position, unassigned", () -> consumer.position(empty, LONG));
        check("currentLag", () -> consumer.currentLag(filled));
        consumer.seek(filled, 3);
        check("seek", () -> values(consumer, 2));
        consumer.seek(filled, new OffsetAndMetadata(4));
        consumer.pause(List.of(filled));
        check("pause", () -> List.of(consumer.paused(), consumer.poll(POLL).count()));
        consumer.resume(List.of(filled));
        check("resume", () -> values(consumer, 1));
        consumer.seek(filled, 99);
        check("seek beyond the end", () -> values(consumer, 4));
        consumer.seekToBeginning(List.of(filled));
        check("seekToBeginning", () -> consumer.position(filled));
        consumer.seekToEnd(List.of());
        check("seekToEnd", () -> consumer.position(filled));
        consumer.wakeup();
        check("wakeup", () -> consumer.poll(LONG));
    }

    private void resets() {
        for (String policy : List.of("latest", "by_duration:P10000D", "none")) {
            try (var consumer = member("-reset", "auto.offset.reset=" + policy)) {
                consumer.assign(List.of(filled));
                check("position with reset " + policy, () -> consumer.position(filled));
            }
        }
        for (long offset : List.of(0L, 99L)) {
            try (var consumer = consumer(protocol, "auto.offset.reset=none")) {
                consumer.assign(List.of(filled));
                consumer.seek(filled, offset);
                check("poll at " + offset + " without reset", () -> values(consumer, 1));
            }
        }
        try (var consumer = consumer(protocol, "max.partition.fetch.bytes=1", "fetch.max.bytes=1")) {
            consumer.assign(List.of(filled));
            check("poll with a limit below one record", () -> values(consumer, 4));
        }
    }

    /** Polls until the callback of an asynchronous commit has run. */
    private Object commitAsync(Consumer<String, String> consumer, java.util.function.Consumer<OffsetCommitCallback> commit) throws Exception {
        var reported = new CompletableFuture<Object>();
        commit.accept((offsets, error) -> reported.complete(error == null ? offsets : error));
        await(() -> consumer.poll(POLL), records -> reported.isDone());
        return reported;
    }

    private void commits() throws Exception {
        try (var consumer = member("-commits")) {
            consumer.assign(List.of(filled));
            check("committed, new group", () -> consumer.committed(Set.of(filled)));
            values(consumer, 4);
            check("commitSync", () -> consumer.commitSync());
            check("committed", () -> consumer.committed(Set.of(filled, empty, beyond), LONG));
            check("commitSync with a timeout", () -> consumer.commitSync(LONG));
            check("commitAsync", () -> consumer.commitAsync());
            check("commitAsync with a callback", () -> commitAsync(consumer, consumer::commitAsync));
            check("commitAsync of offsets", () -> commitAsync(consumer, callback -> consumer.commitAsync(offset(empty, 0), callback)));
            check("commitSync beyond the end", () -> consumer.commitSync(Map.of(filled, new OffsetAndMetadata(99, "note"))));
            check("commitSync, long metadata", () -> consumer.commitSync(Map.of(filled, new OffsetAndMetadata(1, "x".repeat(5000)))));
            check("committed metadata", () -> consumer.committed(Set.of(filled)));
            check("commitSync, unknown topic", () -> consumer.commitSync(offset(MISSING, 1), SHORT));
            check("commitSync, unknown partition", () -> consumer.commitSync(offset(beyond, 1), SHORT));
            check("describeConsumerGroups, no members", () -> describe("-commits", GroupState.EMPTY));
        }
        joined("-automatic", "enable.auto.commit=true").close(LONG);
        check("automatic commit", () -> admin.listConsumerGroupOffsets(name + "-automatic").all().get().get(name + "-automatic").get(filled));
    }

    private void subscriptions() {
        Map<String, java.util.function.Consumer<Consumer<String, String>>> ways = new LinkedHashMap<>();
        ways.put("names", consumer -> consumer.subscribe(List.of(name, "missing"), listener));
        ways.put("Pattern", consumer -> consumer.subscribe(Pattern.compile(name + ".*")));
        ways.put("Pattern and listener", consumer -> consumer.subscribe(Pattern.compile(name), listener));
        ways.put("SubscriptionPattern", consumer -> consumer.subscribe(new SubscriptionPattern(name + ".*")));
        ways.put("SubscriptionPattern and listener", consumer -> consumer.subscribe(new SubscriptionPattern(name), listener));
        ways.put("invalid SubscriptionPattern", consumer -> consumer.subscribe(new SubscriptionPattern("(")));
        ways.put("invalid name", consumer -> consumer.subscribe(List.of("k bad")));
        ways.forEach((way, subscribe) -> check("subscribe, " + way, () -> {
            events.clear();
            try (var consumer = member(" " + way)) {
                subscribe.accept(consumer);
                values(consumer, 4);
                var subscribed = List.of(consumer.assignment(), consumer.subscription());
                consumer.unsubscribe();
                return List.of(subscribed, events, consumer.assignment());
            }
        }));
    }

    private void membership() throws Exception {
        String group = name + "-members";
        try (var first = joined("-members", "client.rack=a")) {
            first.commitSync();
            check("groupMetadata", () -> first.groupMetadata());
            check("describeConsumerGroups", () -> describe("-members", GroupState.STABLE));
            check("describeConsumerGroups with operations", () -> admin.describeConsumerGroups(List.of(group),
                    new DescribeConsumerGroupsOptions().includeAuthorizedOperations(true)).all().get().get(group).authorizedOperations());
            check("describeClassicGroups",
                    () -> admin.describeClassicGroups(List.of(group), new DescribeClassicGroupsOptions().includeAuthorizedOperations(true)));
            check("deleteConsumerGroups, active", () -> admin.deleteConsumerGroups(List.of(group)));
            check("alterConsumerGroupOffsets, active", () -> admin.alterConsumerGroupOffsets(group, offset(filled, 2)));
            check("deleteConsumerGroupOffsets, active", () -> admin.deleteConsumerGroupOffsets(group, Set.of(filled)));
            try (var outsider = member("-members")) {
                check("commitSync of a non-member", () -> outsider.commitSync(offset(filled, 2)));
            }
            try (var second = member("-members")) {
                second.subscribe(List.of(name));
                check("second member", () -> await(() -> {
                    first.poll(POLL);
                    second.poll(POLL);
                    return List.of(first.assignment().size(), second.assignment().size());
                }, List.of(1, 1)::equals));
            }
            check("enforceRebalance", () -> first.enforceRebalance());
            check("enforceRebalance with a reason", () -> first.enforceRebalance("test"));
            check("remaining member", () -> await(() -> awaitAssignment(first), assigned -> assigned.size() == 2));
        }
        check("describeConsumerGroups, left", () -> describe("-members", GroupState.EMPTY));
        try (var slow = joined("-slow", "max.poll.interval.ms=5000")) {
            describe("-slow", GroupState.EMPTY);
            check("commitSync after max.poll.interval.ms", () -> slow.commitSync(offset(filled, 2)));
        }
    }

    private void staticMembers() throws Exception {
        String group = name + "-static";
        String instance = "group.instance.id=one";
        try (var first = joined("-static", instance); var twin = member("-static", instance)) {
            twin.subscribe(List.of(name));
            check("second member with an instance id", () -> values(twin, 4));
            Object commit = Transcript.outcome(() -> {
                first.commitSync(offset(filled, 1));
                return "ok";
            });
            // The exception depends on whether the client's heartbeat learns of the fencing before its commit does.
            check("commitSync of the first", () -> commit.equals("CommitFailedException") ? "FencedInstanceIdException" : commit);
        }
        check("static member after close", () -> admin.describeConsumerGroups(List.of(group)).all().get().get(group).members().size());
        for (String removed : List.of("missing", "one")) {
            var options = new RemoveMembersFromConsumerGroupOptions(List.of(new MemberToRemove(removed)));
            options.reason("test");
            check("removeMembersFromConsumerGroup, " + removed, () -> admin.removeMembersFromConsumerGroup(group, options));
        }
        for (var operation : List.of(GroupMembershipOperation.LEAVE_GROUP, GroupMembershipOperation.REMAIN_IN_GROUP)) {
            for (String[] settings : List.of(new String[0], new String[] {instance})) {
                String suffix = " " + operation + (settings.length > 0 ? " static" : "");
                joined(suffix, settings).close(CloseOptions.groupMembershipOperation(operation).withTimeout(LONG));
                check("close," + suffix, () -> admin.describeConsumerGroups(List.of(name + suffix)).all().get().get(name + suffix).members().size());
            }
        }
        String remaining = " " + GroupMembershipOperation.REMAIN_IN_GROUP + " static";
        check("removeMembersFromConsumerGroup, all",
                () -> admin.removeMembersFromConsumerGroup(name + remaining, new RemoveMembersFromConsumerGroupOptions()));
        check("members after the removal", () -> describe(remaining, GroupState.EMPTY).members());
    }

    private void mistakes() throws Exception {
        List<String> settings = protocol.equals("classic")
                ? List.of("session.timeout.ms=5000", "session.timeout.ms=3600000")
                : List.of("group.remote.assignor=missing", "group.remote.assignor=range");
        for (String setting : settings) {
            check("join with " + setting, () -> joined(" " + setting, setting).close());
        }
        if (protocol.equals("classic")) {
            String cooperative = "partition.assignment.strategy=" + CooperativeStickyAssignor.class.getName();
            String eager = "partition.assignment.strategy=" + RoundRobinAssignor.class.getName();
            try (var first = joined("-cooperative", cooperative); var second = member("-cooperative", eager)) {
                check("cooperative assignor", () -> describe("-cooperative", GroupState.STABLE).partitionAssignor());
                second.subscribe(List.of(name));
                check("join with another assignor", () -> values(second, 1));
            }
        }
    }

    private void topicChanges() throws Exception {
        String later = "later-" + protocol;
        try (var consumer = member("-changes", "metadata.max.age.ms=500")) {
            consumer.subscribe(List.of(name, later));
            values(consumer, 4);
            TopicPartition first = createTopic(later, 1);
            try (var producer = producer()) {
                var headed = record(first, 0);
                headed.headers().add("twice", new byte[] {'a'}).add("twice", new byte[0]).add("null", null);
                producer.send(headed).get();
            }
            check("poll of a new topic", () -> await(() -> consumer.poll(POLL).records(first), records -> !records.isEmpty()));
            admin.createPartitions(Map.of(later, NewPartitions.increaseTo(2))).all().get();
            settle();
            check("assignment after createPartitions", () -> await(() -> awaitAssignment(consumer), assigned -> assigned.size() == 4));
            admin.deleteTopics(List.of(later)).all().get();
            check("assignment after deleteTopics", () -> await(() -> awaitAssignment(consumer), assigned -> assigned.size() == 2));
        }
    }
}
