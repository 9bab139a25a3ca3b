// Traffic of the gRPC client for Go. clients/grpc_traffic.py describes the arguments and the output.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/apache/rocketmq-clients/golang/v5/credentials"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
)

const (
	keys  = 8
	delay = 3 * time.Second
)

func main() {
	if os.Getenv("DIAL_OPTIONS") != "" {
		setDialOptions()
	}
	for _, argument := range os.Args[2:] {
		words := strings.Split(argument, ":")
		flow, senders, pause := words[0], parse(words[1]), parse(words[2])
		topic := os.Args[1] + "-" + flow
		if flow != "flood" {
			consume(topic, func(message *rmq.MessageView) { delivered(flow+"-receive", message) })
		}
		producer, err := rmq.NewProducer(config(""), rmq.WithTopics(topic),
			rmq.WithTransactionChecker(&rmq.TransactionChecker{Check: check}))
		must(err)
		must(producer.Start())
		for first := range senders {
			go func() {
				for number := first; ; number += senders {
					begun := time.Now()
					if err := send(producer, flow, topic, number); err != nil {
						report(flow+"-send", begun, number, fmt.Sprintf("failed %q", err))
						time.Sleep(50 * time.Millisecond)
					} else {
						report(flow+"-send", begun, number, "ok -")
					}
					time.Sleep(time.Duration(pause) * time.Millisecond)
				}
			}()
		}
	}
	select {}
}

// setDialOptions applies the setting that docs/reference/grpc.md recommends.
func setDialOptions() {
	connect := rmq.NewRpcClient
	rmq.NewRpcClient = func(target string, _ ...rmq.RpcClientOption) (rmq.RpcClient, error) {
		pings := keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 3 * time.Second}
		return connect(target, rmq.WithRpcClientConnOption(rmq.WithDialOptions(
			grpc.WithAuthority("quorumlog"), grpc.WithKeepaliveParams(pings))))
	}
}

func config(group string) *rmq.Config {
	login := &credentials.SessionCredentials{
		AccessKey: os.Getenv("GRPC_USER"), AccessSecret: os.Getenv("GRPC_PASSWORD")}
	return &rmq.Config{Endpoint: os.Getenv("GRPC_ADDR"), ConsumerGroup: group, Credentials: login}
}

func send(producer rmq.Producer, flow, topic string, number int) error {
	message := &rmq.Message{Topic: topic, Body: []byte(strconv.Itoa(number))}
	switch flow {
	case "ordered":
		message.SetMessageGroup(fmt.Sprint("key-", number%keys))
	case "delayed":
		message.SetDelayTimestamp(time.Now().Add(delay))
	case "transactions":
		transaction := producer.BeginTransaction()
		_, err := producer.SendWithTransaction(context.Background(), message, transaction)
		if err == nil && number%4 == 0 {
			return transaction.Commit()
		} else if err == nil && number%4 == 1 {
			return transaction.RollBack()
		}
		return err
	}
	_, err := producer.Send(context.Background(), message)
	return err
}

func check(message *rmq.MessageView) rmq.TransactionResolution {
	if delivered("check-back", message)%2 == 0 {
		return rmq.COMMIT
	}
	return rmq.ROLLBACK
}

func delivered(role string, message *rmq.MessageView) int {
	number := parse(string(message.GetBody()))
	report(role, time.Now(), number, "ok -")
	if role == "slow-receive" {
		time.Sleep(time.Minute)
	}
	return number
}

func report(role string, begun time.Time, number int, outcome string) {
	fmt.Println("event", role, begun.UnixMilli(), time.Now().UnixMilli(), number, outcome)
}

func parse(text string) int {
	number, err := strconv.Atoi(text)
	must(err)
	return number
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
