import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Comparator;
import java.util.Map;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.api.java.tuple.Tuple2;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.util.Collector;
import org.apache.kafka.clients.producer.ProducerRecord;

/**
 * Writes the running count of each word in the topic "lines" to the topic "counts", on a mini cluster. Resumes from the
 * latest checkpoint, if there is one. Arguments: BROKERS CHECKPOINT_DIRECTORY.
 */
public final class FlinkWordCount {
    private FlinkWordCount() {}

    public static void main(String[] arguments) throws Exception {
        Path checkpoints = Files.createDirectories(Path.of(arguments[1]));
        var configuration = Configuration.fromMap(Map.of(
                "execution.checkpointing.interval", "1s",
                "execution.checkpointing.dir", checkpoints.toUri().toString(),
                "execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION",
                "restart-strategy.type", "fixed-delay",
                "restart-strategy.fixed-delay.attempts", "3"));
        try (var files = Files.walk(checkpoints)) {
            files.filter(file -> file.endsWith("_metadata"))
                    .max(Comparator.comparing(file -> file.toFile().lastModified()))
                    .ifPresent(file -> configuration.setString("execution.state-recovery.path", file.toUri().toString()));
        }
        var source = KafkaSource.<String>builder()
                .setBootstrapServers(arguments[0])
                .setTopics("lines")
                .setGroupId("word-count")
                .setValueOnlyDeserializer(new SimpleStringSchema())
                .build();
        var sink = KafkaSink.<Tuple2<String, Long>>builder()
                .setBootstrapServers(arguments[0])
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix("word-count")
                .setRecordSerializer((count, context, time) ->
                        new ProducerRecord<>("counts", count.f0.getBytes(), count.f1.toString().getBytes()))
                .build();
        var environment = StreamExecutionEnvironment.createLocalEnvironment(2, configuration);
        environment.fromSource(source, WatermarkStrategy.noWatermarks(), "lines")
                .flatMap((String line, Collector<Tuple2<String, Long>> words) -> {
                    for (String word : line.split(" ")) {
                        words.collect(Tuple2.of(word, 1L));
                    }
                }, Types.TUPLE(Types.STRING, Types.LONG))
                .keyBy(count -> count.f0, Types.STRING)
                .sum(1)
                .sinkTo(sink);
        environment.execute();
    }
}
