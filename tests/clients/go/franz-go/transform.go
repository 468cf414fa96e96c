package main

import (
	"bytes"
	"context"
	"time"

	"corelog/clients/line"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// offsetsHook reports the step between sending the offsets and committing, because franz-go does both in one call.
type offsetsHook struct{}

func (offsetsHook) OnBrokerRead(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, err error) {
	if key == kmsg.TxnOffsetCommit.Int16() && err == nil {
		line.Step("offsets-sent")
	}
}

func (franz) Transform(brokers []string, source, destination, name string) error {
	session, err := kgo.NewGroupTransactSession(
		kgo.SeedBrokers(brokers...),
		kgo.TransactionalID(name),
		kgo.ConsumerGroup(name),
		kgo.InstanceID(name),
		kgo.ConsumeTopics(source),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.WithHooks(offsetsHook{}),
	)
	if err != nil {
		return err
	}
	ctx := context.Background()
	// Abort the previous worker's transaction now. Its pending offsets would block the first poll until it times out.
	if _, _, err := session.Client().ProducerID(ctx); err != nil {
		return err
	}
	for {
		fetches := session.PollRecords(ctx, 10)
		for _, failure := range fetches.Errors() {
			if !isRejoining(failure.Err) {
				return failure.Err
			}
		}
		if fetches.NumRecords() == 0 {
			continue
		}
		if err := session.Begin(); err != nil {
			return err
		}
		line.Step("consumed")
		var results []*kgo.Record
		for _, record := range fetches.Records() {
			results = append(results, &kgo.Record{Topic: destination, Partition: record.Partition, Key: record.Key, Value: bytes.ToUpper(record.Value)})
		}
		isProduced := session.ProduceSync(ctx, results...).FirstErr() == nil
		isCommitted, err := session.End(ctx, kgo.TransactionEndTry(line.Step("produced") != "abort" && isProduced))
		if err != nil {
			return err
		}
		if isCommitted {
			line.Step("committed")
		} else {
			line.Step("aborted")
		}
	}
}
