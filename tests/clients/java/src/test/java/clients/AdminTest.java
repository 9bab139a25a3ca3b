package clients;

import static java.util.stream.Collectors.toSet;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.Collections;
import java.util.List;
import java.util.Set;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.trace.AsyncTraceDispatcher;
import org.apache.rocketmq.client.trace.TraceDataEncoder;
import org.apache.rocketmq.client.trace.TraceDispatcher;
import org.apache.rocketmq.common.message.Message;
import org.junit.jupiter.api.Test;

/** Admin queries about messages and running consumers. */
@SuppressWarnings("deprecation")
class AdminTest extends Fixture {
    private static final String TRACE_TOPIC = "RMQ_SYS_TRACE_TOPIC";

    @Test
    void lookUps() throws Exception {
        var producer = producer();
        var results = sendRound(producer, "m");
        for (int n = 0; n < ROUND; n++) {
            String key = round("m").get(n);
            var result = results.get(n);
            eventually(() -> {
                var found = producer.queryMessage(topic, key, 32, 0, Long.MAX_VALUE);
                assertEquals(List.of(key), texts(found.getMessageList()));
            });
            assertEquals(key, text(producer.viewMessage(topic, result.getOffsetMsgId())));
            assertEquals(key, text(producer.getDefaultMQProducerImpl().queryMessageByUniqKey(topic, result.getMsgId())));
        }
    }

    @Test
    void resetOffsets() throws Exception {
        var producer = producer();
        sendRound(producer, "m");
        var consumer = consumer();
        var given = listen(consumer);
        awaitGiven(given, "m");
        awaitCommitted(consumer.getDefaultMQPushConsumerImpl().getOffsetStore());
        given.clear();
        var offsets = admin.resetOffsetByTimestamp(topic, group, 1, true);
        assertEquals(Collections.nCopies(QUEUES, 0L), List.copyOf(offsets.values()));
        sendRound(producer, "new");
        awaitGiven(given, "m", "new");
    }

    @Test
    void runningInfoAndDirectConsumption() throws Exception {
        var first = sendRound(producer(), "m").get(0);
        var consumer = consumer();
        var given = listen(consumer);
        awaitGiven(given, "m");
        eventually(() -> admin.examineTopicRouteInfo("%RETRY%" + group));
        String client = consumer.buildMQClientId();
        var queues = admin.getConsumerRunningInfo(group, client, false).getMqTable().keySet();
        assertEquals(QUEUES, queues.stream().filter(queue -> queue.getTopic().equals(topic)).count());
        given.clear();
        var result = admin.consumeMessageDirectly(group, client, topic, first.getOffsetMsgId());
        assertEquals("CR_SUCCESS", result.getConsumeResult().name());
        assertEquals(List.of("m-00"), texts(given));
    }

    @Test
    void trace() throws Exception {
        var consumer = subscribed(new DefaultMQPushConsumer(group, true, null));
        listen(consumer);
        var producer = started(new DefaultMQProducer(unique("producer"), true, null));
        warmUp(consumer.getTraceDispatcher());
        warmUp(producer.getTraceDispatcher());
        String id = producer.send(message("m")).getMsgId();
        eventually(() -> {
            var traces = admin.queryMessage(TRACE_TOPIC, id, 32, 0, Long.MAX_VALUE).getMessageList();
            var steps = traces.stream().flatMap(trace -> TraceDataEncoder.decoderFromTraceDataString(text(trace)).stream());
            var types = steps.map(step -> step.getTraceType().name()).collect(toSet());
            assertEquals(Set.of("Pub", "SubBefore", "SubAfter"), types);
        });
    }

    /**
     * Connects the client's internal trace producer. That producer drops a trace if its route query
     * or its send times out.
     */
    private static void warmUp(TraceDispatcher dispatcher) throws Exception {
        var producer = ((AsyncTraceDispatcher) dispatcher).getTraceProducer();
        producer.setSendMsgTimeout(TIMEOUT);
        eventually(() -> {
            for (var queue : producer.fetchPublishMessageQueues(TRACE_TOPIC)) {
                producer.send(new Message(TRACE_TOPIC, new byte[1]), queue);
            }
        });
    }
}
