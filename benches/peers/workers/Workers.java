import io.confluent.parallelconsumer.PCRetriableException;
import io.confluent.parallelconsumer.ParallelConsumerOptions;
import io.confluent.parallelconsumer.ParallelStreamProcessor;
import java.io.FileOutputStream;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * The Kafka workers of ../queues.py. Arguments: share|parallel BOOTSTRAP CONCURRENCY ATTEMPTS [NAME=VALUE]...
 *
 * <p>One JVM serves many topics, so that it stays warm. An input line TOPIC FILE starts consuming. The next line stops
 * it, and is echoed when the worker has left the group.
 */
public class Workers {
    /** A share consumer cannot poll while it holds records, so larger polls than the default of 500 are faster. */
    static final int POLL_RECORDS_MAX = 5_000;
    /** The Parallel Consumer stops polling at this many waiting messages, including those behind a failed one. */
    static final int BUFFERED_MAX = 20_000;

    public static void main(String[] arguments) throws Exception {
        Handler.exitOnFailure();
        int concurrency = Integer.parseInt(arguments[2]);
        int attempts = Integer.parseInt(arguments[3]);
        var input = new Scanner(System.in);
        while (input.hasNextLine()) {
            String[] words = input.nextLine().split(" ", 2);
            var settings = new HashMap<String, Object>(Map.of("bootstrap.servers", arguments[1], "group.id", words[0],
                "key.deserializer", StringDeserializer.class, "value.deserializer", StringDeserializer.class));
            for (String setting : List.of(arguments).subList(4, arguments.length)) {
                settings.put(setting.split("=")[0], setting.split("=")[1]);
            }
            String stop;
            try (var log = new FileOutputStream(words[1], true);
                var worker = arguments[0].equals("share")
                    ? Share.start(settings, words[0], concurrency, attempts, log)
                    : Parallel.start(settings, words[0], concurrency, attempts, log)) {
                stop = input.nextLine();
            }
            System.out.println(stop);
        }
    }

    static class Share {
        static AutoCloseable start(Map<String, Object> settings, String topic, int concurrency, int attempts, FileOutputStream log)
            throws Exception {
            try (var admin = Admin.create(settings)) {
                // Near its delivery limit, Kafka delivers one record per poll. The worker rejects poison before that.
                var changes = List.of(set("share.auto.offset.reset", "earliest"), set("share.delivery.count.limit", "10"));
                admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, topic), changes)).all().get();
            }
            settings.putAll(Map.of("share.acknowledgement.mode", "explicit", "max.poll.records", POLL_RECORDS_MAX));
            var handlers = Executors.newFixedThreadPool(concurrency);
            var isStopping = new AtomicBoolean();
            var poller = new Thread(() -> consume(settings, topic, attempts, handlers, log, isStopping));
            poller.start();
            return () -> {
                isStopping.set(true);
                poller.join();
                handlers.shutdown();
            };
        }

        static AlterConfigOp set(String name, String value) {
            return new AlterConfigOp(new ConfigEntry(name, value), AlterConfigOp.OpType.SET);
        }

        static void consume(Map<String, Object> settings, String topic, int attempts, ExecutorService handlers,
            FileOutputStream log, AtomicBoolean isStopping) {
            try (var consumer = new KafkaShareConsumer<String, String>(settings)) {
                consumer.subscribe(List.of(topic));
                while (!isStopping.get()) {
                    var records = consumer.poll(Duration.ofMillis(500));
                    var tasks = new ArrayList<Callable<Boolean>>();
                    records.forEach(record -> tasks.add(() -> Handler.handle(record.value(), log)));
                    var results = handlers.invokeAll(tasks).iterator();
                    for (var record : records) {
                        var failure = record.deliveryCount().get() < attempts ? AcknowledgeType.RELEASE : AcknowledgeType.REJECT;
                        consumer.acknowledge(record, results.next().get() ? AcknowledgeType.ACCEPT : failure);
                    }
                }
            } catch (Exception error) {
                throw new IllegalStateException(error);
            }
        }
    }

    static class Parallel {
        static AutoCloseable start(Map<String, Object> settings, String topic, int concurrency, int attempts, FileOutputStream log) {
            settings.putAll(Map.of("enable.auto.commit", false, "auto.offset.reset", "earliest"));
            var processor = ParallelStreamProcessor.createEosStreamProcessor(ParallelConsumerOptions.<String, String>builder()
                .consumer(new KafkaConsumer<>(settings))
                .ordering(ParallelConsumerOptions.ProcessingOrder.KEY)
                .maxConcurrency(concurrency)
                .messageBufferSize(BUFFERED_MAX)
                .build());
            processor.subscribe(List.of(topic));
            processor.poll(context -> {
                // The library retries forever. A handler gives a message up by returning normally.
                if (!Handler.handle(context.value(), log) && context.getSingleRecord().getNumberOfFailedAttempts() + 1 < attempts) {
                    throw new PCRetriableException("poison");
                }
            });
            return processor::close;
        }
    }
}
