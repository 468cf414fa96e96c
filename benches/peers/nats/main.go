// Command nats is the equivalent of `corelog bench` for NATS JetStream, built on the official client. It uses the same
// schedules, latency accounting and output fields. Records are sent individually because the client does not batch, and
// each partition is a stream with its own replica group.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// arguments mirrors the flags of `corelog bench`.
type arguments struct {
	bootstrap     string
	topic         string
	partitions    int
	producers     int
	recordBytes   int
	inFlight      int
	replicas      int
	maxBytes      int64
	rate          float64
	peak          float64
	seconds       int
	warmUpSeconds int
	brokerPids    string
	concurrency   int
	attempts      int
	ackWait       time.Duration
}

func main() {
	log.SetFlags(0)
	commands := map[string]func(*arguments) (any, error){
		"create": create, "delete": remove, "publish": publish, "round-trip": roundTrip, "consume": consume,
		"failover": failover, "publish-lines": publishLines, "work": work,
	}
	if len(os.Args) < 2 || commands[os.Args[1]] == nil {
		log.Fatal("usage: nats create|delete|publish|round-trip|consume|failover|publish-lines|work [--help]")
	}
	var a arguments
	flags := flag.NewFlagSet(os.Args[1], flag.ExitOnError)
	flags.StringVar(&a.bootstrap, "bootstrap", "127.0.0.1:4222", "comma-separated server addresses")
	flags.StringVar(&a.topic, "topic", "load", "stream name prefix")
	flags.IntVar(&a.partitions, "partitions", 1, "number of streams")
	flags.IntVar(&a.producers, "producers", 1, "number of producers, one connection each")
	flags.IntVar(&a.recordBytes, "record-bytes", 1000, "record size in bytes")
	flags.IntVar(&a.inFlight, "in-flight", 400, "maximum unacknowledged records per producer")
	flags.Float64Var(&a.rate, "rate", 0, "total records per second; 0 means unlimited")
	flags.Float64Var(&a.peak, "peak", 1, "factor applied to the rate during the middle third of the measurement")
	flags.IntVar(&a.replicas, "replicas", 3, "replicas per stream")
	flags.Int64Var(&a.maxBytes, "max-bytes", -1, "size above which a stream deletes its oldest records")
	flags.IntVar(&a.seconds, "seconds", 10, "measurement duration")
	flags.IntVar(&a.warmUpSeconds, "warm-up-seconds", 2, "warm-up duration")
	flags.StringVar(&a.brokerPids, "broker-pid", "", "comma-separated server PIDs")
	flags.IntVar(&a.concurrency, "concurrency", 1, "handlers of a worker")
	flags.IntVar(&a.attempts, "attempts", 3, "deliveries of a message that fails")
	flags.DurationVar(&a.ackWait, "ack-wait", 0, "time until an unacknowledged message is redelivered; 0 means the server's default")
	_ = flags.Parse(os.Args[2:])
	if a.partitions < 1 || a.producers < 1 || a.recordBytes < 8 || a.inFlight < 1 || a.seconds < 1 || a.peak <= 0 || a.rate < 0 {
		log.Fatal("counts, --peak and --seconds must be positive, --rate must not be negative, and --record-bytes must be at least 8")
	}
	result, err := commands[os.Args[1]](&a)
	if err != nil {
		log.Fatal(err)
	}
	if err := json.NewEncoder(os.Stdout).Encode(result); err != nil {
		log.Fatal(err)
	}
}

func (a *arguments) stream(partition int) string { return fmt.Sprintf("%s-%d", a.topic, partition) }

func (a *arguments) connect(options ...jetstream.JetStreamOpt) (jetstream.JetStream, error) {
	connection, err := nats.Connect(a.bootstrap, nats.MaxReconnects(-1), nats.ReconnectWait(50*time.Millisecond))
	if err != nil {
		return nil, err
	}
	return jetstream.New(connection, options...)
}

// create creates file-backed streams.
func create(a *arguments) (any, error) {
	js, err := a.connect()
	if err != nil {
		return nil, err
	}
	for partition := range a.partitions {
		name := a.stream(partition)
		config := jetstream.StreamConfig{
			Name: name, Subjects: []string{name}, Storage: jetstream.FileStorage, Replicas: a.replicas, MaxBytes: a.maxBytes,
		}
		// A cluster without a leader does not respond, so the request keeps the client's short default timeout.
		if _, err := js.CreateOrUpdateStream(context.Background(), config); err != nil {
			return nil, fmt.Errorf("stream %s: %w", name, err)
		}
	}
	return map[string]int{"partitions": a.partitions}, nil
}

