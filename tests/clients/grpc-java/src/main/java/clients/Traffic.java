package clients;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;

/** Traffic of the gRPC client for Java. clients/grpc_traffic.py describes arguments and output. */
public record Traffic(Producer producer, String flow, String topic, int senders, long pauseMillis) {
    static final int KEYS = 8;
    static final int DELAY_MILLIS = 3000;

    public static void main(String[] args) throws Exception {
        Clients.exitOnException();
        var configuration = Clients.defaults();
        if (System.getenv("GRPC_USER") != null) {
            configuration.setCredentialProvider(new StaticSessionCredentialsProvider(
                    System.getenv("GRPC_USER"), System.getenv("GRPC_PASSWORD")));
        }
        var clients = new Clients(configuration.build());
        for (int n = 1; n < args.length; n++) {
            String[] words = args[n].split(":");
            String flow = words[0], topic = args[0] + "-" + flow;
            if (!flow.equals("flood")) {
                clients.consume(topic, text -> delivered(flow + "-receive", text));
            }
            var producer = clients.producer(topic).setTransactionChecker(
                    message -> delivered("check-back", Clients.text(message)) % 2 == 0
                            ? TransactionResolution.COMMIT
                            : TransactionResolution.ROLLBACK).build();
            new Traffic(producer, flow, topic, Integer.parseInt(words[1]), Long.parseLong(words[2]))
                    .start();
        }
    }

    void start() {
        for (int sender = 0; sender < senders; sender++) {
            int first = sender;
            new Thread(() -> repeat(first)).start();
        }
    }

    void repeat(int first) {
        for (int number = first; ; number += senders) {
            long begun = System.currentTimeMillis();
            try {
                send(number);
                report(flow + "-send", begun, number, "ok -");
            } catch (Exception error) {
                String text = error + ", caused by " + error.getCause();
                report(flow + "-send", begun, number, "failed " + text.replaceAll("\\s+", " "));
                LockSupport.parkNanos(50_000_000);
            }
            LockSupport.parkNanos(pauseMillis * 1_000_000);
        }
    }

    void send(int number) throws ClientException {
        var message = Clients.message(topic, "" + number);
        if (flow.equals("ordered")) {
            message.setMessageGroup("key-" + number % KEYS);
        } else if (flow.equals("delayed")) {
            message.setDeliveryTimestamp(System.currentTimeMillis() + DELAY_MILLIS);
        }
        if (!flow.equals("transactions")) {
            producer.send(message.build());
            return;
        }
        var transaction = producer.beginTransaction();
        producer.send(message.build(), transaction);
        if (number % 4 == 0) {
            transaction.commit();
        } else if (number % 4 == 1) {
            transaction.rollback();
        }
    }

    static int delivered(String role, String text) {
        int number = Integer.parseInt(text);
        report(role, System.currentTimeMillis(), number, "ok -");
        if (role.equals("slow-receive")) {
            new CompletableFuture<>().completeOnTimeout(null, 1, TimeUnit.MINUTES).join();
        }
        return number;
    }

    static synchronized void report(String role, long begun, int number, String outcome) {
        long ended = System.currentTimeMillis();
        System.out.print("event %s %d %d %d %s\n".formatted(role, begun, ended, number, outcome));
    }
}
