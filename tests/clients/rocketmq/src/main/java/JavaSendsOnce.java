import com.alibaba.fastjson2.JSONObject;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.selector.SelectMessageQueueByHash;
import org.apache.rocketmq.common.message.Message;

/**
 * Makes ordered and asynchronous sends without retries until standard input closes, and prints each
 * result on one line.
 *
 * <p>Usage: JavaSendsOnce NAME_SERVERS TOPIC
 */
public final class JavaSendsOnce {
    private static final long PAUSE_MS = 50;
    private static volatile boolean stopped;

    private static void report(JSONObject row, Callable<SendResult> send) {
        try {
            SendResult result = send.call();
            row.put("reply", JSONObject.of("code", result.getSendStatus().ordinal()));
            row.put("queue", result.getMessageQueue().getQueueId());
        } catch (Exception failed) {
            row.put("error", failed.toString());
        }
        System.out.println(row);
    }

    private static SendResult sendAsync(DefaultMQProducer producer, Message message)
            throws Exception {
        CompletableFuture<SendResult> outcome = new CompletableFuture<>();
        producer.send(message, new SendCallback() {
            @Override
            public void onSuccess(SendResult result) {
                outcome.complete(result);
            }

            @Override
            public void onException(Throwable failed) {
                outcome.completeExceptionally(failed);
            }
        });
        return outcome.get();
    }

    /** Sends until a send succeeds. The first requests of a JVM can time out on a busy machine. */
    private static void warmUp(DefaultMQProducer producer, String topic) throws Exception {
        while (true) {
            try {
                producer.send(new Message(topic, new byte[1]));
                return;
            } catch (Exception failed) {
                Thread.sleep(PAUSE_MS);
            }
        }
    }

    private static void awaitEndOfInput() {
        new java.util.Scanner(System.in).forEachRemaining(word -> {});
        stopped = true;
    }

    public static void main(String[] arguments) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer("java_producers");
        producer.setNamesrvAddr(arguments[0]);
        // The retries of older clients do not reach another node.
        producer.setRetryTimesWhenSendAsyncFailed(0);
        producer.start();
        warmUp(producer, arguments[1]);
        new Thread(JavaSendsOnce::awaitEndOfInput).start();
        System.out.println(JSONObject.of("started", true));
        SelectMessageQueueByHash selector = new SelectMessageQueueByHash();
        for (int number = 0; !stopped; number++) {
            Integer key = number;
            Message ordered = new Message(arguments[1], new byte[1]);
            report(JSONObject.of("key", key), () -> producer.send(ordered, selector, key));
            Message plain = new Message(arguments[1], new byte[1]);
            report(new JSONObject(), () -> sendAsync(producer, plain));
            Thread.sleep(PAUSE_MS);
        }
        System.out.println(JSONObject.of("done", true));
        producer.shutdown();
    }
}
