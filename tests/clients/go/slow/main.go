// A push consumer with default settings that prints each body as JSON until its input closes. The
// body "slow" takes 30 s, and the body "work" 12 ms. The arguments are the name servers, a topic, a
// group, the kind "push", "orderly" or "broadcasting", and the tags.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

func main() {
	rlog.SetLogLevel("warn")
	options := []consumer.Option{
		consumer.WithNameServer(strings.Split(os.Args[1], ";")), consumer.WithGroupName(os.Args[3])}
	switch os.Args[4] {
	case "orderly":
		options = append(options, consumer.WithConsumerOrder(true))
	case "broadcasting":
		options = append(options, consumer.WithConsumerModel(consumer.BroadCasting))
	}
	c, err := rocketmq.NewPushConsumer(options...)
	must(err)
	tags := consumer.MessageSelector{Type: consumer.TAG, Expression: os.Args[5]}
	must(c.Subscribe(os.Args[2], tags, func(_ context.Context, all ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		for _, m := range all {
			switch string(m.Body) {
			case "slow":
				time.Sleep(30 * time.Second)
			case "work":
				time.Sleep(12 * time.Millisecond)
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
