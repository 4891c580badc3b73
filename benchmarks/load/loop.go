package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"
)

// drainLimit bounds how long the last requests may take once no more are sent.
const drainLimit = 10 * time.Second

// startInterval is the mean time between the first requests of callers. So 1,000 leases cover one period of renewals.
const startInterval = renewedTTL * time.Second / 3 / 1000

// scatter is a prime that puts keys of similar popularity far apart.
const scatter = 7919

var errSliceEnded = errors.New("the slice has ended before the request")

type workload struct {
	kind                                  kind
	callers, connections, keys, valueSize int
	touched                               int
	keyspace, bucket, metadata, owners    string
	warmup, measured, pause               time.Duration
	untuned, popular                      bool
	lean                                  bool // For get: see lean.go.
}

// A kind of load says how many of a hundred requests are puts, and how the others read.
type kind struct {
	putsInHundred int
	serializable  bool
	hasLease      bool
	request       func(c *caller, l *loop, key string) error // Another request in place of all these.
}

var kinds = map[string]kind{
	"put":              {putsInHundred: 100},
	"get":              {},
	"serializable-get": {serializable: true},
	"mix":              {putsInHundred: 10},
	"txn":              {request: (*caller).putIfExists},
	"previous":         {request: (*caller).putAndDelete},
	"five-puts":        {request: (*caller).putFive},
	"clear":            {request: (*caller).clearAndPut},
	"transact":         {request: (*caller).transact},
	"stm":              {request: (*caller).transactWithSTM},
	"lock":             {request: (*caller).lock, hasLease: true},
	"renew":            {request: (*caller).renew, hasLease: true},
}

type report struct {
	Operations  int     `json:"operations"` // Answered within the measured time.
	Answered    int     `json:"answered"`   // All answered requests, including those outside the measured time.
	Seconds     float64 `json:"seconds"`
	P50         int64   `json:"p50_us"`
	P90         int64   `json:"p90_us"`
	P99         int64   `json:"p99_us"`
	Max         int64   `json:"max_us"`
	ClientCPU   int64   `json:"client_cpu_us"`
	Connections int     `json:"connections"`
	Failure     string  `json:"failure"` // The first reply that was not what it has to be; empty if all were.
}

const (
	warming int32 = iota
	measuring
	stopped
)

// A loop is what its callers share.
type loop struct {
	work    workload
	phase   atomic.Int32
	ended   chan struct{} // It is closed when the slice ends.
	failure chan error    // Holds the first failure.
	ctx     context.Context
	cancel  context.CancelFunc
}

// A caller has one request under way at any time.
type caller struct {
	client     *clientv3.Client
	owners     []*clientv3.Client // If there are any, the client for each equal part of the keys.
	endpoint   string
	rng        *rand.Rand
	value      string
	revision   int64 // The newest it was told of.
	operations int
	answered   int
	latencies  []int64           // In microseconds, of the requests answered after the warm-up.
	stream     grpc.ClientStream // For interactive transactions of Ostraka: see transactions.go.
	commits    uint64            // The number of commits on that stream.
	session    *concurrency.Session
	renewals   <-chan *clientv3.LeaseKeepAliveResponse
}

// closedLoop runs the workload. What goes wrong with a request is part of its report, not an error of its own.
func closedLoop(endpoints []string, work workload) (report, error) {
	connections := work.connections
	if connections == 0 {
		connections = max(1, work.callers/callersPerConnection)
	}
	if work.untuned {
		endpoints = []string{strings.Join(endpoints, ",")}
	}
	if work.owners != "" {
		endpoints = strings.Split(work.owners, ",")
		connections = max(1, connections/len(endpoints)) * len(endpoints)
	}
	var options []grpc.DialOption
	if work.kind.hasLease {
		options, work.keyspace = append(options, grpc.WithPerRPCCredentials(keyspaceName(work.keyspace))), ""
	}
	clients, err := connect(endpoints, connections, options...)
	if err != nil {
		return report{}, err
	}
	ctx, cancel := context.WithCancel(work.context())
	defer cancel()
	l := &loop{work: work, failure: make(chan error, 1), ctx: ctx, cancel: cancel}
	callers := make([]*caller, work.callers)
	if work.lean {
		callers = callers[:connections] // Each runs all callers of its connection.
	}
	for i := range callers {
		callers[i] = &caller{
			client:   clients[i%connections],
			endpoint: endpoints[i%len(endpoints)],
			rng:      rand.New(rand.NewPCG(rand.Uint64(), 0)), // With a fixed seed, later runs would find their keys in a cache.
			value:    randomValue(work.valueSize, uint64(i)),
		}
		if work.owners != "" {
			callers[i].owners = clients[i*len(endpoints)%connections:][:len(endpoints)]
		}
	}
	result := report{Connections: connections}
	var failure error
	if work.pause > 0 { // Connections and leases begin at random times, and before the first slice.
		failure = l.firstRequests(callers)
	}
	input := bufio.NewScanner(os.Stdin)
	for fmt.Println("paused"); input.Scan(); fmt.Println("paused") {
		if failure == nil {
			failure = l.runSlice(callers, &result)
		}
	}
	return summary(callers, result, failure), nil
}

