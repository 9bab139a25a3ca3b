package clients;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.List;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Runs one consumer with default settings, and prints each body as JSON. A concurrent listener
 * fails the messages with the tag {@code poison}.
 *
 * <p>Usage: Reads NAME_SERVERS TOPIC GROUP KIND TAGS. The kinds are {@code push}, {@code orderly},
 * {@code pop}, {@code broadcasting}, {@code lite}, and {@code uncommitted}, which is a lite pull
 * consumer that never commits.
 */
public record Reads(String nameServers, String topic, String group, String kind, String tags) {
    public static void main(String[] args) throws Exception {
        var reads = new Reads(args[0], args[1], args[2], args[3], args[4]);
        switch (reads.kind) {
            case "lite", "uncommitted" -> reads.poll();
            default -> reads.listen();
        }
    }

    private void configure(ClientConfig client) {
        client.setNamesrvAddr(nameServers);
        // The first route query runs while the JVM is still warming up.
        client.setMqClientApiTimeout(15_000);
    }

    private void poll() throws Exception {
        var consumer = new DefaultLitePullConsumer(group);
        configure(consumer);
        consumer.setAutoCommit(kind.equals("lite"));
        consumer.subscribe(topic, tags);
        consumer.start();
        while (true) {
            print(consumer.poll());
        }
    }

    private void listen() throws Exception {
        var consumer = new DefaultMQPushConsumer(group);
        configure(consumer);
        consumer.subscribe(topic, tags);
        // The client 4.x has no POP, and another package for the message model.
        if (kind.equals("pop")) {
            consumer.getClass().getMethod("setClientRebalance", boolean.class).invoke(consumer, false);
        } else if (kind.equals("broadcasting")) {
            consumer.setMessageModel(consumer.getMessageModel().valueOf("BROADCASTING"));
        }
        if (kind.equals("orderly")) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
                print(messages);
                return ConsumeOrderlyStatus.SUCCESS;
            });
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                print(messages);
                return "poison".equals(messages.getFirst().getTags())
                        ? ConsumeConcurrentlyStatus.RECONSUME_LATER
                        : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
        }
        consumer.start();
    }

    private static void print(List<MessageExt> messages) {
        for (var message : messages) {
            System.out.println("{\"body\": \"" + new String(message.getBody(), UTF_8) + "\"}");
        }
    }
}
