package parity;

import static parity.Fixture.*;
import static parity.Transcript.check;

import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.admin.AlterConfigOp.OpType;
import org.apache.kafka.common.config.ConfigResource;

/** The settings of topics, groups, brokers and loggers. */
final class ConfigCases {
    private static final ConfigResource TOPIC = topic("c-topic");
    private static final ConfigResource GROUP = group("c-group");

    private ConfigCases() {}

    static void run() throws Exception {
        createTopic(TOPIC.name(), 1);
        topics();
        groups();
        brokers();
        check("listConfigResources", () -> {
            var listed = admin.listConfigResources().all().get();
            return List.of(TOPIC, GROUP, broker("1"), logger("1")).stream().map(listed::contains).toList();
        });
        for (var type : List.of(ConfigResource.Type.BROKER, ConfigResource.Type.UNKNOWN)) {
            check("listConfigResources of " + type,
                    () -> Set.copyOf(admin.listConfigResources(Set.of(type), new ListConfigResourcesOptions()).all().get()));
        }
    }

    private static ConfigResource logger(String id) {
        return new ConfigResource(ConfigResource.Type.BROKER_LOGGER, id);
    }

    private static String label(ConfigResource resource) {
        if (resource.type() == ConfigResource.Type.BROKER) {
            return resource.isDefault() ? "cluster" : "broker";
        }
        return resource.name().replace("c-", "");
    }

    private static Config describe(ConfigResource resource) throws Exception {
        return admin.describeConfigs(List.of(resource)).all().get().get(resource);
    }

    private static Map<String, String> values(ConfigResource resource) throws Exception {
        Map<String, String> values = new TreeMap<>();
        for (ConfigEntry entry : describe(resource).entries()) {
            // The settings of Streams groups are out of scope, but must exist.
            String type = entry.name().startsWith("streams.") ? "" : " " + entry.type();
            values.put(entry.name(), Objects.toString(entry.value(), "") + type + (entry.isReadOnly() ? " read-only" : ""));
        }
        return values;
    }

    private static ConfigEntry explain(ConfigResource resource, String name) throws Exception {
        var options = new DescribeConfigsOptions().includeSynonyms(true).includeDocumentation(true);
        return admin.describeConfigs(List.of(resource), options).all().get().get(resource).get(name);
    }

    /** Records the outcome of an edit, and the value that it leaves. */
    private static void checkEdit(ConfigResource resource, OpType type, String setting) {
        check("%s %s %s".formatted(label(resource), type, setting), () -> {
            admin.incrementalAlterConfigs(edit(resource, type, setting)).all().get();
            settle();
            return Optional.ofNullable(describe(resource).get(setting.split("=")[0])).map(entry -> entry.value() + " " + entry.source());
        });
    }

    /** Tools such as Terraform write back what they have read. */
    private static void checkWriteBack(ConfigResource resource) {
        check(label(resource) + " SET of the described values", () -> {
            var entries = describe(resource).entries().stream().filter(entry -> entry.value() != null && !entry.isReadOnly());
            String[] settings = entries.map(entry -> entry.name() + "=" + entry.value()).toArray(String[]::new);
            return admin.incrementalAlterConfigs(set(resource, settings), new AlterConfigsOptions().validateOnly(true)).all();
        });
    }

