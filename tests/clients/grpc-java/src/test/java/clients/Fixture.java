package clients;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.function.Predicate;
import java.util.function.UnaryOperator;
import java.util.stream.IntStream;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.PushConsumer;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.function.ThrowingConsumer;

/** Base class of the tests. Each test has its own topic, group and clients. */
abstract class Fixture {
    static final ClientServiceProvider PROVIDER = ClientServiceProvider.loadService();
    /** The defaults, which include TLS. Only the timeout is longer, for busy machines. */
    static final ClientConfiguration CONFIGURATION = ClientConfiguration.newBuilder()
            .setEndpoints(System.getenv("GRPC_ADDR"))
            .setRequestTimeout(Duration.ofSeconds(30))
            .build();
    /** The shortest invisible time of a receive call. */
    static final Duration INVISIBLE = Duration.ofSeconds(10);
    static final Duration PATIENCE = Duration.ofSeconds(90);
    static final int ROUND = 16;

    /** One call of a push consumer's listener. */
    record Delivery(String text, int attempt, long millis) {}

    /** Name of the topic and of the group. */
    final String name = "grpc-" + UUID.randomUUID();
    final List<AutoCloseable> clients = new ArrayList<>();
    /** The invisible time in {@link #receive}. By default, it outlasts the test. */
    Duration invisible = PATIENCE.multipliedBy(2);
    /** The calls of all listeners of this test. */
    final BlockingQueue<Delivery> deliveries = new LinkedBlockingQueue<>();

    @AfterEach
    void close() {
        clients.forEach(Fixture::closeInBackground);
    }

    /** Closes a client without waiting, because a push consumer waits for its long polls. */
    static void closeInBackground(AutoCloseable client) {
        var closing = new Thread(() -> assertDoesNotThrow(client::close));
        closing.setDaemon(true);
        closing.start();
    }

    Producer producer(String messageType) throws Exception {
        return producer(messageType, "{}");
    }

    /**
     * Creates the topic and the group, and returns a producer. Its checker commits the bodies that
     * start with "checked", and rolls back those that start with "abandoned".
     */
    Producer producer(String messageType, String groupSettings) throws Exception {
        var admin = new ProcessBuilder("python3", "-m", "harness.admin", name, messageType, groupSettings)
                .redirectErrorStream(true)
                .start();
        assertEquals(0, admin.waitFor(), new String(admin.getInputStream().readAllBytes(), UTF_8));
        var producer = PROVIDER.newProducerBuilder()
                .setClientConfiguration(CONFIGURATION)
                .setTopics(name)
                .setTransactionChecker(message -> switch (text(message).split("-")[0]) {
                    case "checked" -> TransactionResolution.COMMIT;
                    case "abandoned" -> TransactionResolution.ROLLBACK;
                    default -> TransactionResolution.UNKNOWN;
                })
                .build();
        clients.add(producer);
        return producer;
    }

    SimpleConsumer consumer(FilterExpression filter) throws Exception {
        return consumer(name, name, filter);
    }

    SimpleConsumer consumer(String group, String topic, FilterExpression filter) throws Exception {
        var consumer = PROVIDER.newSimpleConsumerBuilder()
                .setClientConfiguration(CONFIGURATION)
                .setConsumerGroup(group)
                .setSubscriptionExpressions(Map.of(topic, filter))
                .setAwaitDuration(Duration.ofSeconds(5))
                .build();
        clients.add(consumer);
        return consumer;
    }

    /** Starts a push consumer that adds every call of its listener to {@link #deliveries}. */
    PushConsumer push(FilterExpression filter, Predicate<MessageView> succeeds) throws Exception {
        var consumer = PROVIDER.newPushConsumerBuilder()
                .setClientConfiguration(CONFIGURATION)
                .setConsumerGroup(name)
                .setSubscriptionExpressions(Map.of(name, filter))
                .setMessageListener(message -> {
                    long now = System.currentTimeMillis();
                    deliveries.add(new Delivery(text(message), message.getDeliveryAttempt(), now));
                    return succeeds.test(message) ? ConsumeResult.SUCCESS : ConsumeResult.FAILURE;
                })
                .build();
        clients.add(consumer);
        return consumer;
    }

    Delivery nextDelivery() throws InterruptedException {
        var delivery = deliveries.poll(PATIENCE.toSeconds(), TimeUnit.SECONDS);
        assertNotNull(delivery, "the listener was not called");
        return delivery;
    }

    /** Returns the bodies of the next calls of the listeners, in the order of the calls. */
    List<String> nextTexts(int count) throws InterruptedException {
        var texts = new ArrayList<String>();
        while (texts.size() < count) {
            texts.add(nextDelivery().text());
        }
        return texts;
    }

    /** Returns enough bodies for round-robin sends to reach every queue and every node. */
    static List<String> round(String prefix) {
        return IntStream.range(0, ROUND).mapToObj(n -> "%s-%02d".formatted(prefix, n)).toList();
    }

    MessageBuilder message(String text) {
        return PROVIDER.newMessageBuilder().setTopic(name).setBody(text.getBytes(UTF_8));
    }

    static String text(MessageView message) {
        return UTF_8.decode(message.getBody()).toString();
    }

    void sendRound(Producer producer, String prefix, UnaryOperator<MessageBuilder> change)
            throws Exception {
        for (String text : round(prefix)) {
            producer.send(change.apply(message(text)).build());
        }
    }

    /** Receives exactly {@code count} messages, and passes each to {@code handle}. */
    List<MessageView> receive(
            SimpleConsumer consumer, int count, ThrowingConsumer<MessageView> handle)
            throws Exception {
        var messages = new ArrayList<MessageView>();
        var deadline = Instant.now().plus(PATIENCE);
        while (messages.size() < count && Instant.now().isBefore(deadline)) {
            for (var message : consumer.receive(32, invisible)) {
                messages.add(message);
                assertDoesNotThrow(() -> handle.accept(message), text(message));
            }
        }
        assertEquals(count, messages.size(), () -> "received " + messages);
        return messages;
    }

    /** Receives a round, and returns its sorted bodies. */
    List<String> receiveRound(SimpleConsumer consumer, ThrowingConsumer<MessageView> handle)
            throws Exception {
        return receive(consumer, ROUND, handle).stream().map(Fixture::text).sorted().toList();
    }

    /** Receives the group's only dead letter. */
    MessageView deadLetter() throws Exception {
        var reader = consumer(name + "-reader", "%DLQ%" + name, FilterExpression.SUB_ALL);
        return receive(reader, 1, reader::ack).get(0);
    }
}
