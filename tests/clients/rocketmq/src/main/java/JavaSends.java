import static java.nio.charset.StandardCharsets.UTF_8;

import com.alibaba.fastjson2.JSONObject;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.remoting.RPCHook;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import org.apache.rocketmq.remoting.protocol.RequestCode;

/**
 * Sends with the Java client until standard input closes, and prints each request and its response
 * on one line. One send causes several requests when the client retries.
 *
 * <p>Usage: JavaSends NAME_SERVERS TOPIC
 */
public final class JavaSends {
    private static final long PAUSE_MS = 5;
    /** How often the program sends a message that failed, beyond the client's own retries. */
    private static final int ATTEMPTS = 3;

    private static final AtomicInteger SENDS = new AtomicInteger();
    private static final ThreadLocal<Integer> SEND = new ThreadLocal<>();
    private static volatile boolean stopped;

    /** Records the requests. Every second body gets the request's number, which makes that body unique. */
    private static final class Recorder implements RPCHook {
        private final AtomicInteger requests = new AtomicInteger();
        private final Map<Integer, JSONObject> open = new ConcurrentHashMap<>();

        @Override
        public void doBeforeRequest(String to, RemotingCommand request) {
            if (request.getCode() != RequestCode.SEND_MESSAGE_V2) {
                return;
            }
            int number = requests.incrementAndGet();
            String body = new String(request.getBody(), UTF_8);
            if (body.startsWith("numbered")) {
                body += " as " + number;
                request.setBody(body.getBytes(UTF_8));
            }
            JSONObject row = JSONObject.of("request", number, "send", SEND.get(), "body", body);
            row.fluentPut("to", to).fluentPut("began", System.currentTimeMillis());
            open.put(request.getOpaque(), row);
        }

        @Override
        public void doAfterResponse(String to, RemotingCommand request, RemotingCommand reply) {
            JSONObject row = open.remove(request.getOpaque());
            if (row != null) {
                Map<String, String> fields = reply.getExtFields();
                JSONObject told = JSONObject.of("code", reply.getCode(), "remark", reply.getRemark());
                told.put("extFields", fields == null ? Map.of() : fields);
                print(row.fluentPut("ended", System.currentTimeMillis()).fluentPut("reply", told));
            }
        }
    }

    /** Returns the same {@link Message} object several times before it creates the next. */
    private static final class Messages {
        private final String topic;
        private final String name;
        private final int uses;
        private int given;
        private Message message;

        Messages(String topic, String name, int uses) {
            this.topic = topic;
            this.name = name;
            this.uses = uses;
        }

        synchronized Message next() {
            if (given % uses == 0) {
                message = new Message(topic, (name + " " + given / uses).getBytes(UTF_8));
            }
            given++;
            return message;
        }
    }

    private static void print(JSONObject row) {
        System.out.println(row);
    }

    private static boolean send(DefaultMQProducer producer, Message message) throws InterruptedException {
        SEND.set(SENDS.incrementAndGet());
        try {
            return producer.send(message).getSendStatus() == SendStatus.SEND_OK;
        } catch (InterruptedException interrupted) {
            throw interrupted;
        } catch (Exception failed) {
            return false;
        } finally {
            Thread.sleep(PAUSE_MS);
        }
    }

    private static void sendAll(DefaultMQProducer producer, Messages messages) {
        try {
            while (!stopped) {
                Message message = messages.next();
                int attempts = 1;
                while (!send(producer, message) && attempts < ATTEMPTS) {
                    attempts++;
                }
            }
        } catch (InterruptedException interrupted) {
            throw new IllegalStateException(interrupted);
        }
    }

    public static void main(String[] arguments) throws Exception {
        Recorder recorder = new Recorder();
        DefaultMQProducer producer = new DefaultMQProducer("java_producers", recorder);
        producer.setNamesrvAddr(arguments[0]);
        producer.start();
        List<Thread> threads = new ArrayList<>();
        for (String kind : List.of("plain", "numbered")) {
            // Three patterns: a new object per send, a reused object, and an object shared by
            // threads.
            for (int[] way : new int[][] {{1, 1}, {1, 20}, {3, 20}}) {
                String name = kind + " " + way[0] + " " + way[1];
                Messages messages = new Messages(arguments[1], name, way[1]);
                for (int at = 0; at < way[0]; at++) {
                    threads.add(new Thread(() -> sendAll(producer, messages)));
                }
            }
        }
        threads.forEach(Thread::start);
        print(JSONObject.of("started", true));
        while (System.in.read() >= 0) {}
        stopped = true;
        for (Thread thread : threads) {
            thread.join();
        }
        recorder.open.values().forEach(JavaSends::print);
        print(JSONObject.of("done", true));
        producer.shutdown();
    }
}
