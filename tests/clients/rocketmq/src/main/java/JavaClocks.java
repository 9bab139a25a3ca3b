import static java.nio.charset.StandardCharsets.UTF_8;

import com.alibaba.fastjson2.JSONObject;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.common.message.MessageRequestMode;

/**
 * Starts a POP consumer of a topic with one queue. When standard input closes, it sends five
 * messages and a timer message, searches for the third message by time, and prints the results.
 *
 * <p>Usage: JavaClocks NAME_SERVERS BROKER_ADDRESS TOPIC
 */
@SuppressWarnings("deprecation")
public final class JavaClocks {
    private static final String GROUP = "java_clocks";
    private static final int TIMEOUT = 15_000;
    /** Longer than the difference that the broker tolerates between its time and the system time. */
    private static final long PAUSE = 1_100;

    public static void main(String[] arguments) throws Exception {
        String topic = arguments[2];
        DefaultMQProducer producer = new DefaultMQProducer(GROUP);
        producer.setNamesrvAddr(arguments[0]);
        producer.setMqClientApiTimeout(TIMEOUT);
        producer.setSendMsgTimeout(TIMEOUT);
        producer.start();
        producer.getDefaultMQProducerImpl().getMqClientFactory().getMQClientAPIImpl()
                .setMessageRequestMode(arguments[1], topic, GROUP, MessageRequestMode.POP, 0, TIMEOUT);
        CountDownLatch missing = new CountDownLatch(6);
        DefaultMQPushConsumer consumer = consumer(arguments[0], topic, missing);
        MessageQueue queue = consumer.fetchSubscribeMessageQueues(topic).iterator().next();
        System.out.println(JSONObject.of("started", true));
        while (System.in.read() >= 0) {}

        producer.send(message(topic, "m0"));
        producer.send(message(topic, "m1"));
        Thread.sleep(PAUSE);
        long between = System.currentTimeMillis();
        Thread.sleep(PAUSE);
        long expected = producer.send(message(topic, "m2")).getQueueOffset();
        producer.send(message(topic, "m3"));
        producer.send(message(topic, "m4"));
        Message timer = message(topic, "timer");
        timer.setDeliverTimeMs(System.currentTimeMillis() + 3_000);
        producer.send(timer);
        System.out.println(JSONObject.of("expected", expected, "found", producer.searchOffset(queue, between)));
        missing.await(45, TimeUnit.SECONDS);
        System.out.println(JSONObject.of("done", true));
        consumer.shutdown();
        producer.shutdown();
    }

    private static Message message(String topic, String body) {
        return new Message(topic, body.getBytes(UTF_8));
    }

    private static DefaultMQPushConsumer consumer(String nameServers, String topic, CountDownLatch missing)
            throws Exception {
        Set<String> seen = ConcurrentHashMap.newKeySet();
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(GROUP);
        consumer.setNamesrvAddr(nameServers);
        consumer.setMqClientApiTimeout(TIMEOUT);
        consumer.setClientRebalance(false);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            for (MessageExt message : messages) {
                String body = new String(message.getBody(), UTF_8);
                boolean popped = message.getProperty(MessageConst.PROPERTY_POP_CK) != null;
                JSONObject row = JSONObject.of("body", body, "popped", popped);
                if (body.equals("timer")) {
                    row.put("timer_late_ms", System.currentTimeMillis() - message.getDeliverTimeMs());
                }
                System.out.println(row);
                if (seen.add(body)) {
                    missing.countDown();
                }
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        return consumer;
    }
}
