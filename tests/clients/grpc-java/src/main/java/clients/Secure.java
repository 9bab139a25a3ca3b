package clients;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;
import org.apache.rocketmq.client.apis.message.Message;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.java.exception.InternalErrorException;

/**
 * A client with credentials and TLS, through a leader kill. `test_secure` in test_libraries.py
 * describes the steps.
 */
public class Secure {
    static final Path DIR = Path.of(System.getenv("CLIENT_HOME"));
    static final Set<String> CONSUMED = ConcurrentHashMap.newKeySet();

    public static void main(String[] args) throws Exception {
        Clients.exitOnException();
        String name = args[0];
        var login = new StaticSessionCredentialsProvider("app", System.getenv("CLIENT_PASSWORD"));
        var clients = new Clients(Clients.defaults()
                .setCredentialProvider(login)
                .setRequestTimeout(Duration.ofSeconds(30))
                .build());
        var producer = clients.producer(name).build();
        clients.consume(name, CONSUMED::add);
        exchange(producer, name, "before");
        assertRejected(producer, "private");
        Files.createFile(DIR.resolve(name + ".ready"));
        while (!Files.exists(DIR.resolve("killed"))) {
            Thread.sleep(100);
        }
        exchange(producer, name, "after");
        System.exit(0);
    }

    static void exchange(Producer producer, String topic, String phase) throws Exception {
        for (int n = 0; n < 7; n++) {
            send(producer, Clients.message(topic, phase + n).build());
        }
        long until = System.currentTimeMillis() + 120_000;
        while (CONSUMED.stream().filter(text -> text.startsWith(phase)).count() < 7) {
            if (System.currentTimeMillis() > until) {
                throw new AssertionError("consumed only " + CONSUMED);
            }
            Thread.sleep(100);
        }
    }

    /** Sends a message. The elections of this suite can outlast the client's own retries. */
    static void send(Producer producer, Message message) throws Exception {
        for (long until = System.currentTimeMillis() + 60_000; ; Thread.sleep(100)) {
            try {
                producer.send(message);
                return;
            } catch (InternalErrorException error) {
                if (System.currentTimeMillis() > until) {
                    throw error;
                }
            }
        }
    }

    static void assertRejected(Producer producer, String topic) throws Exception {
        try {
            producer.send(Clients.message(topic, "forbidden").build());
        } catch (Exception error) {
            if (error.toString().contains("response-code=40100")) {
                return;
            }
            throw error;
        }
        throw new AssertionError("a send to " + topic + " was accepted");
    }
}
