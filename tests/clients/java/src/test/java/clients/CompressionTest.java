package clients;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import org.apache.rocketmq.common.MQVersion;
import org.apache.rocketmq.common.compression.CompressionType;
import org.apache.rocketmq.common.compression.CompressorFactory;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.sysflag.MessageSysFlag;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** The choice of a compression algorithm, which 4.7.1 lacks. */
class CompressionTest extends Fixture {
    @ParameterizedTest
    @EnumSource
    @SuppressWarnings("deprecation") // In 4.9, only the implementation has the setter.
    void compressed(CompressionType type) throws Exception {
        var producer = producer();
        // The setter has moved between 4.9 and 5.5.
        boolean v4 = MQVersion.getVersionDesc(MQVersion.CURRENT_VERSION).startsWith("V4");
        Object owner = v4 ? producer.getDefaultMQProducerImpl() : producer;
        owner.getClass().getMethod("setCompressType", CompressionType.class).invoke(owner, type);
        if (v4) {
            // In 4.9 the setter changes only the flag, not the compressor.
            var compressor = owner.getClass().getDeclaredField("compressor");
            compressor.setAccessible(true);
            compressor.set(owner, CompressorFactory.getCompressor(type));
        }
        String text = "much of the same ".repeat(1000);
        producer.send(new Message(topic, text.getBytes(UTF_8)));
        eventually(() -> assertEquals(List.of(text), texts(stored(topic))));
        var message = stored(topic).get(0);
        assertEquals(type, MessageSysFlag.getCompressionType(message.getSysFlag()));
        assertTrue(message.getStoreSize() < text.length() / 2);
    }
}
