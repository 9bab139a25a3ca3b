// A push consumer with default settings that prints each body as JSON until its input closes. The
// body "slow" takes 30 s. The arguments are a name server and a topic.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

func main() {
	rlog.SetLogLevel("warn")
	c, err := rocketmq.NewPushConsumer(consumer.WithNameServer(os.Args[1:2]), consumer.WithGroupName("filters"))
	must(err)
	must(c.Subscribe(os.Args[2], consumer.MessageSelector{}, func(_ context.Context, all ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		for _, m := range all {
			if string(m.Body) == "slow" {
				time.Sleep(30 * time.Second)
			}
			fmt.Printf("{\"body\": %q}\n", m.Body)
		}
		return consumer.ConsumeSuccess, nil
	}))
	must(c.Start())
	fmt.Println(`{"started": true}`)
	_, _ = io.Copy(io.Discard, os.Stdin)
	fmt.Println(`{"done": true}`)
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
