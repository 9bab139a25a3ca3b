// Steady traffic from clients with default settings. clients/traffic.py describes the arguments and the output.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"clients/compat"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

const keys = 8

var (
	ctx       = context.Background()
	name      = os.Args[1]
	roles     = os.Args[2]
	servers   = strings.Split(os.Getenv("NAMESRV_ADDR"), ";")
	user      = primitive.Credentials{AccessKey: os.Getenv("QUORUMLOG_ACCESS_KEY"), SecretKey: os.Getenv("QUORUMLOG_SECRET_KEY")}
	tls       = os.Getenv("CLIENT_TLS") != ""
	instances = 0
)

func main() {
	rlog.SetLogLevel("warn")
	// v2.1.2 dereferences the missing response after an asynchronous send or a request has timed out.
	*compat.PanicHandler = func(cause any) { log.Print("the client panicked: ", cause) }
	members := 1
	if roles == "all" {
		members = 2
	}
	for member := 0; member < members; member++ {
		consume("plain", received("push-consumer"))
		consume("ordered", received("orderly-consumer"), consumer.WithConsumerOrder(true))
	}
	plain := newProducer("plain")
	go repeat("producer", 50, func(n int) (string, error) {
		return destination(plain.SendSync(ctx, message("plain", n)))
	})
	ordered := newProducer("ordered", producer.WithQueueSelector(producer.NewHashQueueSelector()))
	go repeat("ordered-producer", 50, func(n int) (string, error) {
		return destination(ordered.SendSync(ctx, message("ordered", n).WithShardingKey(fmt.Sprint(n%keys))))
	})
	if roles == "all" {
		startRequests()
		startTransactions()
	} else {
		startAsyncTraffic()
	}
	select {}
}

func startAsyncTraffic() {
	for member := 0; member < 3; member++ {
		consume("async", received("async-consumer"))
	}
	p := newProducer("async")
	go repeat("async-producer", 50, func(n int) (string, error) {
		var result *primitive.SendResult
		done := make(chan error, 1)
		err := p.SendAsync(ctx, func(_ context.Context, sent *primitive.SendResult, err error) {
			result = sent
			done <- err
		}, message("async", n))
		if err == nil {
			err = <-done
		}
		return destination(result, err)
	})
}

func startRequests() {
	replier := newProducer("replies")
	consume("requests", func(request *primitive.MessageExt) {
		reply, err := consumer.CreateReplyMessage(request, nil)
		must(err)
		reply.Body = request.Body
		if _, err := replier.SendSync(ctx, reply); err != nil {
			log.Print("a reply failed: ", err)
		}
	})
	requester := newProducer("requests")
	go repeat("request-reply", 200, func(n int) (string, error) {
		_, err := requester.Request(ctx, 3*time.Second, message("requests", n))
		return "-", err
	})
}

type commitOnCheck struct{}

func (commitOnCheck) ExecuteLocalTransaction(*primitive.Message) primitive.LocalTransactionState {
	return compat.UnknownState
}

func (commitOnCheck) CheckLocalTransaction(m *primitive.MessageExt) primitive.LocalTransactionState {
	event("check-back", time.Now(), string(m.Body), "ok -")
	return primitive.CommitMessageState
}

func startTransactions() {
	p, err := rocketmq.NewTransactionProducer(commitOnCheck{}, producerOptions("transactions")...)
	must(err)
	must(p.Start())
	go repeat("transaction", 200, func(n int) (string, error) {
		result, err := p.SendMessageInTransaction(ctx, message("transactions", n))
		if err != nil {
			return "", err
		}
		return destination(result.SendResult, nil)
	})
}

// repeat runs step with increasing numbers. A number is repeated until its step succeeds.
func repeat(role string, intervalMs time.Duration, step func(int) (string, error)) {
	for n := 0; ; {
		time.Sleep(intervalMs * time.Millisecond)
		begun := time.Now()
		if where, err := step(n); err != nil {
			event(role, begun, n, "failed "+strings.ReplaceAll(err.Error(), "\n", " "))
		} else {
			event(role, begun, n, "ok "+where)
			n++
		}
	}
}

func destination(result *primitive.SendResult, err error) (string, error) {
	if err != nil {
		return "", err
	}
	if result.Status != primitive.SendOK {
		return "", fmt.Errorf("send status %d", result.Status)
	}
	return fmt.Sprint(result.MessageQueue.BrokerName, "/", result.MessageQueue.QueueId), nil
}

func received(role string) func(*primitive.MessageExt) {
	return func(m *primitive.MessageExt) {
		event(role, time.Now(), string(m.Body), fmt.Sprint("ok ", m.Queue.QueueId))
	}
}

func event(role string, begun time.Time, number any, outcome string) {
	fmt.Println("event", role, begun.UnixMilli(), time.Now().UnixMilli(), number, outcome)
}

func message(topic string, n int) *primitive.Message {
	return primitive.NewMessage(name+"-"+topic, []byte(fmt.Sprint(n)))
}

// instance returns a new instance name, which gives a client its own connections.
func instance() string {
	instances++
	return fmt.Sprint(name, "-", instances)
}

func producerOptions(group string, more ...producer.Option) []producer.Option {
	return append(more, producer.WithNameServer(servers), producer.WithGroupName(name+"-"+group),
		producer.WithInstanceName(instance()), producer.WithCredentials(user), compat.ProducerTLS(tls))
}

func newProducer(group string, more ...producer.Option) rocketmq.Producer {
	p, err := rocketmq.NewProducer(producerOptions(group, more...)...)
	must(err)
	must(p.Start())
	return p
}

func consume(topic string, handle func(*primitive.MessageExt), more ...consumer.Option) {
	c, err := rocketmq.NewPushConsumer(append(more, consumer.WithNameServer(servers), consumer.WithGroupName(name+"-"+topic),
		consumer.WithInstance(instance()), consumer.WithCredentials(user), compat.ConsumerTLS(tls))...)
	must(err)
	must(c.Subscribe(name+"-"+topic, consumer.MessageSelector{}, func(_ context.Context, all ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		for _, m := range all {
			handle(m)
		}
		return consumer.ConsumeSuccess, nil
	}))
	must(c.Start())
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
