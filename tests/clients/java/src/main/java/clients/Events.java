package clients;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.MessageExt;

/** The send loop and the output of a traffic program. clients/traffic.py describes the output. */
public class Events {
    public static final int KEYS = 8;

    public interface Step {
        /** Sends message number `n`, and returns its destination. */
        String run(int n) throws Exception;
    }

    /** The result of an asynchronous send. */
    static class FutureResult extends CompletableFuture<SendResult> implements SendCallback {
        @Override
        public void onSuccess(SendResult result) {
            complete(result);
        }

        @Override
        public void onException(Throwable error) {
            completeExceptionally(error);
        }
    }

    /** Runs `step` in a new thread with increasing numbers. A number is repeated until its step succeeds. */
    static void repeat(String role, long intervalMs, Step step) {
        loop(role, intervalMs, true, step);
    }

    /** Like `repeat`, but uses each number only once unless `repeatsFailures` is set. */
    public static void loop(String role, long intervalMs, boolean repeatsFailures, Step step) {
        new Thread(() -> {
            for (int n = 0; ; ) {
                long begun = System.currentTimeMillis();
                try {
                    Thread.sleep(intervalMs);
                    begun = System.currentTimeMillis();
                    print(role, begun, n, "ok " + step.run(n));
                    n++;
                } catch (Exception error) {
                    print(role, begun, n, "failed " + (error + " " + error.getCause()).replace('\n', ' '));
                    if (!repeatsFailures) {
                        n++;
                    }
                }
            }
        }).start();
    }

    public static String destination(SendResult result) throws Exception {
        if (result.getSendStatus() != SendStatus.SEND_OK) {
            throw new Exception(result.getSendStatus().name());
        }
        return result.getMessageQueue().getBrokerName() + "/" + result.getMessageQueue().getQueueId();
    }

    public static void received(String role, List<MessageExt> messages) {
        for (var message : messages) {
            print(role, System.currentTimeMillis(), new String(message.getBody(), UTF_8), "ok " + message.getQueueId());
        }
    }

    static synchronized void print(String role, long begun, Object number, String outcome) {
        System.out.println("event " + role + " " + begun + " " + System.currentTimeMillis() + " " + number + " " + outcome);
    }
}