func remove(a *arguments) (any, error) {
	js, err := a.connect()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for partition := range a.partitions {
		if err := js.DeleteStream(ctx, a.stream(partition)); err != nil {
			return nil, fmt.Errorf("stream %s: %w", a.stream(partition), err)
		}
	}
	return map[string]int{"partitions": a.partitions}, nil
}

// A new consumer takes time to propagate to all servers. Requests sent earlier may be lost.
const consumerPropagationDelay = 500 * time.Millisecond

// consumers creates one consumer per stream.
func (a *arguments) consumers(from jetstream.DeliverPolicy) ([]jetstream.Consumer, error) {
	js, err := a.connect()
	if err != nil {
		return nil, err
	}
	result := make([]jetstream.Consumer, a.partitions)
	for partition := range result {
		config := jetstream.OrderedConsumerConfig{DeliverPolicy: from}
		if result[partition], err = js.OrderedConsumer(context.Background(), a.stream(partition), config); err != nil {
			return nil, fmt.Errorf("reading stream %s: %w", a.stream(partition), err)
		}
	}
	time.Sleep(consumerPropagationDelay)
	return result, nil
}

// consume reads every stream from its first record to its current end.
func consume(a *arguments) (any, error) {
	consumers, err := a.consumers(jetstream.DeliverAllPolicy)
	if err != nil {
		return nil, err
	}
	servers, err := watch(a.brokerPids)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Duration(a.seconds)*time.Second)
	defer cancel()
	counts := make([]uint64, a.partitions)
	failures := make([]error, a.partitions)
	before, start := servers.cpuS(), time.Now()
	var readers sync.WaitGroup
	for partition, consumer := range consumers {
		readers.Go(func() { counts[partition], failures[partition] = read(ctx, consumer) })
	}
	readers.Wait()
	elapsed := time.Since(start).Seconds()
	var records uint64
	for partition := range counts {
		if failures[partition] != nil {
			return nil, failures[partition]
		}
		records += counts[partition]
	}
	mb := float64(records) * float64(a.recordBytes) / 1e6
	return map[string]any{
		"records": records, "seconds": elapsed, "records_per_s": float64(records) / elapsed, "mb_per_s": mb / elapsed,
		"reached_end": ctx.Err() == nil, "broker_cpu_s_per_gb": (servers.cpuS() - before) / max(mb/1e3, 1e-9),
		"broker_rss_mb": servers.rssMB(),
	}, nil
}

func read(ctx context.Context, consumer jetstream.Consumer) (records uint64, err error) {
	if consumer.CachedInfo().NumPending == 0 {
		return 0, nil
	}
	messages, err := consumer.Messages(jetstream.PullMaxMessages(10_000))
	if err != nil {
		return 0, err
	}
	defer messages.Stop()
	for {
		message, err := messages.Next(jetstream.NextContext(ctx))
		if ctx.Err() != nil {
			return records, nil
		}
		if err != nil {
			return records, err
		}
		records++
		metadata, err := message.Metadata()
		if err != nil || metadata.NumPending == 0 {
			return records, err
		}
	}
}

// failover waits for a line on stdin, then publishes one record to every stream and retries until all are acknowledged.
func failover(a *arguments) (any, error) {
	js, err := a.connect()
	if err != nil {
		return nil, err
	}
	publishToAll := func() {
		var publishers sync.WaitGroup
		for partition := range a.partitions {
			publishers.Go(func() {
				for !tryPublish(js, a.stream(partition)) {
					time.Sleep(10 * time.Millisecond)
				}
			})
		}
		publishers.Wait()
	}
	publishToAll()
	fmt.Println("ready")
	if _, err := bufio.NewReader(os.Stdin).ReadString('\n'); err != nil {
		return nil, err
	}
	start := time.Now()
	publishToAll()
	return map[string]float64{"seconds": time.Since(start).Seconds()}, nil
}

func tryPublish(js jetstream.JetStream, subject string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
	defer cancel()
	_, err := js.Publish(ctx, subject, []byte("after"), jetstream.WithRetryAttempts(0))
	return err == nil
}

// processes holds the server PIDs to monitor through /proc.
type processes []string

func watch(pids string) (processes, error) {
	result := processes(strings.FieldsFunc(pids, func(r rune) bool { return r == ',' }))
	for _, pid := range result {
		if _, err := os.Stat("/proc/" + pid); err != nil {
			return nil, fmt.Errorf("process %s (--broker-pid): %w", pid, err)
		}
	}
	return result, nil
}
