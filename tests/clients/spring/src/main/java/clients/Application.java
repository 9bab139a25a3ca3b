package clients;

import static clients.Events.KEYS;
import static clients.Events.destination;
import static clients.Events.print;
import static clients.Events.received;
import static clients.Events.repeat;

import java.util.List;
import java.util.function.Consumer;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.spring.annotation.ConsumeMode;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.cloud.stream.function.StreamBridge;
import org.springframework.context.annotation.Bean;
import org.springframework.messaging.Message;
import org.springframework.messaging.support.MessageBuilder;
import org.springframework.stereotype.Component;

/** Steady traffic through the Spring starter and Spring Cloud Stream. See clients/traffic.py. */
@SpringBootApplication
public class Application {
    public static void main(String[] args) {
        var context = SpringApplication.run(Application.class);
        startProducers(context.getBean(RocketMQTemplate.class));
        startStreamProducer(context.getBean(StreamBridge.class));
    }

    static void startProducers(RocketMQTemplate template) {
        repeat("producer", 50,
                n -> destination(template.syncSend("spring-plain", Integer.toString(n))));
        repeat("ordered-producer", 50, n -> destination(template.syncSendOrderly(
                "spring-ordered", Integer.toString(n), Integer.toString(n % KEYS))));
        repeat("async-producer", 50, n -> {
            var result = new Events.FutureResult();
            template.asyncSend("spring-async", Integer.toString(n), result);
            return destination(result.get());
        });
    }

    static void startStreamProducer(StreamBridge bridge) {
        repeat("stream-producer", 50, n -> {
            var message = MessageBuilder.withPayload(Integer.toString(n));
            if (!bridge.send("orders-out-0", message.setHeader("key", n % KEYS).build())) {
                throw new Exception("the binding has rejected the message");
            }
            return "-";
        });
    }

    @Bean
    Consumer<Message<String>> stream() {
        return message -> print("stream-consumer", System.currentTimeMillis(), message.getPayload(),
                "ok " + message.getHeaders().get("ROCKET_MQ_QUEUE_ID"));
    }

    @Component
    @RocketMQMessageListener(topic = "spring-plain", consumerGroup = "spring-plain")
    public static class PlainListener implements RocketMQListener<MessageExt> {
        @Override
        public void onMessage(MessageExt message) {
            received("push-consumer", List.of(message));
        }
    }

    @Component
    @RocketMQMessageListener(topic = "spring-async", consumerGroup = "spring-async")
    public static class AsyncListener implements RocketMQListener<MessageExt> {
        @Override
        public void onMessage(MessageExt message) {
            received("async-consumer", List.of(message));
        }
    }

    @Component
    @RocketMQMessageListener(topic = "spring-ordered", consumerGroup = "spring-ordered",
            consumeMode = ConsumeMode.ORDERLY)
    public static class OrderlyListener implements RocketMQListener<MessageExt> {
        @Override
        public void onMessage(MessageExt message) {
            received("orderly-consumer", List.of(message));
        }
    }
}
