package clients;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Map;
import java.util.function.Consumer;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientConfigurationBuilder;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.ProducerBuilder;

/** Creates the clients of the programs in this package. */
record Clients(ClientConfiguration configuration) {
    private static final ClientServiceProvider PROVIDER = ClientServiceProvider.loadService();

    /** Returns the default configuration, which uses TLS, for the access point GRPC_ADDR. */
    static ClientConfigurationBuilder defaults() {
        return ClientConfiguration.newBuilder().setEndpoints(System.getenv("GRPC_ADDR"));
    }

    /** Makes an exception of this thread end the program, although the client has threads. */
    static void exitOnException() {
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
    }

    static MessageBuilder message(String topic, String text) {
        return PROVIDER.newMessageBuilder().setTopic(topic).setBody(text.getBytes(UTF_8));
    }

    static String text(MessageView message) {
        return UTF_8.decode(message.getBody()).toString();
    }

    ProducerBuilder producer(String topic) {
        return PROVIDER.newProducerBuilder().setClientConfiguration(configuration).setTopics(topic);
    }

    /** Starts a push consumer of the topic {@code name} in the group {@code name}. */
    void consume(String name, Consumer<String> listener) throws ClientException {
        PROVIDER.newPushConsumerBuilder()
                .setClientConfiguration(configuration)
                .setConsumerGroup(name)
                .setSubscriptionExpressions(Map.of(name, FilterExpression.SUB_ALL))
                .setMessageListener(message -> {
                    listener.accept(text(message));
                    return ConsumeResult.SUCCESS;
                })
                .build();
    }
}
