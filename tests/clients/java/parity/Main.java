package parity;

import java.nio.file.Path;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/**
 * Calls every public method of the Java clients, and compares the outcomes on corelog with those on Apache Kafka.
 *
 * <pre>
 * record FILE BROKERS USER PASSWORD [SECTION...]
 * compare KAFKA_FILE CORELOG_FILE DOCUMENT
 * </pre>
 *
 * {@code record} needs a new cluster of the brokers 1 to 3, and a user who may do everything. Unless sections are named, it fails if
 * a method or an option was left out. {@code compare} fails unless the document lists exactly the differences of the recordings.
 */
public final class Main {
    private Main() {}

    public static void main(String[] arguments) throws Exception {
        List<String> failures = switch (arguments[0]) {
            case "record" -> {
                Fixture.connect(arguments[2], arguments[3], arguments[4]);
                yield record(Path.of(arguments[1]), List.of(arguments).subList(5, arguments.length));
            }
            case "compare" -> Differences.check(Path.of(arguments[1]), Path.of(arguments[2]), Path.of(arguments[3]));
            default -> throw new IllegalArgumentException(arguments[0]);
        };
        failures.forEach(System.out::println);
        System.exit(failures.isEmpty() ? 0 : 1);
    }

    private static List<String> record(Path file, List<String> selected) throws Exception {
        Map<String, Transcript.Action> sections = new LinkedHashMap<>();
        sections.put("topics", TopicCases::run);
        sections.put("configs", ConfigCases::run);
        sections.put("cluster", ClusterCases::run);
        sections.put("producer", ProducerCases::run);
        sections.put("transactions", TransactionCases::run);
        sections.put("classic", new ConsumerCases("classic")::run);
        sections.put("consumer", new ConsumerCases("consumer")::run);
        sections.put("share", ShareCases::run);
        sections.put("groups", GroupCases::run);
        sections.put("security", SecurityCases::run);
        List<String> failures = new ArrayList<>();
        for (String name : selected.isEmpty() ? sections.keySet() : selected) {
            Transcript.begin(name);
            try {
                sections.get(name).run();
            } catch (Exception | AssertionError error) {
                error.printStackTrace();
                failures.add("the section " + name + " ended early: " + error);
            }
        }
        Transcript.write(file);
        if (selected.isEmpty()) {
            Coverage.omissions().forEach(omitted -> failures.add("no case uses " + omitted));
        }
        return failures;
    }
}
