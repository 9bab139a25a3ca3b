package clients;

import java.nio.ByteBuffer;
import java.util.Locale;
import java.util.Queue;
import java.util.Scanner;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.LongAdder;
import java.util.concurrent.locks.LockSupport;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;

/**
 * A producer with automatic batches and a push consumer, for tests/benches/keep_up.py.
 *
 * <p>Usage: KeepUp EMPTY_TOPIC IN_FLIGHT BYTES LARGE_PULLS. Each input line "RATE MILLISECONDS CONSUMES" gets one line
 * of JSON. Without large pulls, the consumer has the default settings.
 */
public final class KeepUp {
    private static final long SECOND = 1_000_000_000;
    /** One of this many messages has its latency recorded. */
    private static final int SAMPLED = 16;

    private final DefaultMQProducer producer = new DefaultMQProducer("keep-up");
    private final DefaultMQPushConsumer consumer;
    private final String topic;
    private final int bytes;
    private final Count stored = new Count();
    private final Count received = new Count();
    private final LongAdder failed = new LongAdder();

    private static final class Count {
        final LongAdder total = new LongAdder();
        final Queue<Long> nanos = new ConcurrentLinkedQueue<>();

        void add(long due) {
            total.increment();
            if (ThreadLocalRandom.current().nextInt(SAMPLED) == 0) {
                nanos.add(System.nanoTime() - due);
            }
        }

        /** Starts a measurement, and returns the total so far. */
        long begin() {
            nanos.clear();
            return total.sum();
        }

        String json(long before, long elapsed) {
            long perSecond = (total.sum() - before) * SECOND / elapsed;
            double[] millis = nanos.stream().mapToDouble(time -> time / 1e6).sorted().toArray();
            int count = millis.length;
            return String.format(Locale.ROOT, "{\"per_s\": %d, \"p50_ms\": %s, \"p99_ms\": %s}", perSecond,
                    count == 0 ? null : millis[count / 2], count == 0 ? null : millis[count * 99 / 100]);
        }
    }

    private KeepUp(String topic, int inFlight, int bytes, boolean hasLargePulls) throws Exception {
        this.topic = topic;
        this.bytes = bytes;
        producer.setAutoBatch(true);
        producer.setEnableBackpressureForAsyncMode(true);
        producer.setBackPressureForAsyncSendNum(inFlight);
        producer.start();
        consumer = new DefaultMQPushConsumer(topic);
        consumer.setInstanceName("consumer");
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        if (hasLargePulls) {
            consumer.setPullBatchSize(512);
            consumer.setPullBatchSizeInBytes(1 << 20);
        }
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            messages.forEach(message -> received.add(ByteBuffer.wrap(message.getBody()).getLong()));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
    }

    public static void main(String[] arguments) {
        try (var input = new Scanner(System.in)) {
            var load = new KeepUp(arguments[0], Integer.parseInt(arguments[1]), Integer.parseInt(arguments[2]),
                    Boolean.parseBoolean(arguments[3]));
            while (input.hasNext()) {
                load.run(input.nextLong(), input.nextLong() * 1_000_000, input.nextBoolean());
            }
            System.exit(0);
        } catch (Exception failure) {
            failure.printStackTrace();
            System.exit(1);
        }
    }

    private void run(long perSecond, long nanos, boolean consumes) throws Exception {
        if (!consumes) {
            consumer.suspend();
        } else if (consumer.isPause()) {
            consumer.resume();
        }
        long storedBefore = stored.begin(), receivedBefore = received.begin(), begun = System.nanoTime();
        for (long number = 0; System.nanoTime() - begun < nanos; number++) {
            long due = begun + number * SECOND / perSecond;
            while (System.nanoTime() < due) {
                LockSupport.parkNanos(1_000_000);
            }
            send(due);
        }
        long elapsed = System.nanoTime() - begun, backlog = stored.total.sum() - received.total.sum();
        System.out.printf("{\"stored\": %s, \"received\": %s, \"backlog\": %d, \"failed\": %d}%n",
                stored.json(storedBefore, elapsed), received.json(receivedBefore, elapsed), backlog, failed.sumThenReset());
    }

    /** A latency counts from the time at which the send was due. */
    private void send(long due) throws Exception {
        producer.send(new Message(topic, ByteBuffer.allocate(bytes).putLong(due).array()), new SendCallback() {
            @Override
            public void onSuccess(SendResult result) {
                if (result.getSendStatus() == SendStatus.SEND_OK) {
                    stored.add(due);
                } else {
                    failed.increment();
                }
            }

            @Override
            public void onException(Throwable failure) {
                failed.increment();
            }
        });
    }
}
