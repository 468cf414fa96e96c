package parity;

import static parity.Fixture.*;
import static parity.Transcript.check;

import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.*;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.quota.*;
import org.apache.kafka.common.resource.*;

/** Credentials, ACLs, quotas, and the clients of a user who lacks permissions. */
final class SecurityCases {
    private static final ScramMechanism MECHANISM = ScramMechanism.SCRAM_SHA_256;
    private static final String USER = "bob";
    private static final String PASSWORD = "secret-password-of-bob";

    private SecurityCases() {}

    static void run() throws Exception {
        credentials();
        TopicPartition partition = createTopic("a-topic", 1);
        publish(partition, 0, 1);
        denials("without ACLs", partition);
        acls();
        denials("with topic Describe", partition);
        check("deleteAcls", () -> admin.deleteAcls(List.of(filter("a-topic", PatternType.LITERAL), filter("missing", PatternType.LITERAL))));
        check("deleteAcls, all", () -> admin.deleteAcls(List.of(AclBindingFilter.ANY)).all().get().size());
        quotas();
    }

    private static String[] user(String... settings) {
        return login(MECHANISM.mechanismName(), USER, PASSWORD, settings);
    }

    private static List<UserScramCredentialAlteration> upsert(String user, int iterations) {
        return List.of(new UserScramCredentialUpsertion(user, new ScramCredentialInfo(MECHANISM, iterations), PASSWORD));
    }

    private static void credentials() throws Exception {
        change("set a credential", () -> admin.alterUserScramCredentials(upsert(USER, 4096)));
        check("set a credential, few iterations", () -> admin.alterUserScramCredentials(upsert("carol", 1)));
        check("set a credential, many iterations", () -> admin.alterUserScramCredentials(upsert("carol", 20_000)));
        check("set a credential, empty name", () -> admin.alterUserScramCredentials(upsert("", 4096)));
        change("set another credential", () -> admin.alterUserScramCredentials(upsert("carol", 8192)));
        var deletion = List.<UserScramCredentialAlteration>of(new UserScramCredentialDeletion("carol", MECHANISM));
        change("delete a credential", () -> admin.alterUserScramCredentials(deletion));
        check("delete a credential again", () -> admin.alterUserScramCredentials(deletion));
        check("describe all credentials", () -> admin.describeUserScramCredentials().all().get().get(USER));
        for (List<String> users : List.of(List.of(USER), List.of("carol"), List.of(USER, USER))) {
            check("describe the credentials of " + users, () -> admin.describeUserScramCredentials(users).description(users.get(0)));
        }
        for (String mechanism : List.of("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")) {
            try (Admin guessing = admin(login(mechanism, USER, "guessed"))) {
                check("wrong password with " + mechanism, () -> guessing.describeCluster().clusterId());
            }
        }
    }

    private static AclBinding acl(ResourceType type, String name, PatternType pattern, String principal, AclOperation operation) {
        return new AclBinding(new ResourcePattern(type, name, pattern), new AccessControlEntry(principal, "*", operation, AclPermissionType.ALLOW));
    }

    private static AclBindingFilter filter(String topic, PatternType pattern) {
        return new AclBindingFilter(new ResourcePatternFilter(ResourceType.TOPIC, topic, pattern), AccessControlEntryFilter.ANY);
    }

    private static void acls() throws Exception {
        var acls = List.of(acl(ResourceType.TOPIC, "a-topic", PatternType.LITERAL, "User:" + USER, AclOperation.DESCRIBE),
                acl(ResourceType.TOPIC, "a-", PatternType.PREFIXED, "User:carol", AclOperation.ALL));
        check("createAcls", () -> admin.createAcls(acls));
        change("createAcls again", () -> admin.createAcls(acls));
        Map.of("principal without a type", acl(ResourceType.TOPIC, "other", PatternType.LITERAL, USER, AclOperation.READ),
                "empty name", acl(ResourceType.TOPIC, "", PatternType.LITERAL, "User:carol", AclOperation.READ),
                "wrong cluster name", acl(ResourceType.CLUSTER, "cluster", PatternType.LITERAL, "User:carol", AclOperation.ALTER))
                .forEach((name, acl) -> check("createAcls, " + name, () -> admin.createAcls(List.of(acl)).all()));
        for (PatternType pattern : List.of(PatternType.LITERAL, PatternType.PREFIXED, PatternType.MATCH, PatternType.ANY)) {
            check("describeAcls, " + pattern, () -> Set.copyOf(admin.describeAcls(filter("a-topic", pattern)).values().get()));
        }
    }

