package clients;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.MQVersion;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;
import org.apache.rocketmq.tools.command.MQAdminStartup;

/** Runs the commands of mqadmin.txt in this JVM, and checks their output against that file. */
public class Mqadmin {
    static final PrintStream OUT = System.out;
    static final String VERSION = MQVersion.getVersionDesc(MQVersion.CURRENT_VERSION);
    static final Map<String, String> FACTS = new HashMap<>();
    static final long PATIENCE_MS = 30_000;
    static boolean isRocketMq;

    public static void main(String[] args) {
        try {
            prepare();
            System.exit(runAll(Files.readString(Path.of(args[0]))) ? 0 : 1);
        } catch (Throwable error) {
            error.printStackTrace(OUT);
            System.exit(1);
        }
    }

    /** Creates the initial state that the header of mqadmin.txt describes. */
    static void prepare() throws Exception {
        Path home = Files.createDirectories(Path.of(System.getProperty("user.home"), "conf")).getParent();
        Files.writeString(home.resolve("conf/logback_tools.xml"), "<configuration/>");
        System.setProperty("rocketmq.home.dir", home.toString());
        var admin = new DefaultMQAdminExt(PATIENCE_MS);
        admin.start();
        patiently(admin::examineBrokerClusterInfo);
        // The table also has the write fronts, whose names are the broker name plus a suffix.
        var broker = new TreeMap<>(admin.examineBrokerClusterInfo().getBrokerAddrTable()).firstEntry().getValue();
        String topic = "adm" + System.currentTimeMillis(), master = broker.getBrokerAddrs().get(0L);
        isRocketMq = !admin.fetchBrokerRuntimeStats(master).getTable().containsKey("quorumlogVersion");
        String server = System.getenv("NAMESRV_ADDR").split(";")[0];
        FACTS.putAll(Map.of("T", topic, "CLUSTER", broker.getCluster(), "BROKER", broker.getBrokerName(), "MASTER", master,
            "VERSION", VERSION, "DIR", home.toString(), "NSPORT", server.split(":")[1], "PORT", master.split(":")[1]));
        Files.writeString(home.resolve("topics.json"), filled("[{\"topicName\":\"<T>-a\",\"readQueueNums\":3,\"writeQueueNums\":3},"
            + "{\"topicName\":\"<T>-b\",\"attributes\":{\"+message.type\":\"FIFO\"}}]"));
        mqadmin("updateTopic -b <MASTER> -t <T> -r 2 -w 2");
        for (String group : List.of("-live", "-slow", "-copy")) {
            mqadmin("updateSubGroup -b <MASTER> -g <T>" + group);
            mqadmin("updateTopic -b <MASTER> -r 1 -w 1 -t %RETRY%<T>" + group);
        }
        patiently(() -> admin.examineTopicRouteInfo("%RETRY%" + topic + "-copy"));
        produce(topic, broker.getBrokerName());
        consume(topic);
        admin.updateConsumeOffset(master, topic + "-slow", new MessageQueue(topic, broker.getBrokerName(), 0), 3);
    }

    static void produce(String topic, String broker) throws Exception {
        var producer = new DefaultMQProducer(topic + "-sender", true, "RMQ_SYS_TRACE_TOPIC");
        producer.setHeartbeatBrokerInterval(1000);
        producer.setSendMsgTimeout(20_000);
        producer.start();
        for (int n = 0; n < 15; n++) {
            var message = new Message(topic, "A", "key-" + n, ("body-" + n).getBytes(UTF_8));
            var sent = producer.send(message, new MessageQueue(topic, broker, n / 10));
            if (n == 7) {
                String id = sent.getOffsetMsgId();
                FACTS.putAll(Map.of("UNIQUE", sent.getMsgId(), "ID", id, "POSITION", "" + Long.parseLong(id.substring(16), 16)));
            }
        }
        FACTS.put("PRODUCER", producer.buildMQClientId());
    }

    static void consume(String topic) throws Exception {
        var all = new CountDownLatch(15);
        var consumer = new DefaultMQPushConsumer(topic + "-live");
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        // The client drops the heartbeat after a rebalance if another is under way, and gets no messages until the next.
        consumer.setHeartbeatBrokerInterval(1000);
        consumer.setPersistConsumerOffsetInterval(500);
        consumer.subscribe(topic, "A || B");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            all.countDown();
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        if (!all.await(PATIENCE_MS, TimeUnit.MILLISECONDS)) {
            throw new AssertionError(all.getCount() + " messages were not consumed");
        }
        FACTS.put("CONSUMER", consumer.buildMQClientId());
    }

