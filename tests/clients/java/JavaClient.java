import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.FileReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.CommitFailedException;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.GroupState;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.ApiException;
import org.apache.kafka.common.errors.RebalanceInProgressException;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Test driver for the Apache Kafka Java client. See {@code tests/clients/README.md} for the shared command-line interface. */
public final class JavaClient {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final BufferedReader INSTRUCTIONS = new BufferedReader(new InputStreamReader(System.in));

    /** The producer of all {@code send} calls. */
    private static KafkaProducer<String, String> runningProducer;

    private JavaClient() {}

    /** An admin command. */
    private interface Call {
        Object execute(String[] words) throws ExecutionException, InterruptedException;
    }

    public static void main(String[] arguments) throws Exception {
        Properties properties = new Properties();
        properties.put("bootstrap.servers", arguments[1]);
        var security = JSON.readTree(System.getenv().getOrDefault("CORELOG_SECURITY", "{}"));
        if (security.has("properties_file")) {
            try (var file = new FileReader(security.get("properties_file").asText())) {
                properties.load(file);
            }
            String tokenUrl = properties.getProperty("sasl.oauthbearer.token.endpoint.url", "");
            System.setProperty("org.apache.kafka.sasl.oauthbearer.allowed.urls", tokenUrl);
        }
        switch (arguments[0]) {
            case "produce" -> {
                for (String codec : arguments[4].split(",")) {
                    int count = Integer.parseInt(arguments[5]);
                    produce(properties, arguments[2], arguments[3], codec, count, Long.parseLong(arguments[6]));
                }
                emit("response", null);
            }
            case "consume" -> consume(properties, arguments[2], arguments[3], Long.parseLong(arguments[4]));
            case "share" -> share(properties, arguments[2], arguments[3], Long.parseLong(arguments[4]));
            case "probe" -> probe(properties, arguments[2], Integer.parseInt(arguments[3]));
            case "pace" -> pace(properties, arguments[2], Long.parseLong(arguments[3]));
            case "transform" -> transform(properties, arguments[2], arguments[3], arguments[4]);
            case "admin" -> administer(properties);
            default -> throw new IllegalArgumentException(arguments[0]);
        }
    }

    private static synchronized void emit(String name, Object response) throws IOException {
        Map<String, Object> output = new LinkedHashMap<>();
        output.put(name, response);
        System.out.println(JSON.writeValueAsString(output));
    }

