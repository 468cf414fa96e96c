package parity;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.*;
import java.util.concurrent.*;
import java.util.regex.Pattern;
import org.apache.kafka.common.*;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.header.Header;

/** The outcome of each case: the type of its exception, or all that the getters of its result return. */
final class Transcript {
    static final ObjectMapper JSON = new ObjectMapper();

    /** Getters whose values depend on the run. Only their presence is recorded. */
    private static final Pattern VARYING = Pattern.compile(String.join("|",
            ".*\\.(leaderEpoch|coordinator|coordinatorId|controller|clusterId|consumerId|memberId|producerId|documentation)",
            ".*\\.(generationId|groupEpoch|memberEpoch|targetAssignmentEpoch|finalizedFeaturesEpoch|transactionStartTimeMs)",
            "LogDirDescription\\..*Bytes|ReplicaInfo\\.size|ReplicaLogDirInfo\\.get.*LogDir|ProducerState\\.lastTimestamp",
            "QuorumInfo\\.(leaderId|highWatermark)|ReplicaState\\.(logEndOffset|.*Timestamp)|RaftVoterEndpoint\\..*"));

    private static final Map<String, Map<String, Object>> SECTIONS = new LinkedHashMap<>();
    private static Map<String, Object> section;

    private Transcript() {}

    interface Action {
        void run() throws Exception;
    }

    static void begin(String name) {
        section = new LinkedHashMap<>();
        SECTIONS.put(name, section);
    }

    static void write(Path file) throws IOException {
        JSON.writerWithDefaultPrettyPrinter().writeValue(file.toFile(), SECTIONS);
    }

    static void check(String name, Callable<?> call) {
        long startedNs = System.nanoTime();
        if (section.put(name, outcome(call)) != null) {
            throw new IllegalArgumentException("two cases are named " + name);
        }
        System.err.printf("%6d ms %s%n", (System.nanoTime() - startedNs) / 1_000_000, name);
    }

    static void check(String name, Action action) {
        check(name, () -> {
            action.run();
            return "ok";
        });
    }

    /** Waits for the futures in the result of {@code call}, and converts it to maps, lists and strings. */
    static Object outcome(Callable<?> call) {
        try {
            return render(call.call());
        } catch (ExecutionException | InvocationTargetException error) {
            return typeOf(error.getCause());
        } catch (Exception error) {
            return typeOf(error);
        }
    }

    private static String typeOf(Throwable error) {
        // Whether a producer wraps the error of a transaction depends on a race between its threads.
        boolean isWrapper = error.getClass() == KafkaException.class && error.getCause() != null;
        return isWrapper ? typeOf(error.getCause()) : error.getClass().getSimpleName();
    }

    private static Object render(Object value) {
        if (value == null) {
            return "none";
        } else if (value instanceof Throwable error) {
            return typeOf(error);
        } else if (value instanceof Future<?> future) {
            return outcome(() -> Objects.requireNonNullElse(future.get(3, TimeUnit.MINUTES), "ok"));
        } else if (value instanceof Optional<?> optional) {
            return render(optional.orElse(null));
        } else if (value instanceof OptionalInt optional) {
            return render(optional.isPresent() ? optional.getAsInt() : null);
        } else if (value instanceof OptionalLong optional) {
            return render(optional.isPresent() ? optional.getAsLong() : null);
        } else if (value instanceof Uuid id) {
            return id.equals(Uuid.ZERO_UUID) ? "none" : "set";
        } else if (value instanceof Node node) {
            return render(node.id());
        } else if (value instanceof TopicIdPartition partition) {
            return render(partition.topicPartition());
        } else if (value instanceof Header header) {
            return header.key() + "=" + (header.value() == null ? "none" : new String(header.value(), StandardCharsets.UTF_8));
        } else if (value instanceof Map<?, ?> map) {
            Map<String, Object> entries = new TreeMap<>();
            map.forEach((key, entry) -> entries.put(keyOf(key), render(entry)));
            return entries;
        } else if (value instanceof Object[] array) {
            return render(Arrays.asList(array));
        } else if (value instanceof Iterable<?> iterable) {
            List<Object> items = new ArrayList<>();
            iterable.forEach(item -> items.add(render(item)));
            if (value instanceof Set) {
                items.sort(Comparator.comparing(Object::toString));
            }
            return items;
        }
        boolean isText = value instanceof Enum || value instanceof TopicPartition || value instanceof AclBinding;
        return isText || value.getClass().getName().startsWith("java.") ? value.toString() : renderGetters(value);
    }

    private static String keyOf(Object key) {
        return render(key) instanceof String text ? text : key.toString();
    }

    private static Object renderGetters(Object value) {
        List<Method> getters = new ArrayList<>(List.of(value.getClass().getMethods()));
        getters.removeIf(method -> method.getParameterCount() > 0 || Modifier.isStatic(method.getModifiers())
                || method.getDeclaringClass() == Object.class || method.getName().matches("hashCode|toString"));
        // These only combine the futures that another getter returns.
        if (!getters.stream().allMatch(method -> method.getName().startsWith("all"))) {
            getters.removeIf(method -> method.getName().startsWith("all"));
        }
        Map<String, Object> fields = new TreeMap<>();
        for (Method getter : getters) {
            Object field = outcome(() -> getter.invoke(value));
            if (VARYING.matcher(value.getClass().getSimpleName() + "." + getter.getName()).matches()) {
                field = field.toString().matches("|none|-1|\\w+Exception") ? field : "set";
            } else if (field instanceof List<?> items && getter.getName().matches("members|isr|inSyncReplicas|nodes|voters")) {
                items.sort(Comparator.comparing(Object::toString));
            }
            fields.put(getter.getName(), field);
        }
        if (value.getClass().getSimpleName().endsWith("Result")) {
            fields.values().removeIf("none"::equals);
        }
        return fields.size() == 1 ? fields.values().iterator().next() : fields;
    }
}
