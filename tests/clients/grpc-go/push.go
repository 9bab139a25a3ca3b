//go:build !simple

package main

import rmq "github.com/apache/rocketmq-clients/golang/v5"

// consume starts a push consumer of the topic name in the group name.
func consume(name string, listener func(*rmq.MessageView)) {
	consumer, err := rmq.NewPushConsumer(config(name),
		rmq.WithPushSubscriptionExpressions(map[string]*rmq.FilterExpression{name: rmq.SUB_ALL}),
		rmq.WithPushMessageListener(&rmq.FuncMessageListener{
			Consume: func(message *rmq.MessageView) rmq.ConsumerResult {
				listener(message)
				return rmq.SUCCESS
			}}))
	must(err)
	must(consumer.Start())
}
