package clients.v5;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertTrue;

import clients.Fixture;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.apache.rocketmq.client.consumer.PopCallback;
import org.apache.rocketmq.client.consumer.PopResult;
import org.apache.rocketmq.client.consumer.PopStatus;
import org.apache.rocketmq.client.impl.MQClientAPIImpl;
import org.apache.rocketmq.client.impl.MQClientManager;
import org.apache.rocketmq.client.producer.selector.SelectMessageQueueByHash;
import org.apache.rocketmq.common.constant.ConsumeInitMode;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageRequestMode;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import org.apache.rocketmq.remoting.protocol.RequestCode;
import org.apache.rocketmq.remoting.protocol.header.AckMessageRequestHeader;
import org.apache.rocketmq.remoting.protocol.header.ExtraInfoUtil;
import org.apache.rocketmq.remoting.protocol.header.PopMessageRequestHeader;
import org.junit.jupiter.api.Test;

/** POP consumers, for which the broker tracks each message. */
@SuppressWarnings("deprecation")
class PopTest extends Fixture {
    /** Outlasts a pop and four acknowledgements, each of which may take 2.6 s. */
    private static final long INVISIBLE = 15_000;

    private final MQClientAPIImpl api =
            MQClientManager.getInstance().getOrCreateMQClientInstance(reader).getMQClientAPIImpl();

    @Test
    void pushConsumer() throws Exception {
        admin.setMessageRequestMode(master, topic, group, MessageRequestMode.POP, 0, TIMEOUT);
        var consumer = consumer();
        consumer.setClientRebalance(false);
        sendRound(producer(), "m");
        var given = listen(consumer, message -> message.getReconsumeTimes() > 0 || !text(message).equals("m-03"));
        awaitGiven(given, "m");
        eventually(() -> assertEquals(
                List.of("m-03"), texts(given.stream().filter(message -> message.getReconsumeTimes() > 0).toList())));
        given.forEach(message -> assertNotNull(message.getProperty(MessageConst.PROPERTY_POP_CK)));
    }

    @Test
    void onlyTheUnacknowledgedComeAgain() throws Exception {
        var producer = producer();
        sendRound(producer, "done");
        sendRound(producer, "left");
        var again = new ArrayList<MessageExt>();
        eventually(() -> {
            for (var message : pop(false, 4, INVISIBLE)) {
                if (message.getReconsumeTimes() > 0) {
                    again.add(message);
                }
                if (message.getReconsumeTimes() > 0 || text(message).startsWith("done")) {
                    acknowledge(message);
                }
            }
            assertEquals(round("left"), texts(again));
        });
    }

    /** Uses the client's low-level requests, because its push consumer never passes popped messages to an orderly listener. */
    @Test
    void orderly() throws Exception {
        var producer = producer();
        for (String text : round("m")) {
            producer.send(message(text), new SelectMessageQueueByHash(), 0);
        }
        awaitStored("m");
        assertEquals(List.of("m-00"), texts(pop(true, 1, 1000)));
        for (String text : round("m")) {
            var popped = new ArrayList<MessageExt>();
            eventually(() -> assertTrue(popped.addAll(pop(true, 1, 60_000))));
            assertEquals(List.of(text), texts(popped));
            assertEquals(text.equals("m-00") ? 1 : 0, popped.get(0).getReconsumeTimes());
            assertEquals(List.of(), pop(true, 1, 60_000), "the queue waits for the acknowledgement");
            acknowledge(popped.get(0));
        }
    }

    private List<MessageExt> pop(boolean orderly, int most, long invisible) throws Exception {
        var header = new PopMessageRequestHeader();
        header.setConsumerGroup(group);
        header.setTopic(topic);
        header.setQueueId(-1);
        header.setMaxMsgNums(most);
        header.setInvisibleTime(invisible);
        // RocketMQ drops a request whose age exceeds its poll time by half a second.
        header.setBornTime(System.currentTimeMillis() + TIMEOUT);
        header.setInitMode(ConsumeInitMode.MIN);
        header.setOrder(orderly);
        String broker = reader.fetchSubscribeMessageQueues(topic).iterator().next().getBrokerName();
        var found = new CompletableFuture<List<MessageExt>>();
        api.popMessageAsync(broker, master, header, TIMEOUT, new PopCallback() {
            @Override
            public void onSuccess(PopResult result) {
                found.complete(result.getPopStatus() == PopStatus.FOUND ? result.getMsgFoundList() : List.of());
            }

            @Override
            public void onException(Throwable failure) {
                found.completeExceptionally(failure);
            }
        });
        return found.get();
    }

    private void acknowledge(MessageExt message) throws Exception {
        String handle = message.getProperty(MessageConst.PROPERTY_POP_CK);
        String[] parts = ExtraInfoUtil.split(handle);
        var header = new AckMessageRequestHeader();
        header.setConsumerGroup(group);
        header.setTopic(ExtraInfoUtil.getRealTopic(parts, topic, group));
        header.setQueueId(ExtraInfoUtil.getQueueId(parts));
        header.setOffset(ExtraInfoUtil.getQueueOffset(parts));
        header.setExtraInfo(handle);
        var request = RemotingCommand.createRequestCommand(RequestCode.ACK_MESSAGE, header);
        var reply = api.getRemotingClient().invokeSync(master, request, TIMEOUT);
        assertEquals(0, reply.getCode(), reply.getRemark());
    }
}