// firstRequests lets each caller make one request.
func (l *loop) firstRequests(callers []*caller) error {
	var running sync.WaitGroup
	for _, c := range callers {
		running.Go(func() {
			time.Sleep(rand.N(time.Duration(len(callers)) * startInterval))
			if err := c.request(l); err != nil {
				l.fail(err)
			}
		})
	}
	running.Wait()
	return l.sleep(0)
}

// runSlice runs the callers for the warm-up and the measured time, and adds the measured time to the result.
func (l *loop) runSlice(callers []*caller, result *report) error {
	l.phase.Store(warming)
	l.ended = make(chan struct{})
	var running sync.WaitGroup
	for i, c := range callers {
		running.Add(1)
		go func() {
			defer running.Done()
			if !l.work.lean {
				c.run(l)
			} else if err := c.runLean(l, share(l.work.callers, i, len(callers))); err != nil {
				l.fail(err)
			}
		}()
	}
	failure := l.sleep(l.work.warmup)
	begin, cpu := time.Now(), cpuTime()
	l.phase.Store(measuring)
	if failure == nil {
		failure = l.sleep(l.work.measured)
	}
	l.phase.Store(stopped)
	close(l.ended)
	result.Seconds += time.Since(begin).Seconds()
	result.ClientCPU += cpuTime() - cpu

	// No request carries a deadline, as it is with the client's defaults; so the end has one.
	overdue := time.AfterFunc(drainLimit, l.cancel)
	running.Wait()
	overdue.Stop()
	if failure == nil {
		failure = l.sleep(0)
	}
	return failure
}

// sleep waits, and returns early with the failure if there is one.
func (l *loop) sleep(d time.Duration) error {
	select {
	case err := <-l.failure:
		return err
	default:
	}
	select {
	case err := <-l.failure:
		return err
	case <-time.After(d):
		return nil
	}
}

// share is the part of the callers that the connection i has.
func share(callers, i, connections int) int { return callers*(i+1)/connections - callers*i/connections }

func (l *loop) fail(err error) {
	select {
	case l.failure <- err:
	default: // Another caller failed first.
	}
}

func (c *caller) run(l *loop) {
	for l.phase.Load() != stopped {
		if l.work.pause > 0 {
			select {
			case <-time.After(time.Duration(c.rng.ExpFloat64() * float64(l.work.pause))):
			case <-l.ended:
				return
			}
		}
		begin := time.Now()
		err := c.request(l)
		took := time.Since(begin)
		if err == errSliceEnded {
			return
		}
		if err != nil {
			if l.ctx.Err() != nil {
				err = fmt.Errorf("no reply %v after the measured time had ended: %w", drainLimit, err)
			}
			l.fail(err)
			return
		}
		c.count(l, took)
	}
}

// count records an answered request and its latency.
func (c *caller) count(l *loop, took time.Duration) {
	c.answered++
	switch l.phase.Load() {
	case measuring:
		c.operations++
		c.latencies = append(c.latencies, took.Microseconds())
	case stopped: // Too late to count as throughput, but a reply that hung must show among the latencies.
		c.latencies = append(c.latencies, took.Microseconds())
	}
}

func (c *caller) request(l *loop) error {
	number := c.rng.IntN(l.work.keys)
	if l.work.popular {
		rank := int(math.Pow(float64(l.work.keys), c.rng.Float64()))
		number = rank * scatter % l.work.keys
	}
	key := keyName(number)
	if c.owners != nil {
		c.client = c.owners[number*len(c.owners)/l.work.keys]
	}
	if l.work.bucket != "" {
		if l.work.kind.putsInHundred > c.rng.IntN(100) {
			return bucketPut(l.ctx, c.client, l.work.bucket, key, c.value)
		}
		return bucketGet(l.ctx, c.client, l.work.bucket, key, l.work.valueSize)
	}
	if l.work.kind.request != nil {
		return l.work.kind.request(c, l, key)
	}
	if l.work.kind.putsInHundred > c.rng.IntN(100) {
		return c.put(l.ctx, key)
	}
	if l.work.kind.serializable {
		return c.get(l, key, clientv3.WithSerializable())
	}
	return c.get(l, key)
}

