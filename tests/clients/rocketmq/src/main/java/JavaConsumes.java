import static java.nio.charset.StandardCharsets.UTF_8;

import com.alibaba.fastjson2.JSONObject;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Runs a Java push consumer until standard input closes, and prints the body, queue and offset of
 * each message. It uses one thread, so that the lines are in delivery order.
 *
 * <p>Usage: JavaConsumes NAME_SERVERS TOPIC
 */
public final class JavaConsumes {
    public static void main(String[] arguments) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer("java_consumers");
        consumer.setNamesrvAddr(arguments[0]);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        // The first route query runs while the JVM is still warming up.
        consumer.setMqClientApiTimeout(15_000);
        consumer.setConsumeThreadMin(1);
        consumer.setConsumeThreadMax(1);
        consumer.subscribe(arguments[1], "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            for (MessageExt message : messages) {
                JSONObject row = JSONObject.of("body", new String(message.getBody(), UTF_8));
                row.fluentPut("queue", message.getQueueId()).fluentPut("offset", message.getQueueOffset());
                System.out.println(row);
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        System.out.println(JSONObject.of("started", true));
        while (System.in.read() >= 0) {}
        System.out.println(JSONObject.of("done", true));
        consumer.shutdown();
    }
}
