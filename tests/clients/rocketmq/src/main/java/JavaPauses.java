import com.alibaba.fastjson2.JSONObject;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;

/**
 * Sends and consumes with default settings until standard input closes. For each delivery, it prints
 * the time since the previous delivery from that queue, and the route's age at its start.
 *
 * <p>Usage: JavaPauses NAME_SERVERS TOPIC QUEUES
 */
public final class JavaPauses {
    private static final Map<Integer, Long> LAST_DELIVERY = new ConcurrentHashMap<>();
    private static final long ROUTE_INTERVAL_MS = 30_000;
    private static volatile long startedMs;

    private static long nowMs() {
        return System.nanoTime() / 1_000_000;
    }

    private static long routeAgeMs(long atMs) {
        return (atMs - startedMs) % ROUTE_INTERVAL_MS;
    }

    private static synchronized void report(int queue) {
        long now = nowMs();
        Long last = LAST_DELIVERY.put(queue, now);
        if (last != null) {
            System.out.println(JSONObject.of("pause_ms", now - last, "route_age_ms", routeAgeMs(last)));
        }
    }

    private static void sendForever(DefaultMQProducer producer, String topic) {
        while (true) {
            try {
                Thread.sleep(20);
                producer.send(new Message(topic, new byte[] {1}));
            } catch (Exception failed) {
                // Failed sends show as a pause of the deliveries.
            }
        }
    }

    public static void main(String[] arguments) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer("java_producers");
        producer.setNamesrvAddr(arguments[0]);
        producer.start();
        Thread sender = new Thread(() -> sendForever(producer, arguments[1]));
        sender.setDaemon(true);
        sender.start();

        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer("java_consumers");
        consumer.setNamesrvAddr(arguments[0]);
        // The first route query runs while the JVM is still warming up.
        consumer.setMqClientApiTimeout(15_000);
        consumer.subscribe(arguments[1], "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            report(messages.get(0).getQueueId());
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        startedMs = nowMs();
        consumer.start();

        // The fault follows within seconds, and must not coincide with a route refresh.
        int queues = Integer.parseInt(arguments[2]);
        while (LAST_DELIVERY.size() < queues || routeAgeMs(nowMs()) > ROUTE_INTERVAL_MS / 3) {
            Thread.sleep(20);
        }
        System.out.println(JSONObject.of("started", true));
        while (System.in.read() >= 0) {}
        consumer.shutdown();
        producer.shutdown();
        System.out.println(JSONObject.of("done", true));
    }
}
