package main

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"flag"
	"fmt"
	"log"
	mathrand "math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Time allowed after the run ends to send, acknowledge and consume the remaining records.
const grace = 15 * time.Second

var (
	rate     = flag.Float64("rate", 0, "records per second of all producers; 0 means unlimited")
	peak     = flag.Float64("peak", 1, "factor applied to the rate during the middle third of the duration")
	warmUp   = flag.Duration("warm-up", 0, "how long to publish before the measurement starts")
	lingerMs = flag.Int("linger-ms", 5, "how long a producer waits to fill a batch")
	buffered = flag.Int("buffered", 20_000, "maximum number of unacknowledged records of all producers")

	setupTimeout = flag.Duration("setup-timeout", 90*time.Second, "time allowed to create a topic or to join a group")
)

// schedule holds the times of a run as offsets from its start.
type schedule struct {
	start             time.Time
	measuredFrom, end time.Duration
}

func (s *schedule) now() time.Duration { return time.Since(s.start) }

func (s *schedule) isMeasured(at time.Duration) bool { return at >= s.measuredFrom && at < s.end }

// next returns the scheduled send time of a producer's record that follows the one at `due`.
func (s *schedule) next(due time.Duration) time.Duration {
	interval := float64(time.Second) * float64(*producers) / *rate
	if third := *duration / 3; due >= s.measuredFrom+third && due < s.end-third {
		interval /= *peak
	}
	return due + time.Duration(interval)
}

// arrivals collects the acknowledgements of all producers, or the records of the consumer.
type arrivals struct {
	sync.Mutex
	*schedule
	// By the second in which the record was due.
	latencies               [][]time.Duration
	total, measured, errors int
	firstError              string
}

// add records the outcome of one record. A failed record also has a latency, so that failures cannot lower a percentile.
func (a *arrivals) add(due time.Duration, err error) {
	now := a.now()
	a.Lock()
	defer a.Unlock()
	if a.isMeasured(due) {
		second := int((due - a.measuredFrom) / time.Second)
		for len(a.latencies) <= second {
			a.latencies = append(a.latencies, nil)
		}
		a.latencies[second] = append(a.latencies[second], now-due)
	}
	if err != nil {
		if a.errors++; a.errors == 1 {
			a.firstError = err.Error()
		}
		return
	}
	a.total++
	if a.isMeasured(now) {
		a.measured++
	}
}

func (a *arrivals) count() int {
	a.Lock()
	defer a.Unlock()
	return a.total
}

func (a *arrivals) percentilesUs() map[string]int64 {
	return percentilesUs(slices.Concat(a.latencies...))
}

// timelineUs returns the percentiles of each second.
func (a *arrivals) timelineUs() (timeline []map[string]int64) {
	for _, latencies := range a.latencies {
		timeline = append(timeline, percentilesUs(latencies))
	}
	return timeline
}

func percentilesUs(latencies []time.Duration) map[string]int64 {
	if len(latencies) == 0 {
		return nil
	}
	slices.Sort(latencies)
	at := func(quantile float64) int64 {
		return latencies[int(quantile*float64(len(latencies)-1))].Microseconds()
	}
	return map[string]int64{"p50": at(0.5), "p99": at(0.99), "p999": at(0.999), "max": at(1)}
}

// keyed publishes records with random keys through the client's default partitioner. With a rate, latency is measured
// from each record's scheduled send time, so it includes the time that a producer was blocked.
func keyed() map[string]any {
	times := &schedule{measuredFrom: *warmUp, end: *warmUp + *duration}
	acks, reads := &arrivals{schedule: times}, &arrivals{schedule: times}
	setup, cancelSetup := context.WithTimeout(ctx, *setupTimeout)
	defer cancelSetup()
	clients := make([]*kgo.Client, *producers)
	for index := range clients {
		clients[index] = connect(kgo.DefaultProduceTopic(*topic), kgo.ProducerBatchCompression(kgo.NoCompression()),
			kgo.ProducerLinger(time.Duration(*lingerMs)*time.Millisecond), kgo.MaxBufferedRecords(max(1, *buffered / *producers)),
			// Without this option, an unresponsive broker would keep the run from ending.
			kgo.AllowIdempotentProduceCancellation())
		for _, _, err := clients[index].ProducerID(setup); err != nil; _, _, err = clients[index].ProducerID(setup) {
			retry(setup, err)
		}
	}
	var consumer *kgo.Client
	if *group != "" {
		consumer = joinConsumerGroup(setup)
		defer consumer.Close()
	}
	times.start = time.Now()
	running, cancel := context.WithTimeout(ctx, times.end+grace)
	defer cancel()
	var producing, consuming sync.WaitGroup
	for index, client := range clients {
		producing.Go(func() { produce(running, client, index, acks) })
	}
	if consumer != nil {
		consuming.Go(func() {
			for running.Err() == nil {
				consumer.PollFetches(running).EachRecord(func(record *kgo.Record) {
					reads.add(time.Duration(binary.LittleEndian.Uint64(record.Value)), nil)
				})
			}
		})
	}
	producing.Wait()
	for consumer != nil && reads.count() < acks.count() && running.Err() == nil {
		time.Sleep(time.Millisecond)
	}
	cancel()
	consuming.Wait()
	result := map[string]any{
		"records_per_s": float64(acks.measured) / duration.Seconds(), "ack_us": acks.percentilesUs(),
		"acknowledged": acks.total, "elapsed_s": times.now().Seconds(), "errors": acks.errors, "first_error": acks.firstError,
		"started_at_s": float64(times.start.Add(*warmUp).UnixMilli()) / 1e3, "ack_timeline_us": acks.timelineUs(),
	}
	if consumer != nil {
		result["round_trip_us"], result["unseen_records"] = reads.percentilesUs(), max(0, acks.total-reads.total)
	}
	return result
}

