package main

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	_ "modernc.org/sqlite"
)

func readTopicID(client *kgo.Client) ([16]byte, error) {
	request := kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: new("payments")}}}
	response, err := request.RequestWith(context.Background(), client)
	if err != nil {
		return [16]byte{}, err
	}
	return response.Topics[0].TopicID, kerr.ErrorForCode(response.Topics[0].ErrorCode)
}

func book(db *sql.DB, record *kgo.Record, topicID [16]byte) kgo.AckStatus {
	id := fmt.Sprintf("%x-%d-%d", topicID, record.Partition, record.Offset)
	for _, header := range record.Headers {
		if header.Key == "corelog.message-id" && len(header.Value) > 0 {
			id = string(header.Value)
		}
	}
	amount, err := strconv.Atoi(string(record.Value))
	if err != nil {
		return kgo.AckReject
	}
	if id == "payment-1" && record.DeliveryCount() == 1 {
		fmt.Printf("%s: simulated outage\n", id)
		return kgo.AckRelease
	}
	result, err := db.Exec("INSERT OR IGNORE INTO ledger VALUES (?, ?, ?)", id, string(record.Key), amount)
	if err != nil {
		fmt.Printf("%s: %v\n", id, err)
		return kgo.AckRelease
	}
	if rows, _ := result.RowsAffected(); rows == 1 {
		fmt.Printf("%s: booked\n", id)
	} else {
		fmt.Printf("%s: duplicate\n", id)
	}
	return kgo.AckAccept
}

func main() {
	db, err := sql.Open("sqlite", "ledger.db")
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	db.SetMaxOpenConns(1) // SQLite has one writer.
	_, err = db.Exec("CREATE TABLE IF NOT EXISTS ledger (id TEXT PRIMARY KEY, account TEXT, amount INTEGER)")
	if err != nil {
		log.Fatal(err)
	}

	brokers := cmp.Or(os.Getenv("CORELOG_BOOTSTRAP"), "127.0.0.1:9092")
	client, err := kgo.NewClient(
		kgo.SeedBrokers(strings.Split(brokers, ",")...),
		kgo.ShareGroup("ledger"),
		kgo.ConsumeTopics("payments"),
		// The records of a fetch share one lease of 30 seconds. Lower this if they are slow to process.
		kgo.ShareMaxRecords(16),
		kgo.ShareMaxRecordsStrict(),
	)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	topicID, err := readTopicID(client)
	if err != nil {
		log.Fatal(err)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	for ctx.Err() == nil {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			log.Print(err)
		}
		var jobs sync.WaitGroup
		for _, record := range fetches.Records() {
			jobs.Go(func() { record.Ack(book(db, record, topicID)) })
		}
		// The next poll accepts every record that has no Ack yet, even if its job then fails.
		jobs.Wait()
		if err := client.FlushAcks(ctx); err != nil {
			log.Print(err)
		}
	}
}
