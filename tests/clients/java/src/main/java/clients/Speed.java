package clients;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.remoting.exception.RemotingException;

/**
 * Measures throughput and latency of a producer and a push consumer with default settings, on the cluster at NAMESRV_ADDR.
 *
 * <p>Usage: Speed EMPTY_TOPIC
 */
public final class Speed {
    private static final byte[] BODY = new byte[1024];
    private static final long SECOND = 1_000_000_000;
    private static final int IN_FLIGHT = 256;
    /** Warm-up time of each phase, in seconds. */
    private static final int WARM_UP = Integer.getInteger("warmUpSeconds", 3);
    private static final int SECONDS = 5;

    private final DefaultMQProducer producer = new DefaultMQProducer("speed");
    private final String topic;
    private final Map<String, Long> arrivals = new ConcurrentHashMap<>();

    /** Nanoseconds from each send to its reply and to the listener. */
    private record Times(List<Long> replied, List<Long> arrived, int failed) {}

    private record Rate(long perSecond, long failed) {
        @Override
        public String toString() {
            return "%,d msg/s, %d failed".formatted(perSecond, failed);
        }
    }

    private Speed(String topic) {
        this.topic = topic;
    }

    public static void main(String[] arguments) {
        try {
            new Speed(arguments[0]).measure();
            System.exit(0);
        } catch (Exception failure) {
            failure.printStackTrace();
            System.exit(1);
        }
    }

    private void measure() throws Exception {
        producer.start();
        sync(WARM_UP);
        print("sync, 1 KiB, one thread", sync(SECONDS));
        async(WARM_UP);
        print("async, " + IN_FLIGHT + " in flight", async(SECONDS));

        listen();
        paced(1000, WARM_UP, message -> {});
        var pushed = paced(1000, SECONDS, message -> {});
        print("1,000 msg/s, send to reply", spread(pushed.replied, 0, pushed.failed));
        print("1,000 msg/s, send to listener", spread(pushed.arrived, 0, pushed.failed));
        var delayed = paced(100, 2, message -> message.setDelayTimeLevel(1));
        print("delay level of 1 s, late by", spread(delayed.arrived, SECOND, delayed.failed));
        var timed = paced(100, 2, message -> message.getProperties().put("TIMER_DELAY_MS", "2000"));
        print("timer of 2 s, late by", spread(timed.arrived, 2 * SECOND, timed.failed));
    }

    /** Returns a message for a topic without consumers. */
    private Message bulk() {
        return new Message(topic + "-bulk", BODY);
    }

    private Rate sync(int seconds) throws InterruptedException {
        long begun = System.nanoTime(), sent = 0, stored = 0;
        for (; System.nanoTime() - begun < seconds * SECOND; sent++) {
            try {
                stored += producer.send(bulk()).getSendStatus() == SendStatus.SEND_OK ? 1 : 0;
            } catch (MQClientException | MQBrokerException | RemotingException failure) {
                // The send counts as failed.
            }
        }
        return new Rate(stored * SECOND / (System.nanoTime() - begun), sent - stored);
    }

    private Rate async(int seconds) throws Exception {
        var room = new Semaphore(IN_FLIGHT);
        var stored = new AtomicLong();
        long begun = System.nanoTime(), sent = 0;
        for (; System.nanoTime() - begun < seconds * SECOND; sent++) {
            room.acquire();
            send(bulk(), stored::incrementAndGet, room);
        }
        room.acquire(IN_FLIGHT);
        return new Rate(stored.get() * SECOND / (System.nanoTime() - begun), sent - stored.get());
    }

    private void send(Message message, Runnable whenStored, Semaphore ended) throws Exception {
        producer.send(message, new SendCallback() {
            @Override
            public void onSuccess(SendResult result) {
                if (result.getSendStatus() == SendStatus.SEND_OK) {
                    whenStored.run();
                }
                ended.release();
            }

            @Override
            public void onException(Throwable failure) {
                ended.release();
            }
        });
    }

    private void listen() throws MQClientException {
        var consumer = new DefaultMQPushConsumer(topic);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            arrivals.putIfAbsent(messages.get(0).getUserProperty("sent"), System.nanoTime());
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
    }

    /** Sends at a fixed rate regardless of response times, and waits until all stored messages are consumed. */
    private Times paced(int perSecond, int seconds, Consumer<Message> change) throws Exception {
        int count = perSecond * seconds;
        var replies = new ConcurrentHashMap<Long, Long>();
        var ended = new Semaphore(0);
        long begun = System.nanoTime();
        for (int n = 0; n < count; n++) {
            LockSupport.parkNanos(begun + n * SECOND / perSecond - System.nanoTime());
            long sent = System.nanoTime();
            var message = new Message(topic, BODY);
            message.putUserProperty("sent", Long.toString(sent));
            change.accept(message);
            send(message, () -> replies.put(sent, System.nanoTime() - sent), ended);
        }
        ended.acquire(count);
        var arrived = new ArrayList<Long>();
        for (Long sent : replies.keySet()) {
            while (!arrivals.containsKey(sent.toString())) {
                if (System.nanoTime() - sent > 90 * SECOND) {
                    throw new IllegalStateException("a stored message has not reached the listener in 90 s");
                }
                Thread.sleep(50);
            }
            arrived.add(arrivals.get(sent.toString()) - sent);
        }
        return new Times(List.copyOf(replies.values()), arrived, count - replies.size());
    }

    private static String spread(List<Long> nanos, long intended, int failed) {
        double[] millis = nanos.stream().mapToDouble(time -> (time - intended) / 1e6).sorted().toArray();
        int count = millis.length;
        return count == 0 ? "all sends failed" : "min %.1f, p50 %.1f, p99 %.1f, max %.1f ms, %d failed"
                .formatted(millis[0], millis[count / 2], millis[count * 99 / 100], millis[count - 1], failed);
    }

    private static void print(String what, Object result) {
        System.out.printf("%-32s%s%n", what, result);
    }
}
