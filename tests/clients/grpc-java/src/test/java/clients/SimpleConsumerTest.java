package clients;

import static org.apache.rocketmq.client.apis.consumer.FilterExpression.SUB_ALL;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.FilterExpressionType;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.Transaction;
import org.junit.jupiter.api.Test;

/** Every message type, received by a simple consumer. */
class SimpleConsumerTest extends Fixture {
    @Test
    void onlyUnacknowledgedMessagesAreRedelivered() throws Exception {
        var producer = producer("NORMAL");
        var consumer = consumer(SUB_ALL);
        sendRound(producer, "done", message -> message);
        sendRound(producer, "left", message -> message);
        invisible = INVISIBLE.multipliedBy(2);
        var acknowledgements = new ArrayList<CompletableFuture<Void>>();
        receive(consumer, 2 * ROUND, message -> {
            assertEquals(1, message.getDeliveryAttempt());
            if (text(message).startsWith("done")) {
                acknowledgements.add(consumer.ackAsync(message));
            }
        });
        acknowledgements.forEach(CompletableFuture::join);
        invisible = PATIENCE;
        assertEquals(round("left"), receiveRound(consumer, message -> {
            assertEquals(2, message.getDeliveryAttempt());
            consumer.changeInvisibleDuration(message, PATIENCE);
            consumer.ack(message);
        }));
    }

    @Test
    void oneMessageSentTwiceIsStoredTwice() throws Exception {
        var producer = producer("NORMAL");
        var consumer = consumer(SUB_ALL);
        var message = message("same").build();
        var sends = List.of(producer.sendAsync(message), producer.sendAsync(message));
        assertEquals(
                sends.stream().map(it -> it.join().getMessageId().toString()).sorted().toList(),
                receive(consumer, 2, consumer::ack).stream()
                        .map(it -> it.getMessageId().toString()).sorted().toList());
    }

    @Test
    void tagsWithTheSameHashAreDistinguished() throws Exception {
        var producer = producer("NORMAL");
        var consumer = consumer(new FilterExpression("Aa || blue"));
        sendRound(producer, "other", message -> message.setTag("BB"));
        sendRound(producer, "wanted", message -> message.setTag("Aa"));
        assertEquals(round("wanted"), receiveRound(consumer, consumer::ack));
    }

    @Test
    void sql92() throws Exception {
        var producer = producer("NORMAL");
        var consumer = consumer(new FilterExpression("price > 9", FilterExpressionType.SQL92));
        sendRound(producer, "cheap", message -> message.addProperty("price", "9"));
        sendRound(producer, "dear", message -> message.addProperty("price", "10"));
        assertEquals(round("dear"), receiveRound(consumer, consumer::ack));
    }

    @Test
    void fifo() throws Exception {
        var producer = producer("FIFO");
        var consumer = consumer(SUB_ALL);
        sendRound(producer, "m", message -> message.setMessageGroup("one"));
        var first = consumer.receive(1, PATIENCE).get(0);
        assertEquals(List.of(), consumer.receive(1, PATIENCE), "the first message is in flight");
        consumer.changeInvisibleDuration(first, Duration.ofSeconds(1));
        var expected = round("m").iterator();
        receive(consumer, ROUND, message -> {
            assertEquals(expected.next(), text(message));
            assertEquals("one", message.getMessageGroup().orElseThrow());
            consumer.ack(message);
        });
    }

    @Test
    void delayAndRecall() throws Exception {
        var producer = producer("DELAY");
        var consumer = consumer(SUB_ALL);
        for (String text : round("recalled")) {
            long soon = System.currentTimeMillis() + 10_000;
            var receipt = producer.send(message(text).setDeliveryTimestamp(soon).build());
            var recalled = producer.recallMessage(name, receipt.getRecallHandle());
            assertEquals(receipt.getMessageId(), recalled.getMessageId());
        }
        long due = System.currentTimeMillis() + 11_000;
        sendRound(producer, "kept", message -> message.setDeliveryTimestamp(due));
        assertEquals(round("kept"), receiveRound(consumer, message -> {
            long early = due - System.currentTimeMillis();
            assertTrue(early < 50, "early by " + early + " ms");
            assertEquals(due, message.getDeliveryTimestamp().orElseThrow());
            consumer.ack(message);
        }));
    }

    @Test
    void transactions() throws Exception {
        var producer = producer("TRANSACTION");
        var consumer = consumer(SUB_ALL);
        for (String text : round("commit")) {
            sendHalf(producer, "rollback").rollback();
            sendHalf(producer, text).commit();
        }
        assertEquals(round("commit"), receiveRound(consumer, consumer::ack));
        for (String text : round("checked")) {
            sendHalf(producer, "abandoned");
            sendHalf(producer, text);
        }
        assertEquals(round("checked"), receiveRound(consumer, consumer::ack));
    }

    @Test
    void theLastAttemptIsFollowedByADeadLetter() throws Exception {
        var producer = producer("NORMAL");
        var consumer = consumer(SUB_ALL);
        var id = producer.send(message("poison").build()).getMessageId();
        for (int attempt : List.of(1, 2)) {
            var message = receive(consumer, 1, it -> {}).get(0);
            assertEquals(attempt, message.getDeliveryAttempt());
            consumer.changeInvisibleDuration(message, Duration.ofSeconds(1));
        }
        // RocketMQ's proxy moves the message only during a receive call.
        for (int poll = 0; poll < 2; poll++) {
            assertEquals(List.of(), consumer.receive(1, INVISIBLE));
        }
        var dead = deadLetter();
        assertEquals(List.of("poison", id), List.of(text(dead), dead.getMessageId()));
    }

    @Test
    void anUnknownTopicIsRejected() throws Exception {
        var producer = producer("NORMAL");
        var message = message("lost").setTopic(name + "-unknown").build();
        var error = assertThrows(Exception.class, () -> producer.send(message));
        assertTrue(error.toString().contains("response-code=40402"), error.toString());
    }

    private Transaction sendHalf(Producer producer, String text) throws Exception {
        var transaction = producer.beginTransaction();
        producer.send(message(text).build(), transaction);
        return transaction;
    }
}
