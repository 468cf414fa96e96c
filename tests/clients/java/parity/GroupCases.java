package parity;

import static parity.Fixture.*;
import static parity.Transcript.check;

import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.*;

/** The offsets and the listing of groups, and each call on a group that is missing or has another type. */
@SuppressWarnings({"deprecation", "removal"})
final class GroupCases {
    private GroupCases() {}

    static void run() throws Exception {
        TopicPartition partition = createTopic("g-topic", 2);
        publish(partition, 0, 1);
        offsets(partition);
        configureGroup("g-share", "share.auto.offset.reset=earliest");
        admin.alterConsumerGroupOffsets("g-simple", offset(partition, 0)).all().get();
        try (var classic = consumer("classic", "group.id=g-classic"); var consumer = consumer("consumer", "group.id=g-consumer");
                var share = shareConsumer("group.id=g-share")) {
            for (var member : List.of(classic, consumer)) {
                member.subscribe(List.of("g-topic"));
                values(member, 1);
                member.commitSync();
            }
            share.subscribe(List.of("g-topic"));
            poll(() -> share.poll(POLL), 1);
            await(() -> list(new ListGroupsOptions().inGroupStates(Set.of(GroupState.STABLE))), stable -> stable.size() == 3);
            listings();
            for (String protocol : List.of("classic", "consumer")) {
                try (var stranger = consumer(protocol, "group.id=g-share")) {
                    stranger.subscribe(List.of("g-topic"));
                    check(protocol + " member in a share group", () -> values(stranger, 1));
                }
            }
            try (var stranger = shareConsumer("group.id=g-consumer")) {
                stranger.subscribe(List.of("g-topic"));
                check("share member in a consumer group", () -> poll(() -> stranger.poll(POLL), 1));
            }
        }
        await(() -> list(new ListGroupsOptions().inGroupStates(Set.of(GroupState.EMPTY))), empty -> empty.size() == 4);
        for (String group : List.of("g-missing", "g-share", "")) {
            consumerGroupCalls(group, partition);
        }
        for (String group : List.of("g-absent", "g-consumer", "")) {
            shareGroupCalls(group, partition);
        }
        check("removeMembersFromConsumerGroup, no members",
                () -> admin.removeMembersFromConsumerGroup("g-classic", new RemoveMembersFromConsumerGroupOptions()));
        check("deleteConsumerGroups", () -> admin.deleteConsumerGroups(List.of("g-classic", "g-simple")));
        check("listConsumerGroupOffsets, deleted group", () -> admin.listConsumerGroupOffsets("g-classic").all());
    }

    private static void offsets(TopicPartition partition) throws Exception {
        TopicPartition second = new TopicPartition("g-topic", 1);
        TopicPartition beyond = new TopicPartition("g-topic", 9);
        TopicPartition doomed = createTopic("g-doomed", 1);
        String group = "offsets";
        var noted = new OffsetAndMetadata(1, Optional.of(0), "note");
        check("alterConsumerGroupOffsets", () -> admin.alterConsumerGroupOffsets(group, Map.of(partition, noted, doomed, noted)));
        check("alterConsumerGroupOffsets, unknown topic", () -> admin.alterConsumerGroupOffsets(group, offset(MISSING, 1)));
        check("listConsumerGroupOffsets", () -> admin.listConsumerGroupOffsets(group));
        var some = new ListConsumerGroupOffsetsSpec().topicPartitions(List.of(partition, second, beyond, MISSING));
        check("listConsumerGroupOffsets of two groups", () -> admin.listConsumerGroupOffsets(Map.of(group, some, "missing", some)).all());
        admin.deleteTopics(List.of(doomed.topic())).all().get();
        check("listConsumerGroupOffsets, deleted topic", () -> await(
                () -> admin.listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata().get(), offsets -> !offsets.containsKey(doomed)));
        for (TopicPartition deleted : List.of(second, beyond, MISSING, partition)) {
            check("deleteConsumerGroupOffsets of " + deleted, () -> admin.deleteConsumerGroupOffsets(group, Set.of(deleted)));
        }
        check("listConsumerGroupOffsets, deleted offsets", () -> admin.listConsumerGroupOffsets(group));
    }

    private static Map<String, GroupListing> list(ListGroupsOptions options) throws Exception {
        Map<String, GroupListing> groups = new TreeMap<>();
        admin.listGroups(options).all().get().forEach(listed -> groups.put(listed.groupId(), listed));
        groups.keySet().removeIf(group -> !group.startsWith("g-"));
        return groups;
    }

    private static Object own(ListConsumerGroupsResult result) throws Exception {
        return Set.copyOf(result.all().get().stream().filter(listed -> listed.groupId().startsWith("g-")).toList());
    }

    private static void listings() {
        check("listGroups", () -> list(new ListGroupsOptions()));
        check("listGroups, errors", () -> admin.listGroups().errors());
        check("listGroups of consumers", () -> list(ListGroupsOptions.forConsumerGroups()).keySet());
        check("listGroups of share consumers", () -> list(ListGroupsOptions.forShareGroups()).keySet());
        check("listGroups by protocol", () -> list(new ListGroupsOptions().withProtocolTypes(Set.of("consumer"))).keySet());
        check("listConsumerGroups", () -> own(admin.listConsumerGroups()));
        var options = new ListConsumerGroupsOptions().inGroupStates(Set.of(GroupState.STABLE)).withTypes(Set.of(GroupType.CLASSIC));
        check("listConsumerGroups by state and type", () -> own(admin.listConsumerGroups(options)));
    }

    private static void consumerGroupCalls(String group, TopicPartition partition) {
        String of = " of " + (group.isEmpty() ? "the empty id" : group);
        var members = new RemoveMembersFromConsumerGroupOptions(List.of(new MemberToRemove("one")));
        check("describeConsumerGroups" + of, () -> admin.describeConsumerGroups(List.of(group)).all());
        check("describeClassicGroups" + of, () -> admin.describeClassicGroups(List.of(group)).all());
        check("listConsumerGroupOffsets" + of, () -> admin.listConsumerGroupOffsets(group).all());
        check("removeMembersFromConsumerGroup" + of, () -> admin.removeMembersFromConsumerGroup(group, members));
        check("deleteConsumerGroupOffsets" + of, () -> admin.deleteConsumerGroupOffsets(group, Set.of(partition)));
        check("alterConsumerGroupOffsets" + of, () -> admin.alterConsumerGroupOffsets(group, offset(partition, 0)));
        check("deleteConsumerGroups" + of, () -> admin.deleteConsumerGroups(List.of(group)).all());
        check("deleteConsumerGroups again" + of, () -> admin.deleteConsumerGroups(List.of(group)).all());
    }

    private static void shareGroupCalls(String group, TopicPartition partition) {
        String of = " of " + (group.isEmpty() ? "the empty id" : group);
        check("describeShareGroups" + of, () -> admin.describeShareGroups(List.of(group)).all());
        check("listShareGroupOffsets" + of, () -> admin.listShareGroupOffsets(Map.of(group, new ListShareGroupOffsetsSpec())));
        check("deleteShareGroupOffsets" + of, () -> admin.deleteShareGroupOffsets(group, Set.of(partition.topic())));
        check("alterShareGroupOffsets" + of, () -> admin.alterShareGroupOffsets(group, Map.of(partition, 0L)));
        check("deleteShareGroups" + of, () -> admin.deleteShareGroups(List.of(group)).all());
    }
}
