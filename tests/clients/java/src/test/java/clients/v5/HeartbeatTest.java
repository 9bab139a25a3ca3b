package clients.v5;

import static org.junit.jupiter.api.Assertions.assertTrue;

import clients.Fixture;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.remoting.RPCHook;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import org.apache.rocketmq.remoting.protocol.RequestCode;
import org.apache.rocketmq.remoting.protocol.heartbeat.HeartbeatData;
import org.junit.jupiter.api.Test;

/** Heartbeats that leave out the subscriptions while these stay the same. */
class HeartbeatTest extends Fixture {
    @Test
    void v2() throws Exception {
        var shortOnes = new AtomicInteger();
        var consumer = subscribed(new DefaultMQPushConsumer(group, new RPCHook() {
            @Override
            public void doBeforeRequest(String address, RemotingCommand request) {}

            @Override
            public void doAfterResponse(String address, RemotingCommand request, RemotingCommand response) {
                if (request.getCode() == RequestCode.HEART_BEAT && address.equals(master)
                        && HeartbeatData.decode(request.getBody(), HeartbeatData.class).isWithoutSub()) {
                    shortOnes.incrementAndGet();
                }
            }
        }));
        consumer.setUseHeartbeatV2(true);
        var given = listen(consumer);
        eventually(() -> assertTrue(shortOnes.get() >= 2, "heartbeats without subscriptions"));
        var producer = producer();
        sendRound(producer, "held");
        awaitGiven(given, "held");
        // The pulls for these were made after the short heartbeats.
        sendRound(producer, "new");
        awaitGiven(given, "held", "new");
    }
}
