import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;

/** A Java client that is connected. The first argument names the library; the line protocol is in docs/clients.md. */
interface Adapter {
    long SESSION_EXPIRY_S = 3600;
    String TOPIC = "numbers";

    /** What the command line asks for. The role is the client id as well. */
    record Job(String role, URI url, int qos) {}

    /** Returns when the broker has answered. */
    void subscribe(String filter) throws Exception;

    /** Calls {@link #report}, sooner or later. */
    void publish(String payload) throws InterruptedException;

    static void connected() {
        System.out.println("connected");
    }

    static void got(byte[] payload) {
        System.out.println("got " + new String(payload, UTF_8));
    }

    /** Tells how a publish has ended: well, if the error is null. */
    static void report(String payload, Throwable error) {
        System.out.println(error == null ? "acked " + payload : "failed " + payload + " " + error);
    }

    static void main(String[] arguments) throws Exception {
        var job = new Job(arguments[1], URI.create(arguments[2]), Integer.parseInt(arguments[4]));
        boolean isV5 = arguments[3].equals("5");
        Adapter adapter = switch (arguments[0]) {
            case "hivemq" -> isV5 ? new HiveMq5(job) : new HiveMq3(job);
            case "paho" -> isV5 ? new Paho5(job) : new Paho3(job);
            default -> throw new IllegalArgumentException("no such library: " + arguments[0]);
        };
        if (!job.role().equals("publisher")) {
            adapter.subscribe(arguments[5]);
            System.out.println("subscribed");
        }
        var lines = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            adapter.publish(line);
        }
        System.exit(0);
    }
}
