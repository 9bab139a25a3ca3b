package clients.v5;

import static org.junit.jupiter.api.Assertions.assertEquals;

import clients.Fixture;
import org.junit.jupiter.api.Test;

/** Timer messages, which are delivered at a time that the sender chooses. */
class TimerTest extends Fixture {
    @Test
    void afterMilliseconds() throws Exception {
        assertDelayed(2500, message -> message.setDelayTimeMs(2500));
    }

    @Test
    void afterSeconds() throws Exception {
        assertDelayed(3000, message -> message.setDelayTimeSec(3));
    }

    @Test
    void atATime() throws Exception {
        assertDelayed(3000, message -> message.setDeliverTimeMs(System.currentTimeMillis() + 3000));
    }

    @Test
    void recall() throws Exception {
        var producer = producer();
        for (String text : round("recalled")) {
            var message = message(text);
            message.setDelayTimeSec(10);
            var result = producer.send(message);
            assertEquals(result.getMsgId(), producer.recallMessage(topic, result.getRecallHandle()));
        }
        sendRound(producer, "kept", message -> message.setDelayTimeSec(11));
        awaitStored("kept");
    }
}
