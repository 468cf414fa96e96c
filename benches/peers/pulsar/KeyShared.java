import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.io.BufferedReader;
import java.io.FileOutputStream;
import java.io.InputStreamReader;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import org.apache.pulsar.client.api.BatcherBuilder;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.MessageListenerExecutor;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.SizeUnit;
import org.apache.pulsar.client.api.SubscriptionType;

/**
 * The Pulsar clients of ../queues.py. Arguments: work URL CONCURRENCY ATTEMPTS, or publish URL.
 *
 * <p>One JVM serves many topics, so that it stays warm. An input line TOPIC FILE starts a worker, and a line TOPIC
 * backlog|stream starts a publisher of the following lines KEY:VALUE. The line "stop" ends either, and is then echoed.
 */
public class KeyShared {
    static final BufferedReader INPUT = new BufferedReader(new InputStreamReader(System.in));

    public static void main(String[] arguments) throws Exception {
        Handler.exitOnFailure();
        var client = PulsarClient.builder().serviceUrl(arguments[1])
            // The client would otherwise open a UDP socket on all addresses.
            .dnsLookupBind("127.0.0.1", 0)
            // Room for a whole backlog. The default is 64 MB.
            .memoryLimit(256, SizeUnit.MEGA_BYTES)
            .build();
        var handlers = arguments[0].equals("work") ? new InKeyOrder(Integer.parseInt(arguments[2])) : null;
        for (String line; (line = INPUT.readLine()) != null; ) {
            String[] words = line.split(" ", 2);
            if (handlers == null) {
                publish(client, words[0], words[1].equals("backlog"));
            } else {
                work(client, words[0], words[1], handlers, Integer.parseInt(arguments[3]));
            }
            System.out.println("stop");
        }
        System.exit(0);
    }

    static void publish(PulsarClient client, String topic, boolean isBacklog) throws Exception {
        var builder = client.newProducer().topic(topic).blockIfQueueFull(true)
            // A stream has no two messages of a key close together, so a batch would only delay it.
            .enableBatching(isBacklog)
            // Key_Shared dispatches a batch by its first key, so a batch must have only one.
            .batcherBuilder(BatcherBuilder.KEY_BASED)
            // The broker's cost is mostly per batch, so this limit matters most. It covers all keys of a partition, and
            // gives six messages in a batch. It is the largest batch that Kafka accepts by default, and four times corelog's.
            .batchingMaxBytes(1 << 20)
            // Neither a count nor a timer closes a batch earlier.
            .batchingMaxMessages(Integer.MAX_VALUE).batchingMaxPublishDelay(10, SECONDS);
        try (var producer = builder.create()) {
            var sent = new ArrayList<CompletableFuture<?>>();
            for (String line; !(line = INPUT.readLine()).equals("stop"); ) {
                String[] fields = line.split(":", 2);
                sent.add(producer.newMessage().key(fields[0]).value(fields[1].getBytes()).sendAsync());
            }
            producer.flush();
            sent.forEach(CompletableFuture::join);
        }
    }

    static void work(PulsarClient client, String topic, String path, InKeyOrder handlers, int attempts) throws Exception {
        try (var log = new FileOutputStream(path, true)) {
            var builder = client.newConsumer().subscriptionName(topic).subscriptionType(SubscriptionType.Key_Shared)
                // The broker reads no more than a worker has room for. The default is 1,000 messages.
                .receiverQueueSize(10_000)
                // A failure repeats one message, and not its whole batch.
                .enableBatchIndexAcknowledgment(true)
                // Acknowledgments are sent every 100 ms, as by default, but not already after 1,000 messages.
                .acknowledgmentGroupTime(100, MILLISECONDS).maxAcknowledgmentGroupSize(10_000)
                // The delay of the other systems. The default is a minute.
                .negativeAckRedeliveryDelay(1, SECONDS)
                .messageListenerExecutor(handlers)
                .messageListener((consumer, message) -> {
                    boolean isDone = Handler.handle(new String(message.getData()), log);
                    if (isDone || message.getRedeliveryCount() + 1 >= attempts) {
                        consumer.acknowledgeAsync(message);
                    } else {
                        consumer.negativeAcknowledge(message);
                    }
                });
            // A consumer of the whole topic would pass every message through a second queue.
            var consumers = new ArrayList<CompletableFuture<Consumer<byte[]>>>();
            for (String partition : client.getPartitionsForTopic(topic, false).get()) {
                consumers.add(builder.clone().topic(partition).subscribeAsync());
            }
            consumers.forEach(CompletableFuture::join);
            INPUT.readLine();
            for (var consumer : consumers) {
                consumer.join().close();
            }
        }
    }

    /** Runs the messages of a key one at a time. Unlike with Pulsar's own listener threads, no key waits for another. */
    static class InKeyOrder implements MessageListenerExecutor {
        final Executor threads;
        /** The messages that wait, for each key that has a thread. */
        final Map<String, Queue<Runnable>> waiting = new HashMap<>();

        InKeyOrder(int concurrency) {
            threads = Executors.newFixedThreadPool(concurrency);
        }

        @Override
        public void execute(Message<?> message, Runnable listener) {
            String key = message.getKey();
            synchronized (this) {
                var queue = waiting.get(key);
                if (queue != null) {
                    queue.add(listener);
                    return;
                }
                waiting.put(key, new ArrayDeque<>());
            }
            threads.execute(() -> {
                for (var task = listener; task != null; task = next(key)) {
                    task.run();
                }
            });
        }

        synchronized Runnable next(String key) {
            var task = waiting.get(key).poll();
            if (task == null) {
                waiting.remove(key);
            }
            return task;
        }
    }
}