func (c *caller) put(ctx context.Context, key string) error {
	reply, err := c.client.Put(ctx, key, c.value)
	if err != nil {
		return fmt.Errorf("put %s: %w", key, err)
	}
	if reply.Header.Revision <= c.revision {
		return fmt.Errorf("put %s: revision %d, though %d was seen before it", key, reply.Header.Revision, c.revision)
	}
	c.revision = reply.Header.Revision
	return nil
}

func (c *caller) putIfExists(l *loop, key string) error {
	exists := clientv3.Compare(clientv3.CreateRevision(key), ">", 0)
	reply, err := c.client.Txn(l.ctx).If(exists).Then(clientv3.OpPut(key, c.value)).Else(clientv3.OpGet(key)).Commit()
	if err != nil {
		return fmt.Errorf("txn of %s: %w", key, err)
	}
	if !reply.Succeeded || reply.Header.Revision <= c.revision {
		return fmt.Errorf("txn of %s: not a new revision after %d: %v", key, c.revision, reply)
	}
	c.revision = reply.Header.Revision
	return nil
}

// putFive puts this key and four other random ones in one transaction.
func (c *caller) putFive(l *loop, key string) error {
	keys := []string{key}
	for len(keys) < min(5, l.work.keys) {
		if other := keyName(c.rng.IntN(l.work.keys)); !slices.Contains(keys, other) {
			keys = append(keys, other)
		}
	}
	var puts []clientv3.Op
	for _, each := range keys {
		puts = append(puts, clientv3.OpPut(each, c.value))
	}
	return c.commitAll(l, puts...)
}

// clearAndPut deletes an empty prefix of its own beside this key, and puts a key that all callers share.
func (c *caller) clearAndPut(l *loop, key string) error {
	own := fmt.Sprintf("%s/%x/", key, c.rng.Uint64())
	return c.commitAll(l, clientv3.OpDelete(own, clientv3.WithPrefix()), clientv3.OpPut(keyName(0), c.value))
}

func (c *caller) commitAll(l *loop, operations ...clientv3.Op) error {
	reply, err := c.client.Txn(l.ctx).Then(operations...).Commit()
	if err != nil {
		return fmt.Errorf("transaction: %w", err)
	}
	if reply.Header.Revision <= c.revision {
		return fmt.Errorf("transaction: revision %d, though %d was seen before it", reply.Header.Revision, c.revision)
	}
	c.revision = reply.Header.Revision
	return expect(len(reply.Responses), len(operations))
}

// putAndDelete creates a key of its own beside this one, and deletes it. Both requests want the previous value.
func (c *caller) putAndDelete(l *loop, key string) error {
	key = fmt.Sprintf("%s/%x", key, c.rng.Uint64())
	if _, err := c.client.Put(l.ctx, key, c.value, clientv3.WithPrevKV()); err != nil {
		return fmt.Errorf("put %s: %w", key, err)
	}
	reply, err := c.client.Delete(l.ctx, key, clientv3.WithPrevKV())
	if err != nil {
		return fmt.Errorf("delete %s: %w", key, err)
	}
	return expect(len(reply.PrevKvs), 1)
}

func (c *caller) get(l *loop, key string, options ...clientv3.OpOption) error {
	reply, err := c.client.Get(l.ctx, key, options...)
	if err != nil {
		return fmt.Errorf("get %s: %w", key, err)
	}
	if len(reply.Kvs) != 1 || string(reply.Kvs[0].Key) != key || len(reply.Kvs[0].Value) != l.work.valueSize {
		return fmt.Errorf("get %s: the reply is not its one value of %d bytes: %v", key, l.work.valueSize, reply)
	}
	if reply.Header.Revision < c.revision {
		return fmt.Errorf("get %s: revision %d, though %d was seen before it", key, reply.Header.Revision, c.revision)
	}
	c.revision = reply.Header.Revision
	return nil
}

func summary(callers []*caller, r report, failure error) report {
	var latencies []int64
	for _, c := range callers {
		r.Operations += c.operations
		r.Answered += c.answered
		latencies = append(latencies, c.latencies...)
	}
	if failure == nil && r.Operations == 0 {
		failure = errors.New("nothing was answered within the measured time")
	}
	if failure != nil {
		r.Failure = failure.Error()
	}
	if len(latencies) > 0 {
		slices.Sort(latencies)
		at := func(percent int) int64 { return latencies[(len(latencies)-1)*percent/100] }
		r.P50, r.P90, r.P99, r.Max = at(50), at(90), at(99), at(100)
	}
	return r
}

// randomValue is not compressible, and the same in each run.
func randomValue(size int, seed uint64) string {
	rng := rand.New(rand.NewPCG(seed, 1))
	value := make([]byte, size)
	for i := range value {
		value[i] = byte(rng.Uint32())
	}
	return string(value)
}

// cpuTime is what this process has used, in microseconds.
func cpuTime() int64 {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		panic(err) // It can only fail for a bad argument.
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Microseconds()
}
