package clients;

import java.util.concurrent.locks.LockSupport;
import java.util.function.LongUnaryOperator;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;

/** Default producers and push consumers. faults/traffic.py describes the topics and the output. */
public class Traffic {
    static final int KEYS = 8;

    interface Send {
        void send(int number) throws Exception;
    }

    public static void main(String[] args) throws Exception {
        Clients.exitOnException();
        var clients = new Clients(Clients.defaults().build());
        String plain = args[0] + "-plain", ordered = args[0] + "-ordered";
        String transactions = args[0] + "-transactions";
        clients.consume(plain, text -> delivered("push-consumer", text));
        clients.consume(ordered, text -> delivered("orderly-consumer", text));
        var producer = clients.producer(plain).build();
        var orderedProducer = clients.producer(ordered).build();
        // Every transaction stays open. The checker commits the even numbers.
        var transactional = clients.producer(transactions).setTransactionChecker(message -> {
            String text = Clients.text(message);
            delivered("check-back", text);
            return Integer.parseInt(text) % 2 == 0
                    ? TransactionResolution.COMMIT
                    : TransactionResolution.ROLLBACK;
        }).build();
        // A send is in flight for at least half of the time, so that most kills interrupt some.
        LongUnaryOperator busy = millis -> Math.min(millis + 1, 50);
        repeat("producer", busy, n -> producer.send(Clients.message(plain, "" + n).build()));
        repeat("ordered-producer", busy, n -> orderedProducer.send(
                Clients.message(ordered, "" + n).setMessageGroup("key-" + n % KEYS).build()));
        repeat("transaction", millis -> 300, n -> transactional.send(
                Clients.message(transactions, "" + n).build(), transactional.beginTransaction()));
    }

    /** Sends forever. {@code pause} maps the duration of a send to the next pause, in ms. */
    static void repeat(String role, LongUnaryOperator pause, Send send) {
        new Thread(() -> {
            for (int number = 0; ; number++) {
                long begun = System.currentTimeMillis();
                try {
                    send.send(number);
                    report(role, begun, number, "ok -");
                } catch (Exception error) {
                    String text = error + ", caused by " + error.getCause();
                    report(role, begun, number, "failed " + text.replaceAll("\\s+", " "));
                }
                long millis = pause.applyAsLong(System.currentTimeMillis() - begun);
                LockSupport.parkNanos(millis * 1_000_000);
            }
        }).start();
    }

    static void delivered(String role, String text) {
        report(role, System.currentTimeMillis(), Integer.parseInt(text), "ok -");
    }

    static synchronized void report(String role, long begun, int number, String outcome) {
        long ended = System.currentTimeMillis();
        System.out.print("event %s %d %d %d %s\n".formatted(role, begun, ended, number, outcome));
    }
}