    static boolean runAll(String file) throws Exception {
        var names = new TreeSet<String>();
        int calls = 0, failed = 0, different = 0;
        for (String block : file.replaceAll("(?m)^(#.*)?\n", "").split("\n(?! )")) {
            List<String> lines = block.lines().map(String::strip).toList();
            String[] call = lines.get(0).split(" ", 2);
            if (!isForThisVersion(call[0])) {
                continue;
            }
            var reason = lines.stream().filter(line -> isRocketMq && line.startsWith("!"))
                .filter(line -> isForThisVersion(line.split(" ")[0])).findFirst();
            boolean repeats = reason.isEmpty() && call[0].startsWith("~");
            String fault = fault(call[1], lines.subList(1, lines.size()), repeats);
            names.add(call[1].split(" ")[0]);
            calls++;
            if (fault.isEmpty() == reason.isPresent()) {
                failed++;
                OUT.printf("FAILED %s%n%s%n", call[1], fault.isEmpty() ? "RocketMQ does not differ" : fault);
            } else if (reason.isPresent()) {
                different++;
                OUT.printf("differs %s%n  %s%n%s%n", call[1], reason.get(), fault);
            }
        }
        OUT.printf("mqadmin %s: %d commands in %d calls, %d failed, %d differ for a listed reason%n",
            VERSION, names.size(), calls, failed, different);
        return failed == 0;
    }

    static boolean isForThisVersion(String mark) {
        return mark.length() == 1 || mark.charAt(1) == VERSION.charAt(1);
    }

    /** Checks a command's output against the rules, and describes the mismatch if there is one. */
    static String fault(String command, List<String> rules, boolean repeats) throws Exception {
        long until = System.currentTimeMillis() + (repeats ? PATIENCE_MS : 0);
        while (true) {
            String printed = mqadmin(command);
            List<String> broken = broken(rules, printed);
            if (broken.isEmpty()) {
                return "";
            }
            if (System.currentTimeMillis() >= until) {
                return String.join("\n", broken).indent(2) + printed.substring(0, Math.min(printed.length(), 1500)).indent(6);
            }
            Thread.sleep(500);
        }
    }

    static List<String> broken(List<String> rules, String printed) {
        var broken = new ArrayList<String>();
        var marks = new TreeSet<Character>();
        for (String rule : rules) {
            String[] parts = rule.split(" ", 2);
            char mark = rule.charAt(0);
            if (mark != '!' && isForThisVersion(parts[0])) {
                marks.add(mark);
                if (Pattern.compile(filled(parts[1]), Pattern.MULTILINE).matcher(printed).find() == (mark == '-')) {
                    broken.add(filled(rule));
                }
            }
        }
        if (!marks.contains('+') && !marks.contains('x')) {
            broken.add("the file names no result");
        }
        if (Pattern.compile("\\.\\w*Exception\\b").matcher(printed).find() != marks.contains('x')) {
            broken.add(marks.contains('x') ? "no exception" : "an exception");
        }
        return broken;
    }

    /** Returns the output and exported files of a command, without stack traces and repeated spaces. */
    static String mqadmin(String command) throws Exception {
        // Some command objects can run only once. mqadmin recreates them when its list is empty.
        var commands = MQAdminStartup.class.getDeclaredField(VERSION.startsWith("V4") ? "subCommandList" : "SUB_COMMANDS");
        commands.setAccessible(true);
        ((List<?>) commands.get(null)).clear();
        var bytes = new ByteArrayOutputStream();
        System.setOut(new PrintStream(bytes, true, UTF_8));
        System.setErr(System.out);
        var words = Arrays.stream(filled(command).split(" ")).map(word -> word.replace("''", "")).toArray(String[]::new);
        var running = new Thread(() -> MQAdminStartup.main(words));
        running.start();
        // clusterRT never exits, so only its first round is checked.
        long until = System.currentTimeMillis() + 2 * PATIENCE_MS;
        while (running.isAlive() && !(words[0].equals("clusterRT") && bytes.toString(UTF_8).matches("(.*\n){2,}"))) {
            if (System.currentTimeMillis() > until) {
                throw new AssertionError(command + " does not end: " + bytes);
            }
            running.join(20);
            hurry(running);
        }
        String printed = bytes.toString(UTF_8);
        Matcher exported = Pattern.compile("export (\\S+) success").matcher(printed);
        if (exported.find()) {
            printed += "\n" + Files.readString(Path.of(exported.group(1))).replaceAll("[\\s\"]", "");
        }
        return printed.replaceAll("(?m)^\tat .*\n", "").replaceAll("[ \t]+", " ").replaceAll("(?m)^ | $", "");
    }

    /** Shortens the shutdown of a 5.5 command, which waits up to 3 s for an idle client thread. */
    static void hurry(Thread command) {
        if (Arrays.toString(command.getStackTrace()).matches(".*ServiceThread.shutdown.*NettyRemotingClient.shutdown.*")) {
            command.interrupt();
        }
    }

    static String filled(String text) {
        return Pattern.compile("<([A-Z]+)>").matcher(text).replaceAll(name -> Matcher.quoteReplacement(FACTS.get(name.group(1))));
    }

    static void patiently(Callable<?> attempt) throws Exception {
        for (long until = System.currentTimeMillis() + PATIENCE_MS; ; Thread.sleep(100)) {
            try {
                attempt.call();
                return;
            } catch (Exception error) {
                if (System.currentTimeMillis() > until) {
                    throw error;
                }
            }
        }
    }
}
