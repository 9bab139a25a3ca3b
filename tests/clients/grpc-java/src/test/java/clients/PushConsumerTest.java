package clients;

import static org.apache.rocketmq.client.apis.consumer.FilterExpression.SUB_ALL;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.FilterExpressionType;
import org.junit.jupiter.api.Test;

/** Filters, retries, dead letters and renewal of push consumers. */
class PushConsumerTest extends Fixture {
    @Test
    void tag() throws Exception {
        var producer = producer("NORMAL");
        push(new FilterExpression("blue"), message -> true);
        sendRound(producer, "red", message -> message.setTag("red"));
        sendRound(producer, "blue", message -> message.setTag("blue"));
        assertEquals(round("blue"), nextTexts(ROUND).stream().sorted().toList());
    }

    @Test
    void sql92() throws Exception {
        var producer = producer("NORMAL");
        push(new FilterExpression("price > 9", FilterExpressionType.SQL92), message -> true);
        sendRound(producer, "cheap", message -> message.addProperty("price", "9"));
        sendRound(producer, "dear", message -> message.addProperty("price", "10"));
        assertEquals(round("dear"), nextTexts(ROUND).stream().sorted().toList());
    }

    /** The default policy would wait for 1 s and 5 s. */
    @Test
    void retriesFollowThePolicyOfTheGroupAndEndInADeadLetter() throws Exception {
        var producer = producer("NORMAL", """
                {"retryMaxTimes": 2, "groupRetryPolicy":
                  {"type": "CUSTOMIZED", "customizedRetryPolicy": {"next": [4000, 7000, 1000]}}}
                """);
        push(SUB_ALL, message -> false);
        producer.send(message("poison").build());
        var calls = List.of(nextDelivery(), nextDelivery(), nextDelivery());
        assertEquals(List.of(1, 2, 3), calls.stream().map(Delivery::attempt).toList());
        assertTrue(calls.get(1).millis() - calls.get(0).millis() > 3900, calls.toString());
        assertTrue(calls.get(2).millis() - calls.get(1).millis() > 6900, calls.toString());
        assertEquals("poison", text(deadLetter()));
        assertNull(deliveries.poll());
    }

    @Test
    void anOrderlyConsumerContinuesAfterADeadLetter() throws Exception {
        var producer = producer("FIFO");
        push(SUB_ALL, message -> !text(message).equals("m-05"));
        sendRound(producer, "m", message -> message.setMessageGroup("one"));
        var expected = new ArrayList<>(round("m"));
        expected.add(5, "m-05");
        assertEquals(expected, nextTexts(expected.size()));
        assertEquals("m-05", text(deadLetter()));
    }

    /** Without renewal, quorumlog would deliver the message again after 15 s. */
    @Test
    void aSlowListenerGetsNoDuplicate() throws Exception {
        var producer = producer("NORMAL");
        push(SUB_ALL, message -> {
            assertDoesNotThrow(() -> Thread.sleep(22_000));
            return true;
        });
        producer.send(message("slow").build());
        assertEquals("slow", nextDelivery().text());
        assertNull(deliveries.poll(25, TimeUnit.SECONDS));
    }

    /** Without the release, quorumlog would wait until the consumer has been absent for 30 s. */
    @Test
    void aShutdownReleasesTheMessagesOfTheConsumer() throws Exception {
        // An orderly consumer keeps a failed message in its memory until the next attempt.
        var producer = producer("FIFO", """
                {"groupRetryPolicy":
                  {"type": "CUSTOMIZED", "customizedRetryPolicy": {"next": [600000]}}}""");
        var leaving = push(SUB_ALL, message -> false);
        producer.send(message("held").setMessageGroup("one").build());
        assertEquals("held", nextDelivery().text());
        var next = consumer(SUB_ALL);
        assertEquals(List.of(), next.receive(1, INVISIBLE));
        clients.remove(leaving);
        // The client leaves its group after its last long poll, which takes at most 15 s more.
        // `close` then blocks until the next attempt is due.
        long closed = System.currentTimeMillis();
        closeInBackground(leaving);
        assertEquals("held", text(receive(next, 1, next::ack).get(0)));
        long waited = System.currentTimeMillis() - closed;
        assertTrue(waited < 30_000, "released after " + waited + " ms");
    }
}
