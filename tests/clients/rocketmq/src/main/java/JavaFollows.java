import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.*;
import java.util.concurrent.locks.LockSupport;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.*;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.common.message.*;

/**
 * Runs clients of the topic "events" with default timers, until standard input closes.
 *
 * <p>A client is "producer", or a consumer such as "broadcasting-slow". The first word is its group
 * and selects its kind. A slow consumer takes each message 15 s after its send. The consumer "tags"
 * reads only even numbers. The consumer "assigning" reads the queues that exist at its start.
 *
 * <p>This file also compiles with the client 4.9.8, which has other packages and no POP.
 *
 * <p>Usage: JavaFollows NAME_SERVERS CLIENT...
 */
public record JavaFollows(String nameServers, String name) {
    private static final String TOPIC = "events";
    private static final long LAG_MS = 15_000;

    public static void main(String[] arguments) throws Exception {
        for (String name : Arrays.copyOfRange(arguments, 1, arguments.length)) {
            JavaFollows client = new JavaFollows(arguments[0], name);
            switch (client.group()) {
                case "producer" -> client.produce();
                case "assigning", "tags" -> client.poll();
                default -> client.listen();
            }
        }
        report("{'started':true}");
        while (System.in.read() >= 0) {}
        report("{'done':true}");
        System.exit(0);
    }

    private static void report(String format, Object... values) {
        System.out.println(format.replace('\'', '"').formatted(values));
    }

    private String group() {
        return name.split("-")[0];
    }

    private <T extends ClientConfig> T configure(T client) {
        client.setNamesrvAddr(nameServers);
        client.setInstanceName(name);
        client.setMqClientApiTimeout(15_000);
        return client;
    }

    private void produce() throws Exception {
        DefaultMQProducer producer = configure(new DefaultMQProducer(group()));
        // The producer finds new queues before any consumer does.
        producer.setPollNameServerInterval(1000);
        producer.setSendMsgTimeout(15_000);
        producer.start();
        new Thread(() -> {
            for (int number = 0; ; number++) {
                try {
                    Thread.sleep(250);
                    String tag = number % 2 == 0 ? "even" : "odd";
                    SendResult result = producer.send(new Message(TOPIC, tag, ("" + number).getBytes(UTF_8)));
                    report("{'sent':%d,'broker':'%s'}", number, result.getMessageQueue().getBrokerName());
                } catch (Exception error) {
                    error.printStackTrace();
                    report("{'failed':%d}", number);
                }
            }
        }).start();
    }

    private void poll() throws Exception {
        DefaultLitePullConsumer consumer = configure(new DefaultLitePullConsumer(group()));
        if (group().equals("tags")) {
            consumer.subscribe(TOPIC, "even");
            consumer.start();
        } else {
            consumer.start();
            consumer.assign(consumer.fetchMessageQueues(TOPIC));
        }
        new Thread(() -> {
            while (true) {
                consumer.poll().forEach(this::received);
            }
        }).start();
    }

    private void listen() throws Exception {
        DefaultMQPushConsumer consumer = configure(new DefaultMQPushConsumer(group()));
        consumer.subscribe(TOPIC, "*");
        if (group().equals("pop")) {
            consumer.getClass().getMethod("setClientRebalance", boolean.class).invoke(consumer, false);
        }
        if (group().equals("broadcasting")) {
            consumer.setMessageModel(consumer.getMessageModel().valueOf("BROADCASTING"));
        }
        if (group().equals("orderly")) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
                messages.forEach(this::received);
                return ConsumeOrderlyStatus.SUCCESS;
            });
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                messages.forEach(this::received);
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
        }
        consumer.start();
    }

    private void received(MessageExt message) {
        long due = message.getBornTimestamp() + LAG_MS;
        while (name.endsWith("-slow") && System.currentTimeMillis() < due) {
            LockSupport.parkUntil(due);
        }
        report("{'received':%s,'by':'%s'}", new String(message.getBody(), UTF_8), name);
    }
}
