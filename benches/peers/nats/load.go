package main

import (
	"encoding/binary"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	// Time allowed after the run ends to send scheduled records and receive their acks.
	grace = 10 * time.Second
	// The histogram covers up to one hour, in microseconds, with three significant digits.
	latencyUsMax = 3_600_000_000
	digits       = 3
	// USER_HZ, the unit of CPU time in /proc.
	ticksPerS = 100
)

// times is the schedule of a run. A record's first eight bytes hold its scheduled send time relative to start.
type times struct{ start, measuredFrom, end time.Time }

func (t *times) isMeasured(at time.Time) bool { return !at.Before(t.measuredFrom) && at.Before(t.end) }

func (t *times) due(record []byte) time.Time {
	return t.start.Add(time.Duration(binary.LittleEndian.Uint64(record)))
}

// stats collects results from several goroutines.
type stats struct {
	sync.Mutex
	latencies *hdrhistogram.Histogram
	records   int64
	// Like records, but includes those that were scheduled during the warm-up, as the franz-go generator does.
	arrivals   int64
	errors     int64
	firstError string
}

func newStats() *stats {
	return &stats{latencies: hdrhistogram.New(1, latencyUsMax, digits)}
}

func (f *stats) fail(message string, records int64) {
	f.Lock()
	defer f.Unlock()
	f.errors += records
	if f.firstError == "" {
		f.firstError = message
	}
}

// arrived counts a record and measures its latency from the scheduled send time.
func (f *stats) arrived(t *times, due time.Time, isScheduled bool) {
	now := time.Now()
	f.Lock()
	defer f.Unlock()
	if t.isMeasured(now) {
		f.arrivals++
		if !isScheduled || t.isMeasured(due) {
			f.records++
		}
	}
	if t.isMeasured(due) {
		_ = f.latencies.RecordValue(min(max(now.Sub(due).Microseconds(), 1), latencyUsMax))
	}
}

func (f *stats) summary() map[string]int64 {
	at := f.latencies.ValueAtQuantile
	return map[string]int64{"p50": at(50), "p99": at(99), "p999": at(99.9), "max": f.latencies.Max()}
}

func publish(a *arguments) (any, error) { return load(a, nil) }

// roundTrip publishes and consumes in one process to measure end-to-end latency.
func roundTrip(a *arguments) (any, error) {
	consumers, err := a.consumers(jetstream.DeliverNewPolicy)
	if err != nil {
		return nil, err
	}
	seen := newStats()
	var measured atomic.Pointer[times]
	for _, consumer := range consumers {
		consuming, err := consumer.Consume(func(message jetstream.Msg) {
			if t := measured.Load(); t != nil {
				seen.arrived(t, t.due(message.Data()), true)
			}
		})
		if err != nil {
			return nil, err
		}
		defer consuming.Stop()
	}
	result, err := load(a, &measured)
	if err != nil {
		return nil, err
	}
	seenCount := func() int64 { seen.Lock(); defer seen.Unlock(); return seen.latencies.TotalCount() }
	acknowledged := result["acknowledged_measured"].(int64)
	for deadline := time.Now().Add(grace); seenCount() < acknowledged && time.Now().Before(deadline); {
		time.Sleep(time.Millisecond)
	}
	seen.Lock()
	defer seen.Unlock()
	result["round_trip_us"] = seen.summary()
	result["unseen_records"] = max(acknowledged-seen.latencies.TotalCount(), 0)
	return result, nil
}

// load runs the producers. If reader is not nil, it receives the schedule before the first record is sent.
func load(a *arguments, reader *atomic.Pointer[times]) (map[string]any, error) {
	servers, err := watch(a.brokerPids)
	if err != nil {
		return nil, err
	}
	var t times
	all := newStats()
	producers := make([]*producer, a.producers)
	for index := range producers {
		if producers[index], err = newProducer(a, &t, all, index); err != nil {
			return nil, err
		}
	}
	t.start = time.Now()
	t.measuredFrom = t.start.Add(time.Duration(a.warmUpSeconds) * time.Second)
	t.end = t.measuredFrom.Add(time.Duration(a.seconds) * time.Second)
	if reader != nil {
		reader.Store(&t)
	}
	var running sync.WaitGroup
	for _, p := range producers {
		running.Go(p.run)
	}
	time.Sleep(time.Until(t.measuredFrom))
	cpuBefore, ownBefore := servers.cpuS(), ownCPUS()
	time.Sleep(time.Until(t.end))
	cpuS, rssMB, ownS := servers.cpuS()-cpuBefore, servers.rssMB(), ownCPUS()-ownBefore
	running.Wait()
	all.Lock()
	defer all.Unlock()
	seconds := float64(a.seconds)
	mb := float64(all.records) * float64(a.recordBytes) / 1e6
	if all.arrivals == 0 {
		return nil, fmt.Errorf("nothing was acknowledged; the first error: %s", all.firstError)
	}
	return map[string]any{
		"partitions": a.partitions, "producers": a.producers, "record_bytes": a.recordBytes, "in_flight": a.inFlight,
		"scheduled_records_per_s": a.rate, "seconds": seconds, "records": all.records,
		"records_per_s": float64(all.records) / seconds, "mb_per_s": mb / seconds, "ack_us": all.summary(),
		"errors": all.errors, "first_error": all.firstError, "acknowledged_measured": all.latencies.TotalCount(),
		"durability": "synced on a majority of the replicas", "arrivals": all.arrivals, "broker_cpu_s": cpuS,
		"broker_cpu_s_per_gb": cpuS / max(mb/1e3, 1e-9), "broker_rss_mb": rssMB, "generator_cpu_s": ownS,
	}, nil
}

