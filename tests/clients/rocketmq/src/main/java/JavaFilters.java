import static java.nio.charset.StandardCharsets.UTF_8;

import com.alibaba.fastjson2.JSONObject;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.MessageSelector;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Runs a consumer of the group {@code filters} with default settings until standard input closes,
 * and prints the body of each message.
 *
 * <p>Usage: JavaFilters NAME_SERVERS TOPIC KIND. The kinds are:
 *
 * <ul>
 *   <li>{@code sql}, {@code tags}: a push consumer of the tag {@code old}. It adds the tag {@code
 *       new} when it receives the body {@code widen}. The body {@code slow} takes 30 s.
 *   <li>{@code wide}: a push consumer of the tags {@code old} and {@code new}.
 *   <li>{@code lite}: a lite pull consumer of the tag {@code rare}.
 * </ul>
 */
public final class JavaFilters {
    public static void main(String[] arguments) throws Exception {
        if (arguments[2].equals("lite")) {
            pull(arguments[0], arguments[1]);
        } else {
            push(arguments[0], arguments[1], arguments[2]);
        }
        System.out.println(JSONObject.of("started", true));
        while (System.in.read() >= 0) {}
        System.out.println(JSONObject.of("done", true));
        System.exit(0);
    }

    private static void push(String names, String topic, String kind) throws Exception {
        boolean isSql = kind.equals("sql");
        var consumer = new DefaultMQPushConsumer("filters");
        consumer.setNamesrvAddr(names);
        var narrow = isSql ? MessageSelector.bySql("TAGS = 'old'") : MessageSelector.byTag("old");
        var wider = isSql ? MessageSelector.bySql("TAGS IN ('old', 'new')") : MessageSelector.byTag("old || new");
        consumer.subscribe(topic, kind.equals("wide") ? wider : narrow);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            try {
                switch (new String(messages.get(0).getBody(), UTF_8)) {
                    case "widen" -> consumer.subscribe(topic, wider);
                    case "slow" -> Thread.sleep(30_000);
                    default -> {}
                }
            } catch (Exception error) {
                throw new IllegalStateException(error);
            }
            messages.forEach(JavaFilters::print);
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
    }

    private static void pull(String names, String topic) throws Exception {
        var consumer = new DefaultLitePullConsumer("filters");
        consumer.setNamesrvAddr(names);
        consumer.subscribe(topic, "rare");
        consumer.start();
        Executors.newSingleThreadExecutor().submit((Callable<Void>) () -> {
            while (true) {
                consumer.poll().forEach(JavaFilters::print);
            }
        });
    }

    private static void print(MessageExt message) {
        System.out.println(JSONObject.of("body", new String(message.getBody(), UTF_8)));
    }
}
