import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import org.openapitools.client.ApiClient;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.DefaultApi;
import org.openapitools.client.model.*;

/** Uses the Java client that OpenAPI Generator generates. Run it with assertions enabled. */
public class Check {
    static <T> T waitFor(Callable<List<T>> attempt) throws Exception {
        for (int count = 0; count < 1_200; count++) {
            var items = attempt.call();
            if (!items.isEmpty()) {
                return items.get(0);
            }
            Thread.sleep(100);
        }
        throw new AssertionError("timed out");
    }

    public static void main(String[] arguments) throws Exception {
        var api = new DefaultApi(new ApiClient().setBasePath(System.getenv("CORELOG_URL")).setReadTimeout(120_000));
        Callable<List<Message>> lease = () -> api.fetch("workers", new FetchRequest().topic("orders").leaseMs(120_000)).getMessages();

        var settings = new TopicSettings().retentionMs("3600000");
        var topic = api.createTopic(new CreateTopicRequest().name("orders").partitions(1).settings(settings));
        assert topic.getSettings().get("retention.ms").equals("3600000");
        api.changeTopic("orders", null, new ChangeTopicRequest().settings(new TopicSettingChanges().retentionMs("7200000")));
        var headers = Map.of("source", "shop");
        var publish = new PublishRequest().addMessagesItem(new PublishMessage().messageKey("alice").payload("10").headers(headers));
        assert api.publish("orders", publish, null, null, null, null, null, null, null).getFailed() == 0;

        var message = waitFor(lease);
        assert message.getPayload().equals("10") && message.getTimestampMs() > 1L << 32;
        assert message.getHeaders().get(0).getValue().equals("shop");
        api.nack("workers", new NackRequest().addReceiptsItem(message.getReceipt()).errorClass(NackClass.NACK_CLASS_PERMANENT));
        waitFor(() -> api.listDeadLetters("workers", "orders", null, null, null, null, null, null, null, null, null, null, null).getDeadLetters());
        assert api.createRedrive("workers", new RedriveRequest().topic("orders").dryRun(true)).getEligible() == 1;
        api.createRedrive("workers", new RedriveRequest().topic("orders"));
        assert api.ack("workers", new AckRequest().addReceiptsItem(waitFor(lease).getReceipt())).getFailed() == 0;

        api.resetOffsets("audit", new ResetRequest().topic("orders").to(new ResetTarget(new ResetTargetOffset().offset(1L))));
        api.resetOffsets("audit", new ResetRequest().topic("orders").to(new ResetTarget(ResetTargetName.RESET_TARGET_NAME_EARLIEST)));
        api.describeTopic("orders");
        api.describeGroup("workers", null);
        api.describeCluster();
        api.describeConfig();
        try {
            api.describeTopic("missing");
            throw new AssertionError("the topic exists");
        } catch (ApiException error) {
            assert Problem.fromJson(error.getResponseBody()).getStatus() == 404;
        }
    }
}
