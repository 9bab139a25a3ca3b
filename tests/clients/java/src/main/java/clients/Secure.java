package clients;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;

/** A client with credentials, through a leader kill. `test_secure` in test_libraries.py describes the steps. */
public class Secure {
    static final Path DIR = Path.of(System.getenv("CLIENT_HOME"));
    static final Set<String> CONSUMED = ConcurrentHashMap.newKeySet();

    public static void main(String[] args) {
        try {
            run(args[0]);
            System.exit(0);
        } catch (Throwable error) {
            error.printStackTrace(Mqadmin.OUT);
            System.exit(1);
        }
    }

    static void run(String name) throws Exception {
        var hook = new AclClientRPCHook(new SessionCredentials("app", System.getenv("CLIENT_PASSWORD")));
        var producer = new DefaultMQProducer(name, hook);
        producer.setUseTLS(name.endsWith("-tls"));
        producer.setMqClientApiTimeout((int) Mqadmin.PATIENCE_MS);
        producer.start();
        var consumer = new DefaultMQPushConsumer(name, hook, new AllocateMessageQueueAveragely());
        consumer.setUseTLS(name.endsWith("-tls"));
        consumer.setMqClientApiTimeout((int) Mqadmin.PATIENCE_MS);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setHeartbeatBrokerInterval(1000);
        consumer.setPollNameServerInterval(2000);
        consumer.subscribe(name, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            // Each message is sent back once.
            if (messages.get(0).getReconsumeTimes() == 0) {
                context.setDelayLevelWhenNextConsume(1);
                return ConsumeConcurrentlyStatus.RECONSUME_LATER;
            }
            CONSUMED.add(new String(messages.get(0).getBody(), UTF_8));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        exchange(producer, name, "before");
        Files.createFile(DIR.resolve(name + ".ready"));
        while (!Files.exists(DIR.resolve("killed"))) {
            Thread.sleep(100);
        }
        exchange(producer, name, "after");
    }

    static void exchange(DefaultMQProducer producer, String topic, String phase) throws Exception {
        for (int n = 0; n < 7; n++) {
            var message = new Message(topic, (phase + n).getBytes(UTF_8));
            Mqadmin.patiently(() -> producer.send(message));
        }
        long until = System.currentTimeMillis() + 3 * Mqadmin.PATIENCE_MS;
        while (CONSUMED.stream().filter(text -> text.startsWith(phase)).count() < 7) {
            if (System.currentTimeMillis() > until) {
                throw new AssertionError("consumed only " + CONSUMED);
            }
            Thread.sleep(100);
        }
        if (!topic.endsWith("-tls")) {
            administer(topic + "-" + phase);
        }
    }

    /** Runs mqadmin as the Super user, which conf/tools.yml names. */
    static void administer(String name) throws Exception {
        expect("updateTopic -c RaftCluster -t " + name, "success");
        expect("topicList", name);
        if (Mqadmin.VERSION.startsWith("V4")) {
            return;
        }
        String user = " -c RaftCluster -u " + name, subject = " -c RaftCluster -s User:" + name;
        expect("createUser -p the-first-password" + user, "success");
        expect("updateUser -s disable" + user, "success");
        expect("getUser" + user, "disable");
        expect("listUser -c RaftCluster", name);
        expect("createAcl -r Topic:a*,Group:b -a Pub,Sub -d Allow -i 10.0.0.0/8" + subject, "success");
        expect("updateAcl -r Topic:c -a Get -d Deny" + subject, "success");
        expect("getAcl" + subject, "10.0.0.0/8");
        expect("listAcl -c RaftCluster", "Topic:c");
        expect("deleteAcl -r Topic:c" + subject, "success");
        expect("deleteUser" + user, "success");
    }

    static void expect(String command, String text) throws Exception {
        Mqadmin.patiently(() -> {
            String printed = Mqadmin.mqadmin(command);
            if (!printed.contains(text) || printed.contains("Exception")) {
                throw new Exception(command + " printed: " + printed);
            }
            return null;
        });
        Mqadmin.OUT.println("ok: " + command);
    }
}
