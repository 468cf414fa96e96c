// Drains a topic with the workers of a new share group, and prints the records per second.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

var (
	bootstrap = flag.String("bootstrap", "", "address of a broker")
	topic     = flag.String("topic", "", "topic")
	group     = flag.String("group", "", "share group")
	records   = flag.Int64("records", 0, "number of records in the topic")
	fetchMax  = flag.Int("fetch-records", 500, "records per share fetch")
	workers   = flag.Int("workers", 2, "number of clients")
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func connect(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(*bootstrap))...)
	check(err)
	return client
}

func startAtEarliest(ctx context.Context) {
	request := kmsg.NewPtrIncrementalAlterConfigsRequest()
	request.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig,
		ResourceName: *group,
		Configs:      []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "share.auto.offset.reset", Value: new("earliest")}},
	}}
	_, err := request.RequestWith(ctx, connect())
	check(err)
}

func main() {
	flag.Parse()
	ctx, finish := context.WithCancel(context.Background())
	defer finish()
	startAtEarliest(ctx)
	var received atomic.Int64
	accept := func(client *kgo.Client) {
		fetches := client.PollFetches(ctx)
		if ctx.Err() != nil {
			return
		}
		check(fetches.Err())
		client.MarkAcks(kgo.AckAccept)
		if received.Add(int64(fetches.NumRecords())) >= *records {
			finish()
		}
	}

	// The clock starts when every worker has had a response, which excludes joining the group.
	var running sync.WaitGroup
	clients := make([]*kgo.Client, *workers)
	for index := range clients {
		clients[index] = connect(kgo.ConsumeTopics(*topic), kgo.ShareGroup(*group), kgo.ShareMaxRecords(int32(*fetchMax)),
			kgo.FetchMaxWait(100*time.Millisecond),
			kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) { check(results.Error()) }))
		defer clients[index].Close()
		running.Go(func() { accept(clients[index]) })
	}
	running.Wait()
	start, untimed := time.Now(), received.Load()
	for _, client := range clients {
		running.Go(func() {
			for ctx.Err() == nil {
				accept(client)
			}
			check(client.FlushAcks(context.Background()))
		})
	}
	running.Wait()
	fmt.Println(float64(received.Load()-untimed) / time.Since(start).Seconds())
}
