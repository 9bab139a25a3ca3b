package clients;

import static java.util.stream.Collectors.groupingBy;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.util.HashMap;
import java.util.List;
import java.util.TreeSet;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Predicate;
import java.util.stream.Stream;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.MessageSelector;
import org.apache.rocketmq.client.consumer.PullStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.selector.SelectMessageQueueByHash;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;
import org.junit.jupiter.api.Test;

/** Consumer types, filters, retries and dead letters. */
@SuppressWarnings("deprecation")
class ConsumeTest extends Fixture {
    @Test
    void pushMembersShareTheQueues() throws Exception {
        var first = consumer();
        var second = consumer();
        var toFirst = listen(first);
        var toSecond = listen(second);
        eventually(() -> assertEquals(List.of(2L, 2L), List.of(queuesOf(first), queuesOf(second))));
        sendRound(producer(), "m");
        eventually(() -> assertEquals(round("m"), texts(Stream.concat(toFirst.stream(), toSecond.stream()).toList())));
        second.shutdown();
        eventually(() -> assertEquals(QUEUES, queuesOf(first)));
    }

    private long queuesOf(DefaultMQPushConsumer consumer) {
        var queues = consumer.getDefaultMQPushConsumerImpl().getRebalanceImpl().getProcessQueueTable().keySet();
        return queues.stream().filter(queue -> queue.getTopic().equals(topic)).count();
    }

    @Test
    void pushGoesOnWhereTheGroupStopped() throws Exception {
        var producer = producer();
        sendRound(producer, "old");
        var first = consumer();
        awaitGiven(listen(first), "old");
        awaitCommitted(first.getDefaultMQPushConsumerImpl().getOffsetStore());
        first.shutdown();
        sendRound(producer, "new");
        awaitGiven(listen(consumer()), "new");
    }

    @Test
    void pull() throws Exception {
        var queue = reader.fetchSubscribeMessageQueues(topic).iterator().next();
        assertEquals(PullStatus.NO_NEW_MSG, reader.pull(queue, "*", 0, 32).getPullStatus());
        producer().send(message("m"), queue);
        var pulled = reader.pullBlockIfNotFound(queue, "*", 0, 32);
        assertEquals(List.of("m"), texts(pulled.getMsgFoundList()));
        assertEquals(1, pulled.getNextBeginOffset());
        assertEquals(PullStatus.NO_MATCHED_MSG, reader.pull(queue, "other", 0, 32).getPullStatus());
        assertEquals(PullStatus.OFFSET_ILLEGAL, reader.pull(queue, "*", 9, 32).getPullStatus());
    }

    @Test
    void litePull() throws Exception {
        sendRound(producer(), "m");
        var consumer = configured(new DefaultLitePullConsumer(group));
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setAutoCommit(false);
        // This order avoids a bug of 4.7.1, which README.md describes.
        consumer.start();
        consumer.subscribe(topic, "*");
        atEnd(consumer::shutdown);
        var given = new TreeSet<String>();
        eventually(() -> {
            given.addAll(texts(consumer.poll(100)));
            assertEquals(round("m"), List.copyOf(given));
        });
        consumer.commitSync();
        awaitCommitted(consumer.getOffsetStore());
    }

    @Test
    void broadcast() throws Exception {
        sendRound(producer(), "m");
        for (var member : List.of(consumer(), consumer())) {
            // The enum's package differs between 4.9 and 5.5.
            member.setMessageModel(Enum.valueOf(member.getMessageModel().getDeclaringClass(), "BROADCASTING"));
            awaitGiven(listen(member), "m");
        }
    }

    @Test
    void tags() throws Exception {
        var producer = producer();
        for (String tag : List.of("red", "green", "blue")) {
            sendRound(producer, tag, message -> message.setTags(tag));
        }
        var consumer = consumer();
        consumer.subscribe(topic, "red || blue");
        awaitGiven(listen(consumer), "red", "blue");
    }

    @Test
    void sql92() throws Exception {
        var consumer = consumer();
        consumer.subscribe(topic, MessageSelector.bySql("TAGS IN ('tag', 'x') AND NOT (price BETWEEN 0 AND 9)"));
        var given = listen(consumer);
        var producer = producer();
        sendRound(producer, "unpriced");
        sendRound(producer, "cheap", message -> message.putUserProperty("price", "9"));
        sendRound(producer, "dear", message -> message.putUserProperty("price", "10"));
        awaitGiven(given, "dear");
    }

    @Test
    void malformedSql92IsRefused() throws Exception {
        var consumer = consumer();
        consumer.subscribe(topic, MessageSelector.bySql("price >"));
        assertEquals(23, assertThrows(MQClientException.class, () -> listen(consumer)).getResponseCode());
    }

    @Test
    void retriesAndDeadLetters() throws Exception {
        sendRound(producer(), "m");
        var consumer = consumer();
        consumer.setMaxReconsumeTimes(2);
        var given = listen(consumer, message -> message.getReconsumeTimes() > 0 && !text(message).equals("m-03"));
        eventually(() -> {
            assertEquals(round("m"), texts(given.stream().filter(m -> m.getReconsumeTimes() == 1).toList()));
            assertEquals(List.of("m-03"), texts(given.stream().filter(m -> m.getReconsumeTimes() > 1).toList()));
        });
        given.forEach(message -> assertEquals(topic, message.getTopic()));
        eventually(() -> assertEquals(List.of("m-03"), texts(stored("%DLQ%" + group))));
    }

    @Test
    void orderly() throws Exception {
        var producer = producer();
        var expected = new HashMap<String, List<String>>();
        for (int key = 0; key < ROUND / 2; key++) {
            expected.put("k" + key, round("k" + key));
            for (String text : round("k" + key)) {
                producer.send(message(text), new SelectMessageQueueByHash(), key);
            }
        }
        var done = listenInOrder(consumer(), message -> message.getReconsumeTimes() > 0 || !text(message).endsWith("5"));
        eventually(() -> assertEquals(expected, done.stream().collect(groupingBy(text -> text.split("-")[0]))));
    }

    @Test
    void orderlyDeadLetters() throws Exception {
        var producer = producer();
        for (String text : List.of("before", "bad", "after")) {
            producer.send(message(text), new SelectMessageQueueByHash(), 0);
        }
        var consumer = consumer();
        consumer.setMaxReconsumeTimes(2);
        var done = listenInOrder(consumer, message -> !text(message).equals("bad"));
        eventually(() -> assertEquals(List.of("before", "after"), done));
        eventually(() -> assertEquals(List.of("bad"), texts(stored("%DLQ%" + group))));
    }

    /** Starts the consumer, and returns a list that collects the successfully consumed messages. */
    private static List<String> listenInOrder(DefaultMQPushConsumer consumer, Predicate<MessageExt> succeeds)
            throws Exception {
        var done = new CopyOnWriteArrayList<String>();
        consumer.setSuspendCurrentQueueTimeMillis(50);
        consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
            if (!succeeds.test(messages.get(0))) {
                return ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT;
            }
            done.add(text(messages.get(0)));
            return ConsumeOrderlyStatus.SUCCESS;
        });
        consumer.start();
        return done;
    }
}
