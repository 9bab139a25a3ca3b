package clients;

import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.LongAdder;
import org.apache.rocketmq.client.apis.message.Message;
import org.apache.rocketmq.client.apis.producer.Producer;

/** Measures the send throughput of one producer with 1 KiB bodies. The argument is the topic. */
public class Speed {
    static final int WARM_UP_SECONDS = Integer.getInteger("warmUpSeconds", 10);
    static final int SECONDS = Integer.getInteger("seconds", 10);
    static final int IN_FLIGHT = 256;
    static final LongAdder SENT = new LongAdder(), FAILED = new LongAdder();

    interface Step {
        void run() throws Exception;
    }

    public static void main(String[] args) throws Exception {
        Clients.exitOnException();
        var configuration = Clients.defaults().enableSsl(!Boolean.getBoolean("plaintext")).build();
        Producer producer = new Clients(configuration).producer(args[0]).build();
        Message message = Clients.message(args[0], "x".repeat(1024)).build();
        for (int threads : new int[] {32, 1}) {
            measure("synchronous, threads: " + threads, threads, () -> {
                producer.send(message);
                SENT.increment();
            });
        }
        var window = new Semaphore(IN_FLIGHT);
        measure("asynchronous, in flight: " + IN_FLIGHT, 1, () -> {
            window.acquire();
            producer.sendAsync(message).whenComplete((receipt, error) -> {
                window.release();
                if (error == null) {
                    SENT.increment();
                } else {
                    failed(error);
                }
            });
        });
        window.acquire(IN_FLIGHT);
        System.out.println("failed sends: " + FAILED);
        System.exit(FAILED.sum() == 0 ? 0 : 1);
    }

    /** Repeats {@code step} on several threads, and prints the rate of successful sends. */
    static void measure(String title, int count, Step step) throws InterruptedException {
        var running = new AtomicBoolean(true);
        var threads = new Thread[count];
        for (int n = 0; n < count; n++) {
            threads[n] = new Thread(() -> {
                while (running.get()) {
                    try {
                        step.run();
                    } catch (Exception error) {
                        failed(error);
                    }
                }
            });
            threads[n].start();
        }
        Thread.sleep(WARM_UP_SECONDS * 1000L);
        long before = SENT.sum(), begun = System.nanoTime();
        Thread.sleep(SECONDS * 1000L);
        double rate = (SENT.sum() - before) * 1e9 / (System.nanoTime() - begun);
        running.set(false);
        for (var thread : threads) {
            thread.join();
        }
        System.out.printf("%-30s %,8.0f messages/s%n", title, rate);
    }

    static synchronized void failed(Throwable error) {
        if (FAILED.sum() == 0) {
            error.printStackTrace();
        }
        FAILED.increment();
    }
}
