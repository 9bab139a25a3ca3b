//go:build simple

package main

import (
	"context"
	"log"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
)

// consume starts a simple consumer of the topic name in the group name. Version 5.1.2 has no push
// consumer, and no default for the time of a poll.
func consume(name string, listener func(*rmq.MessageView)) {
	consumer, err := rmq.NewSimpleConsumer(config(name), rmq.WithAwaitDuration(5*time.Second),
		rmq.WithSubscriptionExpressions(map[string]*rmq.FilterExpression{name: rmq.SUB_ALL}))
	must(err)
	must(consumer.Start())
	go func() {
		for {
			messages, err := consumer.Receive(context.Background(), 32, 15*time.Second)
			if err != nil {
				log.Print(err)
				time.Sleep(50 * time.Millisecond)
			}
			for _, message := range messages {
				listener(message)
				if err := consumer.Ack(context.Background(), message); err != nil {
					log.Print(err)
				}
			}
		}
	}()
}
