package clients;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.apache.rocketmq.client.apis.consumer.FilterExpression.SUB_ALL;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.util.List;
import java.util.Set;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.regex.MatchResult;
import java.util.regex.Pattern;
import org.apache.commons.cli.DefaultParser;
import org.apache.commons.cli.Options;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.compression.CompressionType;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.exception.RemotingTimeoutException;
import org.apache.rocketmq.tools.command.SubCommand;
import org.apache.rocketmq.tools.command.SubCommandException;
import org.apache.rocketmq.tools.command.connection.ConsumerConnectionSubCommand;
import org.apache.rocketmq.tools.command.connection.ProducerConnectionSubCommand;
import org.apache.rocketmq.tools.command.consumer.ConsumerStatusSubCommand;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.condition.DisabledIfEnvironmentVariable;

/** Interoperation with the remoting client and with mqadmin. */
class RemotingTest extends Fixture {
    private static final int TIMEOUT_MS = 30_000;

    @Test
    void grpcToRemoting() throws Exception {
        var sent = producer("FIFO").send(message("grüße")
                .setTag("blue")
                .setKeys("k1", "k2")
                .setMessageGroup("one")
                .addProperty("city", "杭州")
                .build());
        var message = consumeFirst(name + "-reader", name, true);
        assertEquals("grüße", new String(message.getBody(), UTF_8));
        assertEquals(sent.getMessageId().toString(), message.getMsgId());
        assertEquals("blue", message.getTags());
        assertEquals("k1 k2", message.getKeys());
        assertEquals("one", message.getProperty("__SHARDINGKEY"));
        assertEquals("杭州", message.getUserProperty("city"));
    }

    @Test
    void remotingToGrpcWithEveryCompression() throws Exception {
        producer("NORMAL");
        var consumer = consumer(SUB_ALL);
        var producer = remotingProducer();
        for (var type : CompressionType.values()) {
            // The producer compresses bodies from 4 KiB on.
            String body = (type + " ").repeat(5000);
            var original = new Message(name, "blue", "k1 k2", body.getBytes(UTF_8));
            original.putUserProperty("city", "杭州");
            producer.setCompressType(type);
            var sent = producer.send(original);
            var message = receive(consumer, 1, consumer::ack).get(0);
            assertTrue(body.equals(text(message)), "the body differs with " + type);
            assertEquals(sent.getMsgId(), message.getMessageId().toString());
            assertEquals("blue", message.getTag().orElseThrow());
            assertEquals(Set.of("k1", "k2"), Set.copyOf(message.getKeys()));
            assertEquals("杭州", message.getProperties().get("city"));
            assertFalse(message.getProperties().containsKey("UNIQ_KEY"), message.toString());
        }
    }

    @Test
    void remotingReadsADeadLetterOfGrpc() throws Exception {
        var producer = producer("NORMAL");
        push(SUB_ALL, message -> false);
        var sent = producer.send(message("poison").setKeys("k1").addProperty("a", "b").build());
        var dead = consumeFirst(name + "-reader", "%DLQ%" + name, true);
        assertEquals("poison", new String(dead.getBody(), UTF_8));
        assertEquals(sent.getMessageId().toString(), dead.getMsgId());
        assertEquals(List.of("k1", "b", name),
                List.of(dead.getKeys(), dead.getProperty("a"), dead.getProperty("RETRY_TOPIC")));
    }

    @Test
    void grpcReadsADeadLetterOfRemoting() throws Exception {
        var sent = producer("NORMAL").send(message("poison").addProperty("a", "b").build());
        consumeFirst(name, name, false);
        var dead = deadLetter();
        assertEquals(List.of("poison", "b"), List.of(text(dead), dead.getProperties().get("a")));
        assertEquals(sent.getMessageId(), dead.getMessageId());
    }

    @Test
    @DisabledIfEnvironmentVariable(named = "GRPC_PROXY", matches = "true",
            disabledReason = "the proxy does not register this producer with the broker")
    void mqadminShowsGrpcClients() throws Exception {
        var producer = producer("NORMAL");
        push(new FilterExpression("blue"), message -> true);
        producer.send(message("first").setTag("blue").build());
        nextDelivery();
        // A client has a connection to several nodes, but must be listed once.
        String producers = mqadmin(new ProducerConnectionSubCommand(), "-g", name, "-t", name);
        only("^\\d+ +\\S+@\\S+ +127.0.0.1:\\d+ +JAVA ", producers);
        String consumers = mqadmin(new ConsumerConnectionSubCommand(), "-g", name);
        String id = only("^(\\S+@\\S+) +127.0.0.1:\\d+ +JAVA ", consumers).group(1);
        only("^" + name + " +blue", consumers);
        only("CONSUME_PASSIVELY", consumers);
        String status = mqadmin(new ConsumerStatusSubCommand(), "-g", name, "-i", id, "-s");
        only("Topic: " + name + " .*SubExpression: blue", status);
        assertTrue(status.contains("RocketmqMessageConsumption"), "no stack traces in " + status);
    }

    private static MatchResult only(String pattern, String printed) {
        var found = Pattern.compile(pattern, Pattern.MULTILINE).matcher(printed).results().toList();
        assertEquals(1, found.size(), "matches of " + pattern + " in:\n" + printed);
        return found.get(0);
    }

    /** Runs a command and returns its output. Only one test may do so, because it sets stdout. */
    private static String mqadmin(SubCommand command, String... arguments) throws Exception {
        var options = command.buildCommandlineOptions(new Options());
        var printed = new ByteArrayOutputStream();
        var original = System.out;
        System.setOut(new PrintStream(printed, true, UTF_8));
        try {
            for (int attempt = 1; ; attempt++) {
                try {
                    command.execute(new DefaultParser().parse(options, arguments), options, null);
                    return printed.toString(UTF_8);
                } catch (SubCommandException error) {
                    // The timeouts of mqadmin are fixed, and too short for a busy machine.
                    if (!(error.getCause() instanceof RemotingTimeoutException) || attempt == 5) {
                        throw error;
                    }
                }
            }
        } finally {
            System.setOut(original);
        }
    }

    private DefaultMQProducer remotingProducer() throws Exception {
        var producer = new DefaultMQProducer(name);
        producer.setMqClientApiTimeout(TIMEOUT_MS);
        producer.setSendMsgTimeout(TIMEOUT_MS);
        producer.start();
        clients.add(producer::shutdown);
        return producer;
    }

    /** Returns the first message of a remoting consumer. A failure makes it a dead letter. */
    private MessageExt consumeFirst(String group, String topic, boolean succeeds) throws Exception {
        var consumed = new LinkedBlockingQueue<MessageExt>();
        var consumer = new DefaultMQPushConsumer(group);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setHeartbeatBrokerInterval(1000);
        consumer.setMqClientApiTimeout(TIMEOUT_MS);
        consumer.setMaxReconsumeTimes(0);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            consumed.addAll(messages);
            return succeeds
                    ? ConsumeConcurrentlyStatus.CONSUME_SUCCESS
                    : ConsumeConcurrentlyStatus.RECONSUME_LATER;
        });
        consumer.start();
        clients.add(consumer::shutdown);
        var message = consumed.poll(PATIENCE.toSeconds(), TimeUnit.SECONDS);
        assertNotNull(message, "nothing was consumed from " + topic);
        return message;
    }
}