// produce runs one producer and returns when all its records have been acknowledged or have failed.
func produce(running context.Context, client *kgo.Client, index int, acks *arrivals) {
	value := make([]byte, *size)
	rand.Read(value)
	var pending sync.WaitGroup
	defer pending.Wait()
	var due time.Duration
	if *rate > 0 {
		// The producers take turns instead of sending at the same instant.
		due = time.Duration(float64(time.Second) * float64(index) / *rate)
	}
	for due < acks.end {
		time.Sleep(due - acks.now())
		record := &kgo.Record{Key: strconv.AppendInt(nil, mathrand.Int64N(int64(*keys)), 10), Value: value}
		if *group != "" {
			record.Value = slices.Clone(value)
			binary.LittleEndian.PutUint64(record.Value, uint64(due))
		}
		scheduled := due
		pending.Add(1)
		client.Produce(running, record, func(_ *kgo.Record, err error) {
			acks.add(scheduled, err)
			pending.Done()
		})
		if *buffered == 1 {
			// Otherwise the next record's latency would include the wait for this one.
			pending.Wait()
		}
		if *rate > 0 {
			due = acks.next(due)
		} else {
			due = acks.now()
		}
	}
}

// joinConsumerGroup returns the only member of the group once it has been assigned the partitions. The member reads
// the records published after this call and commits its offsets at the client's default interval.
func joinConsumerGroup(setup context.Context) *kgo.Client {
	ends := map[int32]kgo.Offset{}
	endOffsets(setup, connect()).Each(func(end kadm.ListedOffset) { ends[end.Partition] = kgo.NewOffset().At(end.Offset) })
	assigned := make(chan struct{})
	signal := sync.OnceFunc(func() { close(assigned) })
	client := connect(kgo.ConsumeTopics(*topic), kgo.ConsumerGroup(*group),
		kgo.AdjustFetchOffsetsFn(func(_ context.Context, offsets map[string]map[int32]kgo.Offset) (map[string]map[int32]kgo.Offset, error) {
			defer signal()
			for partition := range offsets[*topic] {
				offsets[*topic][partition] = ends[partition]
			}
			return offsets, nil
		}))
	select {
	case <-assigned:
	case <-setup.Done():
		log.Fatalf("group %s received no partitions within %v", *group, *setupTimeout)
	}
	return client
}

// retry pauses before another attempt, or exits with `err` if the time for the setup has run out.
func retry(setup context.Context, err error) {
	if setup.Err() != nil {
		log.Fatalf("topic %s was not ready within %v: %v", *topic, *setupTimeout, err)
	}
	time.Sleep(50 * time.Millisecond)
}

// endOffsets waits until every partition has a leader that returns its end offset.
func endOffsets(setup context.Context, client *kgo.Client) kadm.ListedOffsets {
	for {
		// A request for thousands of partitions is expensive, so the pause grows with its duration.
		start := time.Now()
		ends, err := kadm.NewClient(client).ListEndOffsets(setup, *topic)
		if err == nil {
			err = ends.Error()
		}
		if found := len(ends[*topic]); err == nil && found != *partitions {
			err = fmt.Errorf("%d of %d partitions exist", found, *partitions)
		}
		if err == nil {
			return ends
		}
		time.Sleep(min(3*time.Since(start), time.Second))
		retry(setup, err)
	}
}

// create creates the topic and measures the time until every partition has a leader that responds. With --records=1,
// it also measures the time until every partition has acknowledged a record, unless that takes another minute.
// In the mode wait, the topic exists already.
func create() map[string]any {
	setup, cancel := context.WithTimeout(ctx, *setupTimeout)
	defer cancel()
	client := connect(kgo.MetadataMinAge(250*time.Millisecond), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.AllowIdempotentProduceCancellation())
	start := time.Now()
	if *mode == "create" {
		admin := kadm.NewClient(client)
		admin.SetTimeoutMillis(int32(setupTimeout.Milliseconds()))
		_, err := admin.CreateTopic(setup, int32(*partitions), -1, topicSettings(), *topic)
		check(err)
	}
	endOffsets(setup, client)
	result := map[string]any{"ready_s": time.Since(start).Seconds()}
	if *records > 0 {
		first := make([]*kgo.Record, *partitions)
		for partition := range first {
			first[partition] = &kgo.Record{Topic: *topic, Partition: int32(partition), Value: make([]byte, *size)}
		}
		writing, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		if err := client.ProduceSync(writing, first...).FirstErr(); writing.Err() == nil {
			check(err)
			result["written_s"] = time.Since(start).Seconds()
		}
	}
	return result
}
