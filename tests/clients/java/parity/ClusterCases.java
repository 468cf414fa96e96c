package parity;

import static parity.Fixture.*;
import static parity.Transcript.check;

import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.*;

/** Brokers, features, the quorum, log directories, leaders and replicas. */
final class ClusterCases {
    private ClusterCases() {}

    static void run() throws Exception {
        for (Class<?> settings : List.of(Properties.class, Map.class)) {
            check("create from " + settings.getSimpleName(),
                    () -> ((Admin) Coverage.callStatic("admin", Admin.class.getMethod("create", settings), properties())).close());
        }
        Admin closed = admin();
        check("metrics", () -> closed.metrics().isEmpty());
        check("close", () -> closed.close());
        check("call after close", () -> closed.describeCluster().clusterId());
        brokers();
        directories();
        replicas();
    }

    private static void brokers() {
        check("describeCluster", () -> admin.describeCluster());
        check("describeCluster with options",
                () -> admin.describeCluster(new DescribeClusterOptions().includeAuthorizedOperations(true).includeFencedBrokers(true)));
        check("describeFeatures", () -> {
            Map<String, Short> levels = new TreeMap<>();
            admin.describeFeatures().featureMetadata().get().finalizedFeatures().forEach((name, range) -> levels.put(name, range.maxVersionLevel()));
            return levels;
        });
        check("describeFeatures of a node", () -> admin.describeFeatures(new DescribeFeaturesOptions().nodeId(2))
                .featureMetadata().get().finalizedFeatures().get("transaction.version"));
        check("describeMetadataQuorum", () -> admin.describeMetadataQuorum());
        var upgrade = new FeatureUpdate((short) 2, FeatureUpdate.UpgradeType.UPGRADE);
        check("updateFeatures, validate only",
                () -> admin.updateFeatures(Map.of("transaction.version", upgrade), new UpdateFeaturesOptions().validateOnly(true)).all());
        check("updateFeatures, unknown feature", () -> admin.updateFeatures(Map.of("missing.version", upgrade)).all());
        check("unregisterBroker", () -> admin.unregisterBroker(9));
        check("unregisterController", () -> admin.unregisterController(9));
        Uuid directory = Uuid.randomUuid();
        var endpoints = Set.of(new RaftVoterEndpoint("CONTROLLER", "127.0.0.1", 1));
        var other = Optional.of("another-cluster");
        check("addRaftVoter", () -> admin.addRaftVoter(9, directory, endpoints));
        check("addRaftVoter, wrong cluster", () -> admin.addRaftVoter(9, directory, endpoints, new AddRaftVoterOptions().setClusterId(other)));
        check("removeRaftVoter", () -> admin.removeRaftVoter(9, directory));
        check("removeRaftVoter, wrong cluster", () -> admin.removeRaftVoter(9, directory, new RemoveRaftVoterOptions().setClusterId(other)));
    }

    private static void directories() throws Exception {
        TopicPartition partition = createTopic("d-topic", 1);
        publish(partition, 0, 1);
        var directory = admin.describeLogDirs(List.of(1)).allDescriptions().get().get(1).entrySet().iterator().next();
        LogDirDescription described = directory.getValue();
        check("describeLogDirs", () -> new LogDirDescription(described.error(), Map.of(partition, described.replicaInfos().get(partition)),
                described.totalBytes().orElse(-1), described.usableBytes().orElse(-1), described.isCordoned()));
        check("describeLogDirs, unknown broker", () -> admin.describeLogDirs(List.of(9), new DescribeLogDirsOptions().timeoutMs(SHORT_MS)));
        var replica = new TopicPartitionReplica("d-topic", 0, 1);
        var missing = new TopicPartitionReplica("missing", 0, 1);
        check("describeReplicaLogDirs", () -> admin.describeReplicaLogDirs(List.of(replica, missing)));
        check("alterReplicaLogDirs, same directory", () -> admin.alterReplicaLogDirs(Map.of(replica, directory.getKey())).all());
        check("alterReplicaLogDirs, unknown directory", () -> admin.alterReplicaLogDirs(Map.of(replica, "/missing")).all());
        check("alterReplicaLogDirs, unknown topic", () -> admin.alterReplicaLogDirs(Map.of(missing, directory.getKey())).all());
    }

    private static Map<TopicPartition, Optional<NewPartitionReassignment>> move(TopicPartition partition, Integer... brokers) {
        return Map.of(partition, Optional.of(new NewPartitionReassignment(List.of(brokers))));
    }

    /** Waits until the partition has no reassignment and all its replicas are in sync, and describes it. */
    private static TopicPartitionInfo moved(TopicPartition partition) throws Exception {
        await(() -> admin.listPartitionReassignments(Set.of(partition)).reassignments().get(), Map::isEmpty);
        settle();
        return await(() -> admin.describeTopics(List.of(partition.topic())).allTopicNames().get().get(partition.topic()).partitions().get(0),
                described -> described.isr().size() == described.replicas().size());
    }

    private static void replicas() throws Exception {
        TopicPartition partition = createTopic("r-topic", 1);
        TopicPartition beyond = new TopicPartition("r-topic", 9);
        publish(partition, 0, 1);
        for (ElectionType type : ElectionType.values()) {
            check("electLeaders, " + type, () -> admin.electLeaders(type, Set.of(partition, beyond, MISSING)));
        }
        check("reassign, unknown topic", () -> admin.alterPartitionReassignments(move(MISSING, 1, 2, 3)));
        check("reassign, unknown partition", () -> admin.alterPartitionReassignments(move(beyond, 1, 2, 3)));
        check("reassign, unknown broker", () -> admin.alterPartitionReassignments(move(partition, 1, 2, 9)));
        check("reassign, repeated broker", () -> admin.alterPartitionReassignments(move(partition, 1, 2, 2)));
        check("reassign, nothing to cancel", () -> admin.alterPartitionReassignments(Map.of(partition, Optional.empty())));
        var sameCount = new AlterPartitionReassignmentsOptions().allowReplicationFactorChange(false);
        check("reassign, forbidden count", () -> admin.alterPartitionReassignments(move(partition, 1, 2), sameCount));
        change("reassign, new order", () -> admin.alterPartitionReassignments(move(partition, 2, 3, 1), sameCount));
        check("replicas in the new order", () -> moved(partition).replicas());
        // Either broker may have moved the leader by itself, so only the result of the election is compared.
        admin.electLeaders(ElectionType.PREFERRED, Set.of(partition)).partitions().get();
        check("leader after the election", () -> await(() -> moved(partition).leader(), leader -> leader != null && leader.id() == 2));
        change("reassign, fewer replicas", () -> admin.alterPartitionReassignments(move(partition, 2, 3)));
        check("fewer replicas", () -> moved(partition));
        change("reassign, more replicas", () -> admin.alterPartitionReassignments(move(partition, 2, 3, 1)));
        check("more replicas", () -> moved(partition));
        check("electLeaders, all", () -> admin.electLeaders(ElectionType.PREFERRED, null).partitions().get().containsKey(partition));
        check("listPartitionReassignments", () -> admin.listPartitionReassignments());
        check("listPartitionReassignments, unknown topic", () -> admin.listPartitionReassignments(Set.of(MISSING)));
    }
}
