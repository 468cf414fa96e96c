import java.io.FileOutputStream;
import java.io.IOException;
import java.time.Instant;

/** The handler of all Java workers. ../queues.py describes the messages and the log. */
class Handler {
    /** Returns whether the message succeeded. */
    static boolean handle(String value, FileOutputStream log) {
        String[] fields = value.split(" ", 4);
        long workMs = Long.parseLong(fields[1]);
        try {
            if (workMs > 0) {
                Thread.sleep(workMs);
            }
            Instant now = Instant.now();
            log.write((fields[0] + " " + (now.getEpochSecond() * 1_000_000 + now.getNano() / 1_000) + "\n").getBytes());
        } catch (InterruptedException | IOException error) {
            throw new IllegalStateException(error);
        }
        return !fields[2].equals("poison");
    }

    /** Makes an exception in any thread end the process, which fails the trial. */
    static void exitOnFailure() {
        Thread.setDefaultUncaughtExceptionHandler((_, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
    }
}
