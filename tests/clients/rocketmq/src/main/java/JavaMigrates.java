import static java.nio.charset.StandardCharsets.UTF_8;

import com.alibaba.fastjson2.JSONObject;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Runs a producer and a push consumer until standard input closes, and prints each result.
 *
 * <p>The topic "steps" gets the messages "KEY STEP". The topic "later" gets delayed, timer and
 * transactional messages. In the mode "ordered", each key has one queue, and a failed step is sent
 * again. In the mode "concurrent", the consumer fails the first delivery of some messages.
 *
 * <p>Usage: JavaMigrates NAME_SERVERS MODE
 */
public final class JavaMigrates {
    private static final int KEYS = 8;
    private static final long DELAY_MS = 10_000;
    private static final int DELAY_LEVEL = 3;

    public static void main(String[] arguments) throws Exception {
        System.setProperty("rocketmq.client.rebalance.waitInterval", "2000");
        System.setProperty("rocketmq.client.rebalance.lockInterval", "2000");
        boolean ordered = arguments[1].equals("ordered");
        consume(arguments[0], ordered);
        TransactionMQProducer producer = configure(new TransactionMQProducer("producers"), arguments[0]);
        producer.setSendMsgTimeout(15_000);
        producer.setTransactionListener(new TransactionListener() {
            public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
                return LocalTransactionState.UNKNOW;
            }

            public LocalTransactionState checkLocalTransaction(MessageExt message) {
                return LocalTransactionState.COMMIT_MESSAGE;
            }
        });
        producer.start();
        System.out.println(JSONObject.of("started", true));
        new Thread(() -> produce(producer, ordered)).start();
        while (System.in.read() >= 0) {}
        System.exit(0);
    }

    /** Shortens the intervals of 5 to 30 s, which only make the test wait. */
    private static <T extends ClientConfig> T configure(T client, String nameServers) {
        client.setNamesrvAddr(nameServers);
        client.setMqClientApiTimeout(15_000);
        client.setPollNameServerInterval(1000);
        client.setHeartbeatBrokerInterval(1000);
        client.setPersistConsumerOffsetInterval(1000);
        return client;
    }

    private static void produce(TransactionMQProducer producer, boolean ordered) {
        MessageQueueSelector byKey = (queues, message, key) -> queues.get((int) key % queues.size());
        for (int number = 0, attempt = 0; ; attempt++) {
            try {
                Thread.sleep(20);
                int key = number % KEYS;
                Message step = message("steps", key + " " + number / KEYS);
                sent(step, ordered ? producer.send(step, byKey, key) : producer.send(step));
                if (++number % 10 != 0) {
                    continue;
                }
                Message later = message("later", "later " + attempt);
                int kind = number / 10 % 3;
                if (kind == 0) {
                    sent(later, producer.sendMessageInTransaction(later, null));
                    continue;
                }
                long due = System.currentTimeMillis() + DELAY_MS;
                // RocketMQ rounds the due time of a timer down, by up to one second.
                later.putUserProperty("due", String.valueOf(due - 1000));
                if (kind == 1) {
                    later.setDeliverTimeMs(due);
                } else {
                    later.setDelayTimeLevel(DELAY_LEVEL);
                }
                sent(later, producer.send(later));
            } catch (Exception error) {
                System.out.println(JSONObject.of("failed", error.toString()));
            }
        }
    }

    private static Message message(String topic, String body) {
        return new Message(topic, body.getBytes(UTF_8));
    }

    private static void sent(Message message, SendResult result) {
        if (result.getSendStatus() != SendStatus.SEND_OK) {
            throw new IllegalStateException(result.toString());
        }
        System.out.println(JSONObject.of("sent", new String(message.getBody(), UTF_8))
            .fluentPut("broker", result.getMessageQueue().getBrokerName())
            .fluentPut("queue", result.getMessageQueue().getQueueId())
            .fluentPut("offset", result.getQueueOffset()));
    }

    private static void consume(String nameServers, boolean ordered) throws Exception {
        DefaultMQPushConsumer consumer = configure(new DefaultMQPushConsumer("consumers"), nameServers);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe("steps", "*");
        consumer.subscribe("later", "*");
        if (ordered) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
                messages.forEach(JavaMigrates::received);
                return ConsumeOrderlyStatus.SUCCESS;
            });
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                MessageExt message = messages.get(0);
                if (message.getReconsumeTimes() == 0 && message.getQueueOffset() % 10 == 0) {
                    context.setDelayLevelWhenNextConsume(2);
                    return ConsumeConcurrentlyStatus.RECONSUME_LATER;
                }
                received(message);
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
        }
        consumer.start();
    }

    private static void received(MessageExt message) {
        String due = message.getUserProperty("due");
        System.out.println(JSONObject.of("received", new String(message.getBody(), UTF_8))
            .fluentPut("queue", message.getQueueId())
            .fluentPut("early", due != null && System.currentTimeMillis() < Long.parseLong(due)));
    }
}
