import org.apache.pulsar.PulsarBrokerStarter;

/** Runs a broker and a bookie for each argument, which is a directory with their settings. */
public class Brokers {
    public static void main(String[] directories) {
        for (String directory : directories) {
            String[] options = {"--run-bookie", "--broker-conf", directory + "/broker.conf", "--bookie-conf", directory + "/bookie.conf"};
            new Thread(() -> {
                try {
                    PulsarBrokerStarter.main(options);
                } catch (Exception error) {
                    throw new IllegalStateException(error);
                }
            }).start();
        }
    }
}
