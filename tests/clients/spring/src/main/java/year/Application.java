package year;

import static clients.Events.KEYS;
import static clients.Events.destination;
import static clients.Events.received;
import static java.nio.charset.StandardCharsets.UTF_8;

import clients.Events;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.locks.LockSupport;
import org.apache.rocketmq.client.hook.SendMessageContext;
import org.apache.rocketmq.client.hook.SendMessageHook;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.spring.annotation.ConsumeMode;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.annotation.RocketMQTransactionListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.apache.rocketmq.spring.core.RocketMQLocalTransactionListener;
import org.apache.rocketmq.spring.core.RocketMQLocalTransactionState;
import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.messaging.Message;
import org.springframework.messaging.support.MessageBuilder;
import org.springframework.stereotype.Component;

/** The application of test_year.py. year_events.py describes its events. */
@SpringBootApplication
public class Application {
    static final long TIMER_SECONDS = 20;
    static final long OLD_GROUP_LAG_MS = 1000;
    /** The result of each request of the thread's current send. */
    static final ThreadLocal<List<String>> ATTEMPTS = ThreadLocal.withInitial(ArrayList::new);
    /** The application's database: the numbers of the committed transactions. */
    static final Set<Integer> COMMITTED = ConcurrentHashMap.newKeySet();
    /** All transactions with lower numbers have their final state in the database. */
    static volatile int currentTransaction;

    @SuppressWarnings("deprecation") // Only the implementation accepts a hook for sends.
    public static void main(String[] args) {
        var context = SpringApplication.run(Application.class, "--spring.config.name=year");
        var template = context.getBean(RocketMQTemplate.class);
        template.getProducer().getDefaultMQProducerImpl().registerSendMessageHook(new Recorder());
        produce("ordinary", 50, n -> destination(template.syncSend("shop-ordinary", message(n))));
        produce("ordered", 50, n -> destination(
                template.syncSendOrderly("shop-ordered", message(n), Integer.toString(n % KEYS))));
        produce("timer", 200, n -> destination(
                template.syncSendDelayTimeSeconds("shop-timer", message(n), TIMER_SECONDS)));
        produce("transactional", 200, n -> {
            currentTransaction = n;
            String place = destination(
                    template.sendMessageInTransaction("shop-transactional", message(n), n));
            return COMMITTED.contains(n) ? place : "rollback";
        });
    }

    static Message<String> message(int n) {
        return MessageBuilder.withPayload(Integer.toString(n)).build();
    }

    static void produce(String kind, long intervalMs, Events.Step send) {
        Events.loop(kind + "-send", intervalMs, false, n -> {
            var attempts = ATTEMPTS.get();
            attempts.clear();
            try {
                return send.run(n);
            } catch (Exception error) {
                throw new Exception(
                        attempts.isEmpty() ? "[UNSENT] " + error : String.join(" || ", attempts));
            }
        });
    }

    /** Records the client's own retries. Its exception describes only the last attempt. */
    static class Recorder implements SendMessageHook {
        @Override
        public String hookName() {
            return "recorder";
        }

        @Override
        public void sendMessageBefore(SendMessageContext context) {}

        @Override
        public void sendMessageAfter(SendMessageContext context) {
            Exception error = context.getException();
            Object result = error == null ? context.getSendResult() : error;
            ATTEMPTS.get().add(String.valueOf(result));
        }
    }

    /** Rolls back every third transaction, and leaves every fifth outcome to the broker's check. */
    @RocketMQTransactionListener
    public static class Transactions implements RocketMQLocalTransactionListener {
        @Override
        public RocketMQLocalTransactionState executeLocalTransaction(Message message, Object arg) {
            int n = (Integer) arg;
            if (n % 3 != 0) {
                COMMITTED.add(n);
            }
            return n % 5 == 0 ? RocketMQLocalTransactionState.UNKNOWN : outcome(n);
        }

        @Override
        public RocketMQLocalTransactionState checkLocalTransaction(Message message) {
            int n = Integer.parseInt(new String((byte[]) message.getPayload(), UTF_8));
            return n < currentTransaction ? outcome(n) : RocketMQLocalTransactionState.UNKNOWN;
        }

        static RocketMQLocalTransactionState outcome(int n) {
            return COMMITTED.contains(n)
                    ? RocketMQLocalTransactionState.COMMIT : RocketMQLocalTransactionState.ROLLBACK;
        }
    }

    @Component
    @RocketMQMessageListener(topic = "shop-ordinary", consumerGroup = "shop-ordinary")
    public static class OrdinaryListener implements RocketMQListener<MessageExt> {
        @Override
        public void onMessage(MessageExt message) {
            received("ordinary-receive", List.of(message));
        }
    }

    @Component
    @RocketMQMessageListener(topic = "shop-ordered", consumerGroup = "shop-ordered",
            consumeMode = ConsumeMode.ORDERLY)
    public static class OrderedListener implements RocketMQListener<MessageExt> {
        @Override
        public void onMessage(MessageExt message) {
            // Without a lag at the old group, no message of the new group could overtake another.
            long due = message.getBornTimestamp() + OLD_GROUP_LAG_MS;
            while ("broker-a".equals(message.getBrokerName()) && System.currentTimeMillis() < due) {
                LockSupport.parkUntil(due);
            }
            received("ordered-receive", List.of(message));
        }
    }

    @Component
    @RocketMQMessageListener(topic = "shop-timer", consumerGroup = "shop-timer")
    public static class TimerListener implements RocketMQListener<MessageExt> {
        @Override
        public void onMessage(MessageExt message) {
            received("timer-receive", List.of(message));
        }
    }

    @Component
    @RocketMQMessageListener(topic = "shop-transactional", consumerGroup = "shop-transactional")
    public static class TransactionalListener implements RocketMQListener<MessageExt> {
        @Override
        public void onMessage(MessageExt message) {
            received("transactional-receive", List.of(message));
        }
    }
}
