package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	retryDelay = time.Second
	// Messages that wait for a retry count toward this limit, so the default of 1,000 would stall the healthy ones.
	unacknowledgedMax = 20_000
)

// publishLines publishes the values of the lines KEY:VALUE on standard input to the first stream, in order.
func publishLines(a *arguments) (any, error) {
	js, err := a.connect(jetstream.WithPublishAsyncTimeout(time.Minute),
		jetstream.WithPublishAsyncErrHandler(func(_ jetstream.JetStream, _ *nats.Msg, err error) { log.Fatal(err) }))
	if err != nil {
		return nil, err
	}
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		_, value, _ := strings.Cut(lines.Text(), ":")
		if _, err := js.PublishAsync(a.stream(0), []byte(value), jetstream.WithStallWait(time.Minute)); err != nil {
			return nil, err
		}
	}
	<-js.PublishAsyncComplete()
	return nil, lines.Err()
}

// work is the worker of ../queues.py. All workers share one durable pull consumer of the first stream.
func work(a *arguments) (any, error) {
	js, err := a.connect()
	if err != nil {
		return nil, err
	}
	consumer, err := js.CreateOrUpdateConsumer(context.Background(), a.stream(0), jetstream.ConsumerConfig{
		Durable: "workers", AckPolicy: jetstream.AckExplicitPolicy, AckWait: a.ackWait, MaxDeliver: a.attempts,
		MaxAckPending: unacknowledgedMax,
	})
	if err != nil {
		return nil, err
	}
	time.Sleep(consumerPropagationDelay)
	messages := make(chan jetstream.Msg)
	if _, err := consumer.Consume(func(message jetstream.Msg) { messages <- message }); err != nil {
		return nil, err
	}
	failures := make(chan error)
	for range a.concurrency {
		go func() {
			for message := range messages {
				if err := handle(message); err != nil {
					failures <- err
				}
			}
		}()
	}
	return nil, <-failures
}

func handle(message jetstream.Msg) error {
	fields := strings.SplitN(string(message.Data()), " ", 4)
	workMs, err := strconv.Atoi(fields[1])
	if err != nil {
		return err
	}
	time.Sleep(time.Duration(workMs) * time.Millisecond)
	if _, err := fmt.Println(fields[0], time.Now().UnixMicro()); err != nil {
		return err
	}
	if fields[2] == "poison" {
		return message.NakWithDelay(retryDelay)
	}
	return message.Ack()
}
