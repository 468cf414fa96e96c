package parity;

import static parity.Transcript.check;

import java.lang.reflect.Constructor;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.Callable;
import java.util.function.Predicate;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.*;

/** The cluster under test, its clients, and the steps that several sections share. Settings are given as {@code NAME=VALUE}. */
final class Fixture {
    static final List<Integer> BROKERS = List.of(1, 2, 3);
    /** The timeout of a call that should complete. */
    static final Duration LONG = Duration.ofMinutes(1);
    /** The timeout of a call that the client retries until it gives up. */
    static final int SHORT_MS = 2_000;
    static final Duration SHORT = Duration.ofMillis(SHORT_MS);
    static final Duration POLL = Duration.ofMillis(100);
    /** The timestamp of the record at offset 0. Each later record is a second younger. */
    static final long FIRST_MS = 1_700_000_000_000L;
    static final TopicPartition MISSING = new TopicPartition("missing", 0);

    /** The cluster setting that {@link #settle} changes. */
    private static final String BARRIER = "follower.replication.throttled.rate";

    static Admin admin;
    private static Map<String, String> connection;
    private static Producer<String, String> publisher;
    private static long barriers = 1L << 40;

    private Fixture() {}

    static void connect(String brokers, String user, String password) throws Exception {
        connection = pairs(login("PLAIN", user, password));
        connection.putAll(pairs("bootstrap.servers=" + brokers, "security.protocol=SASL_PLAINTEXT", "client.id=parity",
                "enable.metrics.push=false", "retry.backoff.max.ms=200"));
        admin = admin();
        await(() -> admin.describeCluster().nodes().get(), nodes -> nodes.size() == BROKERS.size());
        publisher = producer();
        // Kafka creates its internal topics on demand.
        admin.listConsumerGroupOffsets("missing").all().get();
        admin.fenceProducers(List.of("first")).all().get();
        settle();
    }

    static String[] login(String mechanism, String user, String password, String... settings) {
        String module = "org.apache.kafka.common.security." + (mechanism.equals("PLAIN") ? "plain.Plain" : "scram.Scram");
        String jaas = "sasl.jaas.config=%sLoginModule required username=\"%s\" password=\"%s\";".formatted(module, user, password);
        return concat(settings, "sasl.mechanism=" + mechanism, jaas);
    }

    static String[] concat(String[] settings, String... defaults) {
        List<String> all = new ArrayList<>(List.of(defaults));
        all.addAll(List.of(settings));
        return all.toArray(String[]::new);
    }

    /** A setting without {@code =} has a null value. */
    static Map<String, String> pairs(String... settings) {
        Map<String, String> pairs = new LinkedHashMap<>();
        for (String setting : settings) {
            String[] pair = setting.split("=", 2);
            pairs.put(pair[0], pair.length > 1 ? pair[1] : null);
        }
        return pairs;
    }

    static Properties properties(String... settings) {
        Properties properties = new Properties();
        properties.putAll(connection);
        for (String part : List.of("key", "value")) {
            properties.put(part + ".serializer", StringSerializer.class);
            properties.put(part + ".deserializer", StringDeserializer.class);
        }
        properties.putAll(pairs(settings));
        return properties;
    }

    static Admin admin(String... settings) {
        return Coverage.track("admin", Admin.class, Admin.create(properties(settings)));
    }

    static Producer<String, String> producer(String... settings) {
        return Coverage.<Producer<String, String>>track("producer", Producer.class, new KafkaProducer<>(properties(settings)));
    }

    static Consumer<String, String> consumer(String protocol, String... settings) {
        Properties properties = properties(concat(settings, "group.protocol=" + protocol, "auto.offset.reset=earliest",
                "enable.auto.commit=false", "allow.auto.create.topics=false", "fetch.max.wait.ms=100"));
        if (protocol.equals("classic")) {
            properties.putIfAbsent("heartbeat.interval.ms", "500");
        }
        return Coverage.<Consumer<String, String>>track(protocol, Consumer.class, new KafkaConsumer<>(properties));
    }

    static ShareConsumer<String, String> shareConsumer(String... settings) {
        return Coverage.<ShareConsumer<String, String>>track("share", ShareConsumer.class, new KafkaShareConsumer<>(properties(settings)));
    }

    /** Creates and closes a client with each public constructor. */
    static void checkConstructors(Class<? extends AutoCloseable> client, String... settings) {
        for (Constructor<?> constructor : client.getConstructors()) {
            List<Class<?>> types = List.of(constructor.getParameterTypes());
            Map<Class<?>, Object> values = Map.of(Serializer.class, new StringSerializer(), Deserializer.class, new StringDeserializer());
            Object[] arguments = types.stream().map(type -> values.getOrDefault(type, properties(settings))).toArray();
            check("constructor " + types.stream().map(Class::getSimpleName).toList(),
                    () -> client.cast(constructor.newInstance(arguments)).close());
        }
    }

