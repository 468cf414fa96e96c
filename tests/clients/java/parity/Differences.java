package parity;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.*;
import java.util.regex.Pattern;
import java.util.stream.Collectors;

/** Compares two recordings with the table of differences in the documentation. */
final class Differences {
    private static final String HEADER = "| case | Kafka | corelog | reason |";

    private Differences() {}

    /** The path consists of the section, the case, and the keys and getters down to the value, separated by slashes. */
    private record Difference(String path, String kafka, String corelog) {}

    /** In each of the first three cells, one of the patterns in backticks must match. {@code *} stands for any text. */
    private record Row(String line) {
        boolean explains(Difference difference) {
            return matches(1, difference.path) && matches(2, difference.kafka) && matches(3, difference.corelog);
        }

        List<String> patterns(int cell) {
            return Pattern.compile("`([^`]+)`").matcher(line.split("\\|")[cell]).results().map(span -> span.group(1)).toList();
        }

        private boolean matches(int cell, String text) {
            return patterns(cell).stream().anyMatch(pattern -> matchesPattern(pattern, text));
        }
    }

    private static boolean matchesPattern(String pattern, String text) {
        String expression = Arrays.stream(pattern.split("\\*", -1)).map(Pattern::quote).collect(Collectors.joining(".*"));
        return Pattern.compile(expression, Pattern.DOTALL).matcher(text).matches();
    }

    /** Returns the differences that the document does not list, and the listed ones that do not occur. */
    static List<String> check(Path kafka, Path corelog, Path document) throws IOException {
        List<Difference> differences = new ArrayList<>();
        compare("", Transcript.JSON.readTree(kafka.toFile()), Transcript.JSON.readTree(corelog.toFile()), differences);
        List<Row> rows = Files.readAllLines(document).stream()
                .dropWhile(line -> !line.equals(HEADER)).skip(2).takeWhile(line -> line.startsWith("|")).map(Row::new).toList();
        List<String> failures = new ArrayList<>();
        for (Difference difference : differences) {
            if (rows.stream().noneMatch(row -> row.explains(difference))) {
                failures.add("not listed: | `%s` | `%s` | `%s` |".formatted(difference.path, difference.kafka, difference.corelog));
            }
        }
        for (Row row : rows) {
            for (String path : row.patterns(1)) {
                if (differences.stream().noneMatch(difference -> row.explains(difference) && matchesPattern(path, difference.path))) {
                    failures.add("listed, but does not occur: " + path);
                }
            }
        }
        return failures;
    }

    private static void compare(String path, JsonNode kafka, JsonNode corelog, List<Difference> differences) {
        String prefix = path.isEmpty() ? "" : path + "/";
        if (kafka.isObject() && corelog.isObject()) {
            Set<String> keys = new LinkedHashSet<>();
            kafka.fieldNames().forEachRemaining(keys::add);
            corelog.fieldNames().forEachRemaining(keys::add);
            keys.forEach(key -> compare(prefix + key, kafka.path(key), corelog.path(key), differences));
        } else if (kafka.isArray() && corelog.isArray() && kafka.size() == corelog.size() && kafka.path(0).isObject()) {
            for (int index = 0; index < kafka.size(); index++) {
                compare(prefix + index, kafka.get(index), corelog.get(index), differences);
            }
        } else if (!kafka.equals(corelog)) {
            differences.add(new Difference(path, text(kafka), text(corelog)));
        }
    }

    private static String text(JsonNode value) {
        if (value.isMissingNode()) {
            return "absent";
        }
        return value.isTextual() && !value.asText().isEmpty() ? value.asText() : value.toString();
    }
}