    private static void topics() throws Exception {
        check("topic", () -> values(TOPIC));
        check("synonyms of a topic", () -> explain(TOPIC, "retention.ms"));
        check("unknown topic", () -> describe(topic("missing")));
        check("invalid topic", () -> describe(topic("c bad")));
        checkWriteBack(TOPIC);
        for (String setting : List.of("retention.ms=7200000", "retention.ms= 60000 ", "retention.ms=-2", "retention.ms=long",
                "retention.ms=", "retention.ms", "retention=1", "retention.bytes=-5", "segment.bytes=1", "segment.bytes=1048576",
                "segment.ms=0", "max.message.bytes=-1", "max.message.bytes=52428800", "min.insync.replicas=0", "min.insync.replicas=1",
                "min.insync.replicas=4", "compression.type=zstd", "compression.type=none", "compression.type=GZIP",
                "min.cleanable.dirty.ratio=2", "message.timestamp.type=logappendtime", "preallocate=TRUE", "preallocate=yes",
                "unclean.leader.election.enable=true", "remote.storage.enable=true", "message.format.version=3.0",
                "cleanup.policy=remove", "cleanup.policy=", "cleanup.policy=compact, delete", "cleanup.policy=delete")) {
            checkEdit(TOPIC, OpType.SET, setting);
        }
        checkEdit(TOPIC, OpType.APPEND, "cleanup.policy=compact");
        checkEdit(TOPIC, OpType.SUBTRACT, "cleanup.policy=delete");
        checkEdit(TOPIC, OpType.APPEND, "retention.ms=1");
        checkEdit(TOPIC, OpType.DELETE, "retention.ms");
        checkEdit(TOPIC, OpType.DELETE, "retention");
        checkEdit(topic("missing"), OpType.SET, "retention.ms=1");
        check("repeated setting", () -> admin.incrementalAlterConfigs(set(TOPIC, "retention.ms=1", "retention.ms=2")).all());
        check("contradicting settings",
                () -> admin.incrementalAlterConfigs(set(TOPIC, "min.compaction.lag.ms=9000", "max.compaction.lag.ms=5000")).all());
        change("one of two invalid", () -> admin.incrementalAlterConfigs(set(TOPIC, "retention.ms=1", "segment.ms=long")).all());
        var validating = new AlterConfigsOptions().validateOnly(true);
        change("validate only", () -> admin.incrementalAlterConfigs(set(TOPIC, "retention.ms=1"), validating).all());
        check("unchanged value", () -> describe(TOPIC).get("retention.ms").source());
    }

    private static void groups() {
        check("group", () -> values(GROUP));
        check("empty group id", () -> values(group("")));
        checkWriteBack(GROUP);
        for (String setting : List.of("consumer.session.timeout.ms=50000", "consumer.session.timeout.ms=1", "consumer.session.timeout.ms=long",
                "consumer.heartbeat.interval.ms=55000", "share.auto.offset.reset=by_duration:PT1H", "share.auto.offset.reset=none",
                "share.isolation.level=read_committed", "share.record.lock.duration.ms=10", "share.delivery.count.limit=0", "retention.ms=1")) {
            checkEdit(GROUP, OpType.SET, setting);
        }
        checkEdit(GROUP, OpType.DELETE, "share.isolation.level");
    }

    private static void brokers() throws Exception {
        Config described = describe(broker("1"));
        for (String name : List.of("broker.id", "node.id", "num.partitions", "default.replication.factor", "min.insync.replicas",
                "auto.create.topics.enable", "delete.topic.enable", "message.max.bytes", "log.cleanup.policy", "log.retention.bytes",
                "log.retention.hours", "log.retention.ms", "offsets.retention.minutes", "transaction.max.timeout.ms")) {
            check("broker/" + name, () -> Optional.ofNullable(described.get(name)).map(ConfigEntry::value));
        }
        var briefly = new DescribeConfigsOptions().timeoutMs(SHORT_MS);
        check("unknown broker", () -> admin.describeConfigs(List.of(broker("9")), briefly).all());
        check("broker without a number", () -> describe(broker("one")));
        for (String setting : List.of("log.retention.ms=999999999", "log.retention.ms=long", "node.id=5", "no.such.setting=1")) {
            checkEdit(broker(""), OpType.SET, setting);
        }
        check("synonyms of a broker", () -> explain(broker("1"), "log.retention.ms"));
        check("existing topic after a new default", () -> describe(TOPIC).get("retention.ms").value());
        checkEdit(broker(""), OpType.DELETE, "log.retention.ms");
        checkEdit(broker("1"), OpType.SET, "leader.replication.throttled.rate=1000000");
        checkEdit(broker("1"), OpType.DELETE, "leader.replication.throttled.rate");
        check("unknown logger", () -> admin.incrementalAlterConfigs(set(logger("1"), "no.such.logger=INFO")).all());
    }
}
