package clients;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.function.UnaryOperator;
import java.util.stream.IntStream;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.FilterExpressionType;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.Transaction;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.ThrowingConsumer;

/** The gRPC client, through RocketMQ's proxy. */
class ProxyTest {
    private static final ClientServiceProvider PROVIDER = ClientServiceProvider.loadService();
    private static final ClientConfiguration PROXY = ClientConfiguration.newBuilder()
            .setEndpoints(System.getenv("PROXY_ADDR"))
            .setRequestTimeout(Duration.ofSeconds(30))
            .enableSsl(false)
            .build();
    /** The shortest time that the proxy allows. */
    private static final Duration INVISIBLE = Duration.ofSeconds(10);
    private static final Duration PATIENCE = Duration.ofSeconds(90);

    /** Name of the topic and of the group. */
    private final String name = "grpc-" + UUID.randomUUID();
    private final Deque<AutoCloseable> clients = new ArrayDeque<>();

    @AfterEach
    void close() throws Exception {
        for (var client : clients) {
            client.close();
        }
    }

    @Test
    void onlyTheUnacknowledgedComeAgain() throws Exception {
        var producer = producer("NORMAL");
        var consumer = consumer(FilterExpression.SUB_ALL);
        sendRound(producer, "done", message -> message);
        assertEquals(round("done"), receiveRound(consumer, consumer::ack));
        sendRound(producer, "left", message -> message);
        assertEquals(round("left"), receiveRound(consumer, message -> assertEquals(1, message.getDeliveryAttempt())));
        assertEquals(round("left"), receiveRound(consumer, message -> {
            assertEquals(2, message.getDeliveryAttempt());
            consumer.changeInvisibleDuration(message, PATIENCE);
            consumer.ack(message);
        }));
    }

    @Test
    void pushByTag() throws Exception {
        var producer = producer("NORMAL");
        var given = new LinkedBlockingQueue<String>();
        clients.push(PROVIDER.newPushConsumerBuilder()
                .setClientConfiguration(PROXY)
                .setConsumerGroup(name)
                .setSubscriptionExpressions(Map.of(name, new FilterExpression("blue")))
                .setMessageListener(message -> {
                    given.add(text(message));
                    return ConsumeResult.SUCCESS;
                })
                .build());
        sendRound(producer, "red", message -> message.setTag("red"));
        sendRound(producer, "blue", message -> message.setTag("blue"));
        var missing = new HashSet<>(round("blue"));
        while (!missing.isEmpty()) {
            String text = given.poll(PATIENCE.toSeconds(), TimeUnit.SECONDS);
            assertTrue(missing.remove(text), "given " + text + " in place of " + missing);
        }
    }

    @Test
    void sql92() throws Exception {
        var producer = producer("NORMAL");
        var consumer = consumer(new FilterExpression("price > 9", FilterExpressionType.SQL92));
        sendRound(producer, "cheap", message -> message.addProperty("price", "9"));
        sendRound(producer, "dear", message -> message.addProperty("price", "10"));
        assertEquals(round("dear"), receiveRound(consumer, consumer::ack));
    }

    @Test
    void fifo() throws Exception {
        var producer = producer("FIFO");
        var consumer = consumer(FilterExpression.SUB_ALL);
        sendRound(producer, "m", message -> message.setMessageGroup("one"));
        var first = consumer.receive(1, PATIENCE).get(0);
        assertEquals(List.of(), consumer.receive(1, PATIENCE), "the rest waits for the acknowledgement");
        consumer.changeInvisibleDuration(first, Duration.ofSeconds(1));
        var expected = round("m").iterator();
        assertEquals(round("m"), receiveRound(consumer, message -> {
            assertEquals(expected.next(), text(message));
            consumer.ack(message);
        }));
    }

    @Test
    void timersAndRecall() throws Exception {
        var producer = producer("DELAY");
        var consumer = consumer(FilterExpression.SUB_ALL);
        for (String text : round("recalled")) {
            var receipt = producer.send(message(text).setDeliveryTimestamp(System.currentTimeMillis() + 10_000).build());
            producer.recallMessage(name, receipt.getRecallHandle());
        }
        long due = System.currentTimeMillis() + 11_000;
        sendRound(producer, "kept", message -> message.setDeliveryTimestamp(due));
        assertEquals(round("kept"), receiveRound(consumer, message -> {
            long early = due - System.currentTimeMillis();
            assertTrue(early < 50, "early by " + early + " ms");
            consumer.ack(message);
        }));
    }

    @Test
    void transactions() throws Exception {
        var producer = producer("TRANSACTION");
        var consumer = consumer(FilterExpression.SUB_ALL);
        for (String text : round("commit")) {
            sendHalf(producer, "rollback").rollback();
            sendHalf(producer, text).commit();
        }
        assertEquals(round("commit"), receiveRound(consumer, consumer::ack));
        for (String text : round("checked")) {
            sendHalf(producer, text);
        }
        assertEquals(round("checked"), receiveRound(consumer, consumer::ack));
    }

    private Transaction sendHalf(Producer producer, String text) throws Exception {
        var transaction = producer.beginTransaction();
        producer.send(message(text).build(), transaction);
        return transaction;
    }

    /** Creates a topic for this message type, and returns a producer. */
    private Producer producer(String type) throws Exception {
        var admin = new ProcessBuilder("python3", "../admin.py", name, type).redirectErrorStream(true).start();
        assertEquals(0, admin.waitFor(), new String(admin.getInputStream().readAllBytes(), UTF_8));
        var producer = PROVIDER.newProducerBuilder()
                .setClientConfiguration(PROXY)
                .setTopics(name)
                .setMaxAttempts(1)
                .setTransactionChecker(message ->
                        text(message).startsWith("checked") ? TransactionResolution.COMMIT : TransactionResolution.UNKNOWN)
                .build();
        clients.push(producer);
        return producer;
    }

    private SimpleConsumer consumer(FilterExpression filter) throws Exception {
        var consumer = PROVIDER.newSimpleConsumerBuilder()
                .setClientConfiguration(PROXY)
                .setConsumerGroup(name)
                .setSubscriptionExpressions(Map.of(name, filter))
                .setAwaitDuration(Duration.ofSeconds(5))
                .build();
        clients.push(consumer);
        return consumer;
    }

    /** Returns enough bodies for round-robin sends to reach every queue and every write front. */
    private static List<String> round(String prefix) {
        return IntStream.range(0, 16).mapToObj(n -> "%s-%02d".formatted(prefix, n)).toList();
    }

    private MessageBuilder message(String text) {
        return PROVIDER.newMessageBuilder().setTopic(name).setBody(text.getBytes(UTF_8));
    }

    private static String text(MessageView message) {
        return UTF_8.decode(message.getBody()).toString();
    }

    private void sendRound(Producer producer, String prefix, UnaryOperator<MessageBuilder> change) throws Exception {
        for (String text : round(prefix)) {
            producer.send(change.apply(message(text)).build());
        }
    }

    private static List<String> receiveRound(SimpleConsumer consumer, ThrowingConsumer<MessageView> handle)
            throws Exception {
        var texts = new ArrayList<String>();
        var deadline = Instant.now().plus(PATIENCE);
        while (texts.size() < round("").size() && Instant.now().isBefore(deadline)) {
            for (var message : consumer.receive(32, INVISIBLE)) {
                texts.add(text(message));
                assertDoesNotThrow(() -> handle.accept(message), text(message));
            }
        }
        return texts.stream().sorted().toList();
    }
}
