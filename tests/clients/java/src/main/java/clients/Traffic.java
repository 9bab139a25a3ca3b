package clients;

import static clients.Events.KEYS;
import static clients.Events.destination;
import static clients.Events.print;
import static clients.Events.received;
import static clients.Events.repeat;
import static java.nio.charset.StandardCharsets.UTF_8;

import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.MessageQueueSelector;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.client.utils.MessageUtil;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.RPCHook;

/** Steady traffic from clients with default settings. clients/traffic.py describes the arguments and the output. */
public class Traffic {
    static final String USER = System.getenv("QUORUMLOG_ACCESS_KEY");
    static final RPCHook HOOK = USER == null ? null
            : new AclClientRPCHook(new SessionCredentials(USER, System.getenv("QUORUMLOG_SECRET_KEY")));
    static String name;
    static int instances;

    public static void main(String[] args) {
        name = args[0];
        try {
            var producer = started(new DefaultMQProducer(name + "-plain", HOOK));
            // The first request may time out while the JVM is still loading classes.
            Mqadmin.patiently(() -> producer.fetchPublishMessageQueues(name + "-plain"));
            if (args[1].equals("newcomers")) {
                repeat("newcomer", 500, Traffic::sendAsNewcomer);
                return;
            }
            if (args[1].equals("all")) {
                startConsumers(2);
                startOrderedProducer();
                startRequests();
                startTransactions();
            }
            if (args[1].equals("sends")) {
                startConsumers(1);
                startOrderedProducer();
                startAsyncTraffic();
            }
            repeat("producer", 50, n -> destination(producer.send(message("plain", n))));
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    /** Sends from a new client to the topic "probe", and returns the number of queues in its route. */
    static String sendAsNewcomer(int n) throws Exception {
        var producer = started(new DefaultMQProducer(name + "-newcomers", HOOK));
        try {
            int queues = producer.fetchPublishMessageQueues("probe").size();
            destination(producer.send(new Message("probe", Integer.toString(n).getBytes(UTF_8))));
            return Integer.toString(queues);
        } finally {
            producer.shutdown();
        }
    }

    static void startConsumers(int members) throws Exception {
        for (int member = 0; member < members; member++) {
            startPushConsumer("plain", "push-consumer");
            var orderly = consumer("ordered");
            orderly.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
                received("orderly-consumer", messages);
                return ConsumeOrderlyStatus.SUCCESS;
            });
            orderly.start();
        }
    }

    static void startPushConsumer(String topic, String role) throws Exception {
        var push = consumer(topic);
        push.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            received(role, messages);
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        push.start();
    }

    static void startAsyncTraffic() throws Exception {
        for (int member = 0; member < 3; member++) {
            startPushConsumer("async", "async-consumer");
        }
        var producer = started(new DefaultMQProducer(name + "-async", HOOK));
        repeat("async-producer", 50, n -> {
            var result = new Events.FutureResult();
            producer.send(message("async", n), result);
            return destination(result.get());
        });
    }

    static void startOrderedProducer() throws Exception {
        var producer = started(new DefaultMQProducer(name + "-ordered", HOOK));
        MessageQueueSelector byKey = (queues, message, key) -> queues.get((int) key % queues.size());
        repeat("ordered-producer", 50, n -> destination(producer.send(message("ordered", n), byKey, n % KEYS)));
    }

    static void startRequests() throws Exception {
        var replier = started(new DefaultMQProducer(name + "-replies", HOOK));
        var server = consumer("requests");
        server.registerMessageListener((MessageListenerConcurrently) (requests, context) -> {
            try {
                replier.send(MessageUtil.createReplyMessage(requests.get(0), requests.get(0).getBody()));
            } catch (Exception error) {
                System.err.println("a reply failed: " + error);
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        server.start();
        var requester = started(new DefaultMQProducer(name + "-requests", HOOK));
        repeat("request-reply", 200, n -> {
            requester.request(message("requests", n), 3000);
            return "-";
        });
    }

    static void startTransactions() throws Exception {
        var producer = new TransactionMQProducer(name + "-transactions", HOOK);
        producer.setTransactionListener(new TransactionListener() {
            @Override
            public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
                return LocalTransactionState.UNKNOW;
            }

            @Override
            public LocalTransactionState checkLocalTransaction(MessageExt message) {
                print("check-back", System.currentTimeMillis(), new String(message.getBody(), UTF_8), "ok -");
                return LocalTransactionState.COMMIT_MESSAGE;
            }
        });
        started(producer);
        repeat("transaction", 200, n -> destination(producer.sendMessageInTransaction(message("transactions", n), null)));
    }

    static Message message(String topic, int n) {
        return new Message(name + "-" + topic, Integer.toString(n).getBytes(UTF_8));
    }

    static DefaultMQPushConsumer consumer(String topic) throws Exception {
        var consumer = new DefaultMQPushConsumer(name + "-" + topic, HOOK, new AllocateMessageQueueAveragely());
        consumer.subscribe(name + "-" + topic, "*");
        return separate(consumer);
    }

    static <P extends DefaultMQProducer> P started(P producer) throws Exception {
        separate(producer).start();
        return producer;
    }

    /** Gives the client its own connections, as if it ran in its own process. */
    static <C extends ClientConfig> C separate(C client) {
        client.setInstanceName(name + "-" + instances++);
        client.setUseTLS(System.getenv("CLIENT_TLS") != null);
        return client;
    }
}