    private static void denials(String state, TopicPartition partition) {
        List<String> topics = List.of(partition.topic());
        List<String> groups = List.of("a-group");
        Map<String, java.util.concurrent.Callable<?>> calls = new LinkedHashMap<>();
        try (Admin denied = admin(user()); var producer = producer(user("enable.idempotence=false"));
                var transactional = producer(user("transactional.id=a-id")); var share = shareConsumer(user("group.id=a-group"))) {
            calls.put("listTopics", () -> denied.listTopics().names());
            // The rest of the description has the leader, which the controller may have moved by now to balance the brokers.
            calls.put("describeTopics", () -> denied.describeTopics(topics, new DescribeTopicsOptions().includeAuthorizedOperations(true))
                    .allTopicNames().get().get(partition.topic()).authorizedOperations());
            calls.put("createTopics", () -> denied.createTopics(List.of(new NewTopic("a-new", 1, (short) 3))));
            calls.put("deleteTopics", () -> denied.deleteTopics(topics));
            calls.put("createPartitions", () -> denied.createPartitions(Map.of(partition.topic(), NewPartitions.increaseTo(2))));
            calls.put("listOffsets", () -> denied.listOffsets(Map.of(partition, OffsetSpec.latest())));
            calls.put("deleteRecords", () -> denied.deleteRecords(Map.of(partition, RecordsToDelete.beforeOffset(1))));
            calls.put("describeConfigs", () -> denied.describeConfigs(List.of(topic(partition.topic()), group("a-group"), broker("1"))));
            calls.put("describeCluster", () -> denied.describeCluster(new DescribeClusterOptions().includeAuthorizedOperations(true)));
            calls.put("describeLogDirs", () -> denied.describeLogDirs(List.of(1)));
            calls.put("describeAcls", () -> denied.describeAcls(AclBindingFilter.ANY));
            calls.put("listGroups", () -> denied.listGroups().all());
            calls.put("describeConsumerGroups", () -> denied.describeConsumerGroups(groups));
            calls.put("listTransactions", () -> denied.listTransactions().all());
            calls.put("send", () -> producer.send(record(partition, 0)));
            calls.put("initTransactions", () -> {
                transactional.initTransactions();
                return "ok";
            });
            calls.put("poll of a share consumer", () -> {
                share.subscribe(topics);
                // The errors for the topic and for the group race, so only their common type is compared.
                return Transcript.outcome(() -> poll(() -> share.poll(POLL), 1)).toString().endsWith("AuthorizationException");
            });
            calls.forEach((name, call) -> check(name + " " + state, call));
        }
        for (String protocol : List.of("classic", "consumer")) {
            try (var consumer = consumer(protocol, user()); var member = consumer(protocol, user("group.id=a-group"))) {
                consumer.assign(List.of(partition));
                check(protocol + " poll " + state, () -> values(consumer, 1));
                check(protocol + " commitSync " + state, () -> member.commitSync(offset(partition, 1)));
            }
        }
    }

    private static ClientQuotaEntity entity(String... parts) {
        return new ClientQuotaEntity(pairs(parts));
    }

    private static List<ClientQuotaAlteration> quota(ClientQuotaEntity entity, String key, Double value) {
        return List.of(new ClientQuotaAlteration(entity, List.of(new ClientQuotaAlteration.Op(key, value))));
    }

    private static void quotas() throws Exception {
        String key = "producer_byte_rate";
        // In corelog, the user `default` is the tenant of that name.
        for (String part : List.of("user=default", "user", "client-id=app", "client-id")) {
            change("set the quota of " + part, () -> admin.alterClientQuotas(quota(entity(part), key, 1e8)).all());
        }
        var validating = new AlterClientQuotasOptions().validateOnly(true);
        change("validate a quota", () -> admin.alterClientQuotas(quota(entity("client-id=app"), key, 1.0), validating).all());
        check("describe all quotas", () -> admin.describeClientQuotas(ClientQuotaFilter.all()));
        Map.of("users", ClientQuotaFilterComponent.ofEntityType("user"), "a client id", ClientQuotaFilterComponent.ofEntity("client-id", "app"),
                "the default user", ClientQuotaFilterComponent.ofDefaultEntity("user"), "addresses", ClientQuotaFilterComponent.ofEntityType("ip"),
                "an unknown type", ClientQuotaFilterComponent.ofEntityType("tenant"))
                .forEach((name, part) -> check("describe the quotas of " + name,
                        () -> admin.describeClientQuotas(ClientQuotaFilter.containsOnly(List.of(part)))));
        Map.of("an unknown key", quota(entity("user=default"), "byte_rate", 1.0), "a negative rate", quota(entity("user=default"), key, -1.0),
                "a fraction", quota(entity("user=default"), key, 1.5), "an unknown type", quota(entity("tenant=shop"), key, 1e8),
                "a user", quota(entity("user=" + USER), key, 1e8), "a user and client id", quota(entity("user=default", "client-id=app"), key, 1e8),
                "an address", quota(entity("ip=127.0.0.2"), "connection_creation_rate", 100.0),
                "mutations", quota(entity("user=default"), "controller_mutation_rate", 100.0))
                .forEach((name, quota) -> check("quota for " + name, () -> admin.alterClientQuotas(quota, validating).all()));
        for (String part : List.of("user=default", "user", "client-id=app", "client-id", "client-id=unknown")) {
            change("remove the quota of " + part, () -> admin.alterClientQuotas(quota(entity(part), key, null)).all());
        }
        check("describe the removed quotas", () -> admin.describeClientQuotas(ClientQuotaFilter.all()));
    }
}
