package payments;

import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.kafka.annotation.EnableKafka;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.config.ShareKafkaListenerContainerFactory;
import org.springframework.kafka.core.DefaultShareConsumerFactory;
import org.springframework.kafka.listener.ShareConsumerRecordRecoverer;

/** Prints the payments of the Java guide from a share container, and fails the first attempt of payment-1. */
@EnableKafka
public class Ledger {
    @Bean
    ShareKafkaListenerContainerFactory<String, String> retrying() {
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", System.getenv().getOrDefault("CORELOG_BOOTSTRAP", "127.0.0.1:9092"),
            "key.deserializer", StringDeserializer.class,
            "value.deserializer", StringDeserializer.class,
            "max.poll.records", 1,
            "share.acquire.mode", "record_limit");
        var factory = new ShareKafkaListenerContainerFactory<String, String>(new DefaultShareConsumerFactory<>(settings));
        // Without this, the first exception dead-letters the record.
        factory.setShareConsumerRecordRecoverer(ShareConsumerRecordRecoverer.RELEASING);
        return factory;
    }

    @KafkaListener(topics = "payments", groupId = "ledger", containerFactory = "retrying")
    void book(ConsumerRecord<String, String> record) {
        var header = record.headers().lastHeader("corelog.message-id");
        var id = header == null ? record.partition() + "/" + record.offset() : new String(header.value());
        if (id.equals("payment-1") && record.deliveryCount().orElseThrow() == 1) {
            IO.println(id + ": simulated outage");
            throw new IllegalStateException("simulated outage");
        }
        IO.println(id + ": booked");
    }

    static void main() {
        new AnnotationConfigApplicationContext(Ledger.class);
    }
}