    /** Repeats a call until its result is accepted, and returns that result. */
    static <T> T await(Callable<T> call, Predicate<T> isDone) throws Exception {
        long deadlineNs = System.nanoTime() + LONG.toNanos();
        while (true) {
            T result = call.call();
            if (isDone.test(result)) {
                return result;
            } else if (System.nanoTime() > deadlineNs) {
                // Unlike an exception, this is no outcome of a case, so the recordings cannot agree by both being stuck.
                throw new AssertionError("the result is still " + result);
            }
            Thread.sleep(50);
        }
    }

    /** Waits until every broker has applied all changes of the metadata, by making another change and waiting for that. */
    static void settle() throws Exception {
        String value = String.valueOf(++barriers);
        admin.incrementalAlterConfigs(set(broker(""), BARRIER + "=" + value)).all().get();
        List<ConfigResource> brokers = BROKERS.stream().map(id -> broker(id.toString())).toList();
        await(() -> admin.describeConfigs(brokers).all().get().values().stream().map(config -> config.get(BARRIER)).toList(),
                entries -> entries.stream().allMatch(entry -> entry != null && value.equals(entry.value())));
    }

    /** Like {@link Transcript#check}, for a call that changes the metadata. */
    static void change(String name, Callable<?> call) throws Exception {
        check(name, call);
        settle();
    }

    static ConfigResource broker(String id) {
        return new ConfigResource(ConfigResource.Type.BROKER, id);
    }

    static ConfigResource topic(String name) {
        return new ConfigResource(ConfigResource.Type.TOPIC, name);
    }

    static ConfigResource group(String name) {
        return new ConfigResource(ConfigResource.Type.GROUP, name);
    }

    static Map<ConfigResource, Collection<AlterConfigOp>> edit(ConfigResource resource, AlterConfigOp.OpType type, String... settings) {
        List<AlterConfigOp> edits = new ArrayList<>();
        for (String setting : settings) {
            pairs(setting).forEach((name, value) -> edits.add(new AlterConfigOp(new ConfigEntry(name, value), type)));
        }
        return Map.of(resource, edits);
    }

    static Map<ConfigResource, Collection<AlterConfigOp>> set(ConfigResource resource, String... settings) {
        return edit(resource, AlterConfigOp.OpType.SET, settings);
    }

    static void configureGroup(String name, String... settings) throws Exception {
        admin.incrementalAlterConfigs(set(group(name), settings)).all().get();
        settle();
    }

    /** Creates a topic whose partition N is led by broker N + 1, and returns its first partition. */
    static TopicPartition createTopic(String name, int partitions, String... settings) throws Exception {
        Map<Integer, List<Integer>> replicas = new HashMap<>();
        Map<TopicPartition, OffsetSpec> ends = new HashMap<>();
        for (int index = 0; index < partitions; index++) {
            replicas.put(index, List.of(index % 3 + 1, (index + 1) % 3 + 1, (index + 2) % 3 + 1));
            ends.put(new TopicPartition(name, index), OffsetSpec.latest());
        }
        admin.createTopics(List.of(new NewTopic(name, replicas).configs(pairs(concat(settings, "retention.ms=-1"))))).all().get();
        settle();
        admin.listOffsets(ends).all().get();
        return new TopicPartition(name, 0);
    }

    static ProducerRecord<String, String> record(TopicPartition partition, int number) {
        return new ProducerRecord<>(partition.topic(), partition.partition(), FIRST_MS + number * 1000L, "k" + number, "v" + number);
    }

    /** Publishes the records with the numbers {@code from} to {@code to}, exclusive, each in its own batch. */
    static void publish(TopicPartition partition, int from, int to) throws Exception {
        for (int number = from; number < to; number++) {
            publisher.send(record(partition, number)).get();
        }
    }

    /** Polls until at least {@code count} records have arrived. */
    static List<ConsumerRecord<String, String>> poll(Callable<ConsumerRecords<String, String>> poll, int count) throws Exception {
        List<ConsumerRecord<String, String>> records = new ArrayList<>();
        await(() -> {
            poll.call().forEach(records::add);
            return records.size();
        }, size -> size >= count);
        return records;
    }

    /** Polls until {@code count} records have arrived, and returns their values. */
    static List<String> values(Consumer<String, String> consumer, int count) throws Exception {
        return poll(() -> consumer.poll(POLL), count).stream().map(ConsumerRecord::value).toList();
    }

    static Map<TopicPartition, OffsetAndMetadata> offset(TopicPartition partition, long offset) {
        return Map.of(partition, new OffsetAndMetadata(offset));
    }
}