// producer publishes to the streams round-robin over one connection.
type producer struct {
	*arguments
	times *times
	stats *stats
	js    jetstream.JetStream
	next  int
	// Semaphore with one entry per unacknowledged record.
	pending chan struct{}
}

func newProducer(a *arguments, t *times, all *stats, index int) (*producer, error) {
	p := &producer{arguments: a, times: t, stats: all, next: index * a.partitions / a.producers}
	p.pending = make(chan struct{}, a.inFlight)
	acknowledged := func(_ jetstream.JetStream, message *nats.Msg, _ *jetstream.PubAck) {
		all.arrived(t, t.due(message.Data), a.rate > 0)
		<-p.pending
	}
	failed := func(_ jetstream.JetStream, _ *nats.Msg, err error) {
		all.fail(err.Error(), 1)
		<-p.pending
	}
	// The producer limits in-flight records itself, so the client's limit is never reached.
	var err error
	p.js, err = a.connect(jetstream.WithPublishAsyncAckHandler(acknowledged), jetstream.WithPublishAsyncErrHandler(failed),
		jetstream.WithPublishAsyncMaxPending(2*a.inFlight))
	return p, err
}

// after returns the scheduled send time of the record that follows the one at due.
func (p *producer) after(due time.Time) time.Time {
	interval := float64(time.Second) * float64(p.producers) / p.rate
	third := p.times.end.Sub(p.times.measuredFrom) / 3
	if !due.Before(p.times.measuredFrom.Add(third)) && due.Before(p.times.end.Add(-third)) {
		interval /= p.peak
	}
	return due.Add(time.Duration(interval))
}

func (p *producer) run() {
	deadline := p.times.end.Add(grace)
	timeout := time.NewTimer(time.Until(deadline))
	defer timeout.Stop()
	for due := p.times.start; ; {
		if p.rate > 0 {
			due = p.after(due)
			time.Sleep(time.Until(due))
		} else {
			due = time.Now()
		}
		if !due.Before(p.times.end) {
			break
		}
		select {
		case p.pending <- struct{}{}:
		case <-timeout.C:
			for ; p.rate > 0 && due.Before(p.times.end); due = p.after(due) {
				p.stats.fail("records could not be sent in time", 1)
			}
			return
		}
		if p.rate == 0 {
			due = time.Now()
		}
		p.send(due)
	}
	for len(p.pending) > 0 && time.Now().Before(deadline) {
		time.Sleep(time.Millisecond)
	}
	if lost := len(p.pending); lost > 0 {
		p.stats.fail("records were not acknowledged", int64(lost))
	}
}

func (p *producer) send(due time.Time) {
	record := make([]byte, p.recordBytes)
	binary.LittleEndian.PutUint64(record, uint64(due.Sub(p.times.start)))
	subject := p.stream(p.next)
	p.next = (p.next + 1) % p.partitions
	if _, err := p.js.PublishAsync(subject, record); err != nil {
		p.stats.fail(err.Error(), 1)
		<-p.pending
	}
}

func (p processes) cpuS() float64 {
	var ticks float64
	for _, pid := range p {
		text, _ := os.ReadFile("/proc/" + pid + "/stat")
		// Skip the command name, which may contain spaces and parentheses.
		fields := strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:]))
		for _, field := range fields[min(11, len(fields)):min(13, len(fields))] {
			count, _ := strconv.ParseFloat(field, 64)
			ticks += count
		}
	}
	return ticks / ticksPerS
}

func (p processes) rssMB() float64 {
	var mb float64
	for _, pid := range p {
		text, _ := os.ReadFile("/proc/" + pid + "/status")
		for line := range strings.Lines(string(text)) {
			if fields := strings.Fields(line); len(fields) > 1 && fields[0] == "VmRSS:" {
				kib, _ := strconv.ParseFloat(fields[1], 64)
				mb += kib * 1024 / 1e6
			}
		}
	}
	return mb
}

func ownCPUS() float64 {
	var used syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &used) != nil {
		return 0
	}
	return time.Duration(used.Utime.Nano() + used.Stime.Nano()).Seconds()
}
