import static java.nio.charset.StandardCharsets.UTF_8;

import com.alibaba.fastjson2.JSONObject;
import java.nio.file.*;
import java.util.*;
import java.util.concurrent.locks.LockSupport;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.*;

/**
 * Sends the messages "KEY STEP" to the topic "steps", and consumes them with an orderly consumer,
 * until standard input closes.
 *
 * <p>Three producers take turns for each key, and refresh their routes at different intervals.
 * Every fourth attempt goes to a queue that the key has used before, as with a very old route. A
 * failed step is sent again. The consumer lags behind a broker while the file "slow-BROKER" exists
 * in the home directory.
 *
 * <p>Usage: JavaKeepsOrder NAME_SERVERS
 */
public final class JavaKeepsOrder {
    private static final int KEYS = 8;
    private static final long LAG_MS = 10_000;

    public static void main(String[] arguments) throws Exception {
        System.setProperty("rocketmq.client.rebalance.waitInterval", "2000");
        System.setProperty("rocketmq.client.rebalance.lockInterval", "2000");
        consume(arguments[0]);
        List<DefaultMQProducer> producers = new ArrayList<>();
        for (int refreshMs : new int[] {2000, 7000, 30_000}) {
            DefaultMQProducer producer = new DefaultMQProducer("producers");
            configure(producer, arguments[0], refreshMs);
            producer.setSendMsgTimeout(15_000);
            producer.start();
            producers.add(producer);
        }
        System.out.println(JSONObject.of("started", true));
        for (int next = 0; next < KEYS; next++) {
            int key = next;
            new Thread(() -> produce(producers, key)).start();
        }
        while (System.in.read() >= 0) {}
        System.exit(0);
    }

    private static void configure(ClientConfig client, String nameServers, int refreshMs) {
        client.setInstanceName("refresh" + refreshMs);
        client.setNamesrvAddr(nameServers);
        client.setMqClientApiTimeout(15_000);
        client.setPollNameServerInterval(refreshMs);
        client.setHeartbeatBrokerInterval(1000);
        client.setPersistConsumerOffsetInterval(1000);
    }

    private static MessageQueue select(List<MessageQueue> queues, Message message, Object key) {
        if (queues.stream().map(MessageQueue::getBrokerName).distinct().count() > 1) {
            System.out.println(JSONObject.of("mixed", queues.toString()));
        }
        return queues.get((int) key % queues.size());
    }

    private static void produce(List<DefaultMQProducer> producers, int key) {
        MessageQueueSelector byKey = JavaKeepsOrder::select;
        List<MessageQueue> used = new ArrayList<>();
        for (int step = 0, attempt = 0; ; attempt++) {
            try {
                Thread.sleep(100);
                String body = key + " " + step;
                Message message = new Message("steps", body.getBytes(UTF_8));
                int turn = attempt % 4;
                SendResult result = turn == 3 && !used.isEmpty()
                    ? producers.get(0).send(message, used.get(attempt / 4 % used.size()))
                    : producers.get(turn % 3).send(message, byKey, key);
                if (result.getSendStatus() != SendStatus.SEND_OK) {
                    throw new IllegalStateException(result.toString());
                }
                if (!used.contains(result.getMessageQueue())) {
                    used.add(result.getMessageQueue());
                }
                System.out.println(JSONObject.of("sent", body)
                    .fluentPut("broker", result.getMessageQueue().getBrokerName())
                    .fluentPut("producer", turn % 3)
                    .fluentPut("ms", System.nanoTime() / 1_000_000));
                step++;
            } catch (Exception error) {
                System.out.println(JSONObject.of("failed", error.toString()));
            }
        }
    }

    private static void consume(String nameServers) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer("consumers");
        configure(consumer, nameServers, 1000);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe("steps", "*");
        consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
            String broker = context.getMessageQueue().getBrokerName();
            Path slow = Path.of(System.getProperty("user.home"), "slow-" + broker);
            for (MessageExt message : messages) {
                long due = message.getBornTimestamp() + LAG_MS;
                while (Files.exists(slow) && System.currentTimeMillis() < due) {
                    LockSupport.parkUntil(due);
                }
                System.out.println(JSONObject.of("received", new String(message.getBody(), UTF_8))
                    .fluentPut("queue", message.getQueueId()));
            }
            return ConsumeOrderlyStatus.SUCCESS;
        });
        consumer.start();
    }
}
