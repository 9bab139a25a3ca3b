// A client with credentials, through a leader kill. test_secure in test_libraries.py describes the steps.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	"clients/compat"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func patiently(attempt func() error) {
	deadline := time.Now().Add(150 * time.Second)
	for err := attempt(); err != nil; err = attempt() {
		if time.Now().After(deadline) {
			log.Fatal(err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func main() {
	rlog.SetLogLevel("error")
	name, dir := os.Args[1], os.Getenv("CLIENT_HOME")
	servers, tls := strings.Split(os.Getenv("NAMESRV_ADDR"), ";"), strings.HasSuffix(name, "-tls")
	user := primitive.Credentials{AccessKey: "app", SecretKey: os.Getenv("CLIENT_PASSWORD"), SecurityToken: "unsigned"}
	p, err := rocketmq.NewProducer(producer.WithNameServer(servers), producer.WithGroupName(name),
		producer.WithInstanceName("producer"), producer.WithCredentials(user), compat.ProducerTLS(tls))
	must(err)
	must(p.Start())
	c, err := rocketmq.NewPushConsumer(consumer.WithNameServer(servers), consumer.WithGroupName(name),
		consumer.WithConsumeFromWhere(consumer.ConsumeFromFirstOffset), consumer.WithCredentials(user), compat.ConsumerTLS(tls))
	must(err)
	var consumed sync.Map
	must(c.Subscribe(name, consumer.MessageSelector{}, func(_ context.Context, all ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		consumed.Store(string(all[0].Body), true)
		return consumer.ConsumeSuccess, nil
	}))
	must(c.Start())
	exchange := func(phase string) {
		for n := 0; n < 7; n++ {
			text := fmt.Sprint(phase, n)
			patiently(func() error {
				_, err := p.SendSync(context.Background(), primitive.NewMessage(name, []byte(text)))
				return err
			})
			defer patiently(func() error {
				if _, found := consumed.Load(text); !found {
					return fmt.Errorf("%s was not consumed", text)
				}
				return nil
			})
		}
	}
	exchange("before")
	must(os.WriteFile(dir+"/"+name+".ready", nil, 0o600))
	patiently(func() error { _, err := os.Stat(dir + "/killed"); return err })
	exchange("after")
}