    private static void produce(Properties all, String topic, String prefix, String codec, int count, long pauseMs)
            throws Exception {
        Properties properties = new Properties();
        properties.putAll(all);
        properties.put("compression.type", codec);
        properties.put("enable.idempotence", "true");
        properties.put("linger.ms", "50");
        List<Future<RecordMetadata>> sent = new ArrayList<>();
        try (var producer = new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer())) {
            for (int number = 0; number <= count; number++) {
                boolean isLast = number == count;
                String key = prefix + "-" + (isLast ? codec : number % 10);
                String value = isLast ? null : prefix + " " + codec + " " + number + " " + "x".repeat(100);
                var record = new ProducerRecord<>(topic, key, value);
                record.headers().add("codec", codec.getBytes());
                sent.add(producer.send(record));
                Thread.sleep(pauseMs);
            }
            producer.flush();
            for (var item : sent) {
                item.get();
            }
        }
    }

    private static void probe(Properties properties, String topic, int partitions) throws Exception {
        try (var producer = new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer())) {
            while (!System.out.checkError()) {
                List<Future<RecordMetadata>> sent = new ArrayList<>();
                for (int partition = 0; partition < partitions; partition++) {
                    sent.add(producer.send(new ProducerRecord<>(topic, partition, null, "probe")));
                }
                for (var acknowledgement : sent) {
                    acknowledgement.get();
                }
                emit("response", null);
                Thread.sleep(10);
            }
        }
    }

    private static void pace(Properties properties, String topic, long rate) throws Exception {
        try (var producer = new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer())) {
            long beganUs = System.currentTimeMillis() * 1000;
            long beganNs = System.nanoTime();
            for (long next = 0; !System.out.checkError(); next++) {
                long number = next;
                long dueUs = number * 1_000_000 / rate;
                TimeUnit.NANOSECONDS.sleep(beganNs + dueUs * 1000 - System.nanoTime());
                producer.send(new ProducerRecord<>(topic, Long.toString(number), "pace"), (stored, error) -> {
                    if (error != null) {
                        error.printStackTrace();
                        Runtime.getRuntime().halt(1);
                    }
                    long latencyUs = (System.nanoTime() - beganNs) / 1000 - dueUs;
                    System.out.println("{\"ack\":" + List.of(number, stored.partition(), beganUs + dueUs, latencyUs) + "}");
                });
            }
        }
    }

    /** Reports a completed step of a transaction, and returns the next instruction. */
    private static String step(String name) throws IOException {
        emit("step", name);
        return Optional.ofNullable(INSTRUCTIONS.readLine()).orElseThrow();
    }

    private static void transform(Properties properties, String source, String destination, String name) throws Exception {
        properties.putAll(Map.of("transactional.id", name, "group.id", name, "group.instance.id", name,
                "auto.offset.reset", "earliest", "enable.auto.commit", "false", "isolation.level", "read_committed",
                "max.poll.records", "10"));
        var producer = new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer());
        producer.initTransactions();
        var consumer = new KafkaConsumer<>(properties, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(source));
        while (true) {
            var records = consumer.poll(Duration.ofMillis(100));
            if (records.isEmpty()) {
                continue;
            }
            producer.beginTransaction();
            step("consumed");
            try {
                for (var record : records) {
                    String result = record.value().toUpperCase(Locale.ROOT);
                    producer.send(new ProducerRecord<>(destination, record.partition(), record.key(), result));
                }
                producer.flush();
                if (!step("produced").equals("abort")) {
                    producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
                    step("offsets-sent");
                    producer.commitTransaction();
                    step("committed");
                    continue;
                }
            } catch (KafkaException error) {
                // If the error is fatal, the abort throws too.
                error.printStackTrace();
            }
            producer.abortTransaction();
            records.partitions().forEach(partition -> consumer.seek(partition, records.records(partition).get(0).offset()));
            step("aborted");
        }
    }

    private static List<Object> formatRecord(ConsumerRecord<String, String> record) {
        Map<String, String> headers = new LinkedHashMap<>();
        record.headers().forEach(header -> headers.put(header.key(), new String(header.value())));
        var output = new ArrayList<Object>(List.of(record.partition(), record.offset(), record.timestamp(), record.key()));
        output.add(record.value());
        output.add(headers);
        return output;
    }

    /** Prints the member's assignment when it changes. */
    private static final class Listener implements ConsumerRebalanceListener {
        private final Set<Integer> partitions = new TreeSet<>();

        private void emitAssignment() {
            try {
                emit("assigned", partitions);
            } catch (IOException error) {
                throw new IllegalStateException(error);
            }
        }

        @Override
        public void onPartitionsRevoked(Collection<TopicPartition> revoked) {
            revoked.forEach(item -> partitions.remove(item.partition()));
            emitAssignment();
        }

        @Override
        public void onPartitionsAssigned(Collection<TopicPartition> assigned) {
            assigned.forEach(item -> partitions.add(item.partition()));
            emitAssignment();
        }
    }

    /** Starts a thread that ends when standard input closes. */
    private static Thread drainInput() {
        Thread input = new Thread(() -> {
            try {
                System.in.transferTo(java.io.OutputStream.nullOutputStream());
            } catch (IOException error) {
                // Treat a read error as end of input.
            }
        });
        input.setDaemon(true);
        input.start();
        return input;
    }

    /** The acknowledgment that a record's value requests for this attempt. */
    private static AcknowledgeType outcome(String value, int attempt) {
        String[] words = String.valueOf(value).split(" ");
        String word = attempt <= words.length ? words[attempt - 1] : "";
        return switch (word) {
            case "release", "reject", "renew" -> AcknowledgeType.valueOf(word.toUpperCase(Locale.ROOT));
            default -> AcknowledgeType.ACCEPT;
        };
    }

    private static void share(Properties properties, String topic, String group, long renewMs) throws Exception {
        properties.put("group.id", group);
        properties.put("share.acknowledgement.mode", "explicit");
        Thread input = drainInput();
        // The next poll returns a renewed record again.
        Map<List<Object>, Long> renewUntil = new LinkedHashMap<>();
        try (var consumer = new KafkaShareConsumer<>(properties, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            while (input.isAlive()) {
                for (var record : consumer.poll(Duration.ofMillis(100))) {
                    int attempt = record.deliveryCount().orElseThrow();
                    List<Object> delivery = List.of(record.partition(), record.offset(), attempt);
                    if (!renewUntil.containsKey(delivery)) {
                        emit("delivery", List.of(attempt, formatRecord(record)));
                    }
                    var type = outcome(record.value(), attempt);
                    if (type == AcknowledgeType.RENEW) {
                        Thread.sleep(100);
                        long now = System.nanoTime() / 1_000_000;
                        if (now > renewUntil.computeIfAbsent(delivery, unused -> now + renewMs)) {
                            type = AcknowledgeType.ACCEPT;
                        }
                    }
                    consumer.acknowledge(record, type);
                }
            }
        }
    }

    private static void consume(Properties properties, String topic, String group, long fromMs) throws Exception {
        boolean isMember = !group.equals("-");
        properties.put("auto.offset.reset", "earliest");
        properties.put("enable.auto.commit", "false");
        if (isMember) {
            properties.put("group.id", group);
            if ("consumer".equals(System.getenv("CORELOG_GROUP_PROTOCOL"))) {
                properties.put("group.protocol", "consumer");
            } else {
                properties.put("session.timeout.ms", "10000");
                properties.put("heartbeat.interval.ms", "500");
            }
        }
        Thread input = drainInput();
        try (var consumer = new KafkaConsumer<>(properties, new StringDeserializer(), new StringDeserializer())) {
            if (isMember) {
                consumer.subscribe(List.of(topic), new Listener());
            } else {
                var partitions = consumer.partitionsFor(topic).stream();
                consumer.assign(partitions.map(item -> new TopicPartition(topic, item.partition())).toList());
            }
            if (fromMs > 0) {
                Map<TopicPartition, Long> times = new LinkedHashMap<>();
                consumer.assignment().forEach(item -> times.put(item, fromMs));
                consumer.offsetsForTimes(times).forEach((partition, result) -> {
                    if (result == null) {
                        consumer.seekToEnd(List.of(partition));
                    } else {
                        consumer.seek(partition, result.offset());
                    }
                });
            }
            while (input.isAlive()) {
                var records = consumer.poll(Duration.ofMillis(100));
                if (records.isEmpty()) {
                    continue;
                }
                List<Object> output = new ArrayList<>();
                records.forEach(record -> output.add(formatRecord(record)));
                emit("records", output);
                if (isMember) {
                    try {
                        consumer.commitSync();
                    } catch (CommitFailedException | RebalanceInProgressException error) {
                        // Uncommitted records are redelivered.
                    }
                }
            }
        }
    }

    private static Object offsets(Admin admin, String topic, long timeMs) throws ExecutionException, InterruptedException {
        var described = admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic);
        Map<TopicPartition, OffsetSpec> wanted = new LinkedHashMap<>();
        described.partitions().forEach(
                item -> wanted.put(new TopicPartition(topic, item.partition()), OffsetSpec.forTimestamp(timeMs)));
        var result = admin.listOffsets(wanted).all().get();
        List<Object> offsets = new ArrayList<>();
        wanted.keySet().forEach(item -> offsets.add(result.get(item).offset() < 0 ? null : result.get(item).offset()));
        return offsets;
    }

    private static List<String> send(Properties properties, String topic, int keys, String value) throws InterruptedException {
        if (runningProducer == null) {
            runningProducer = new KafkaProducer<>(properties, new StringSerializer(), new StringSerializer());
        }
        Map<String, Future<RecordMetadata>> sent = new LinkedHashMap<>();
        for (int number = 0; number < keys; number++) {
            String key = "k" + number;
            sent.put(key, runningProducer.send(new ProducerRecord<>(topic, key, value)));
        }
        List<String> acknowledged = new ArrayList<>();
        for (var record : sent.entrySet()) {
            try {
                record.getValue().get();
                acknowledged.add(record.getKey());
            } catch (ExecutionException error) {
                System.err.println(record.getKey() + ": " + error.getCause());
            }
        }
        return acknowledged;
    }

    private static Map<String, Call> calls(Properties properties, Admin admin) {
        Map<String, Call> calls = new LinkedHashMap<>();
        calls.put("groups", words -> admin.listGroups().all().get().stream().map(item -> item.groupId()).toList());
        calls.put("describe-group", words -> {
            var described = admin.describeConsumerGroups(List.of(words[1])).all().get().get(words[1]);
            return described.groupState() == GroupState.DEAD ? null : described.members().size();
        });
        calls.put("delete-group", words -> admin.deleteConsumerGroups(List.of(words[1])).all().get());
        calls.put("offsets", words -> offsets(admin, words[1], Long.parseLong(words[2])));
        calls.put("send", words -> send(properties, words[1], Integer.parseInt(words[2]), words[3]));
        return calls;
    }

    private static void administer(Properties properties) throws Exception {
        var lines = new BufferedReader(new InputStreamReader(System.in));
        try (Admin admin = Admin.create(properties)) {
            var calls = calls(properties, admin);
            for (String line = lines.readLine(); line != null; line = lines.readLine()) {
                String[] words = line.split(" ");
                try {
                    emit("response", calls.get(words[0]).execute(words));
                } catch (ExecutionException error) {
                    if (!(error.getCause() instanceof ApiException brokerError)) {
                        throw error;
                    }
                    emit("error", Errors.forException(brokerError).code());
                }
            }
        }
    }
}
