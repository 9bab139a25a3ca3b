package clients;

import java.util.concurrent.locks.LockSupport;

/**
 * Consumes the FIFO topic "steps" slowly, and sends one burst for each byte of standard input.
 * The producer stays connected between the bursts. clients/reports.py reads the output.
 */
public final class Fifo {
    static final int BURST = 200;

    public static void main(String[] args) throws Exception {
        Clients.exitOnException();
        var clients = new Clients(Clients.defaults().build());
        clients.consume("steps", text -> {
            // Unequal times reorder the messages unless the client takes them one by one.
            LockSupport.parkNanos((long) (Math.random() * 300_000_000));
            System.out.println("{\"received\":" + text + "}");
        });
        var producer = clients.producer("steps").build();
        System.out.println("{\"started\":true}");
        for (int first = 0; System.in.read() >= 0; first += BURST) {
            for (int number = first; number < first + BURST; number++) {
                String key = "key-" + number % Traffic.KEYS;
                producer.send(Clients.message("steps", "" + number).setMessageGroup(key).build());
                System.out.println("{\"sent\":" + number + "}");
            }
        }
        System.exit(0);
    }
}
