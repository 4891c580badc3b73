// Jobs: programs that run side by side, each with a fixed number of calls. harness/jobs.py explains their fields.

package main

import (
	"bufio"
	"context"
	cryptorand "crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/metadata"
	grpcstatus "google.golang.org/grpc/status"
)

const maxJobsDuration = 2 * time.Minute // Then all calls are cancelled, and count as failed.

const unorderedStep = 7919 // A prime: its multiples visit each key once, far from the last one.

type job struct {
	Name, Call, Prefix, Client               string
	Count, Callers, Connections, Observers   int
	Keys, Size, Batch, Limit, Address, Watch int
	Rate, Timeout, Delay                     float64
	Spread, Abandons, Traced, Unordered      bool

	endpoints []string
	clients   []*clientv3.Client
	kept      []*clientv3.Client // For reconnect: the connection of each call of the last run.
	events    atomic.Int64       // Those that the observers have received in this run.
	mutex     sync.Mutex
	took      []float64
	errors    map[string]int
}

type jobReport struct {
	Median  float64        `json:"median"` // Seconds, of all calls.
	P99     float64        `json:"p99"`
	Seconds float64        `json:"seconds"`
	Errors  map[string]int `json:"errors"` // By their texts.
}

// runJobs runs the jobs of a JSON list, and returns their reports in the same order.
func runJobs(endpoints []string, list string, work workload) ([]jobReport, error) {
	ctx := limited(work.context())
	jobs, err := connectJobs(ctx, endpoints, list)
	if err != nil {
		return nil, err
	}
	return runSideBySide(ctx, jobs), nil
}

// repeatJobs runs the jobs for each line on stdin, on the same connections, and prints their reports.
func repeatJobs(endpoints []string, list string, work workload) error {
	ctx, cancel := context.WithCancel(work.context())
	defer cancel()
	giveUp := time.AfterFunc(maxJobsDuration, cancel)
	jobs, err := connectJobs(ctx, endpoints, list)
	giveUp.Stop()
	for lines := bufio.NewScanner(os.Stdin); err == nil && lines.Scan(); {
		err = json.NewEncoder(os.Stdout).Encode(runSideBySide(limited(ctx), jobs))
	}
	return err
}

// limited is cancelled after maxJobsDuration. Servers would see a deadline.
func limited(ctx context.Context) context.Context {
	ctx, cancel := context.WithCancel(ctx)
	time.AfterFunc(maxJobsDuration, cancel)
	return ctx
}

func connectJobs(ctx context.Context, endpoints []string, list string) ([]*job, error) {
	var jobs []*job
	if err := json.Unmarshal([]byte(list), &jobs); err != nil {
		return nil, err
	}
	shared := map[string][]*clientv3.Client{}
	for _, j := range jobs {
		j.endpoints = endpoints
		j.kept = make([]*clientv3.Client, j.Count)
		if j.Client != "" {
			j.clients = shared[j.Client]
		}
		if err := j.connect(ctx); err != nil {
			return nil, err
		}
		shared[j.Client] = j.clients
	}
	return jobs, nil
}

func runSideBySide(ctx context.Context, jobs []*job) []jobReport {
	reports := make([]jobReport, len(jobs))
	var running sync.WaitGroup
	for n, j := range jobs {
		running.Go(func() { reports[n] = j.run(ctx) })
	}
	running.Wait()
	return reports
}

// dial begins to open the job's connection number n. The endpoints get them in turn.
func (j *job) dial(n int) (*clientv3.Client, error) {
	from := net.IPv4(127, 0, 0, byte(j.Address))
	if j.Spread {
		from = net.IPv4(127, 0, byte(n), byte(j.Address))
	}
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: from}}
	dial := func(ctx context.Context, to string) (net.Conn, error) { return dialer.DialContext(ctx, "tcp", to) }
	clients, err := connect(j.endpoints[n%len(j.endpoints):], 1, grpc.WithContextDialer(dial))
	if err != nil {
		return nil, err
	}
	return clients[0], nil
}

// connect opens the job's missing connections, and its watches.
func (j *job) connect(ctx context.Context) error {
	for n := len(j.clients); n < j.Connections; n++ {
		client, err := j.dial(n)
		if err != nil {
			return err
		}
		if _, err := client.MemberList(ctx); err != nil {
			return err
		}
		j.clients = append(j.clients, client)
	}
	for range j.Watch {
		events := j.clients[0].Watch(ctx, j.Prefix, clientv3.WithPrefix())
		go func() {
			for range events {
			}
		}()
	}
	return j.observe(ctx)
}

// observe opens the watches of the job's observers.
func (j *job) observe(ctx context.Context) error {
	clients, err := connect(j.endpoints, j.Observers)
	if err != nil {
		return err
	}
	for _, client := range clients {
		responses := client.Watch(ctx, j.Prefix, clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
		if first := <-responses; !first.Created || first.Err() != nil {
			return fmt.Errorf("the watch of %s was not created: %v", j.Prefix, first.Err())
		}
		go func() {
			for response := range responses {
				j.events.Add(int64(len(response.Events)))
			}
		}()
	}
	return nil
}

// awaitEvents waits until the observers have an event for each call, unless a call has failed.
func (j *job) awaitEvents(ctx context.Context) {
	for j.events.Load() < int64(j.Count*j.Observers) && len(j.errors) == 0 {
		if ctx.Err() != nil {
			j.errors["events are missing"]++
		}
		time.Sleep(time.Millisecond)
	}
}

func inSeconds(seconds float64) time.Duration { return time.Duration(seconds * float64(time.Second)) }

func (j *job) run(ctx context.Context) jobReport {
	time.Sleep(inSeconds(j.Delay))
	j.errors = map[string]int{}
	j.took = nil
	j.events.Store(0)
	begin := time.Now()
	var running sync.WaitGroup
	if j.Rate > 0 {
		for n := range j.Count {
			time.Sleep(time.Until(begin.Add(inSeconds((float64(n) + rand.Float64()) / j.Rate))))
			running.Go(func() { j.measure(ctx, n, n) })
		}
	} else {
		var begun atomic.Int64
		for caller := range j.Callers {
			running.Go(func() {
				for n := int(begun.Add(1)); n <= j.Count; n = int(begun.Add(1)) {
					j.measure(ctx, caller, n-1)
				}
			})
		}
	}
	running.Wait()
	j.awaitEvents(ctx)
	slices.Sort(j.took)
	return jobReport{j.took[j.Count/2], j.took[j.Count*99/100], time.Since(begin).Seconds(), j.errors}
}

// measure makes the job's call number n, and records its duration and error.
func (j *job) measure(ctx context.Context, caller, n int) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if j.Abandons {
		time.AfterFunc(inSeconds(j.Timeout), cancel)
	} else if j.Timeout > 0 {
		ctx, cancel = context.WithTimeout(ctx, inSeconds(j.Timeout))
		defer cancel()
	}
	if j.Traced {
		trace := fmt.Sprintf("00-%016x%016x-%016x-00", rand.Uint64(), rand.Uint64(), rand.Uint64())
		ctx = metadata.AppendToOutgoingContext(ctx, "traceparent", trace)
	}
	sent := time.Now()
	err := j.call(ctx, caller, n)
	took := time.Since(sent)
	j.mutex.Lock()
	defer j.mutex.Unlock()
	j.took = append(j.took, took.Seconds())
	if err != nil {
		j.errors[grpcstatus.Convert(err).Message()]++
	}
}

// call chooses or opens the connection for call number n, and sends the call.
func (j *job) call(ctx context.Context, caller, n int) error {
	switch j.Call {
	case "connect", "reconnect":
		return j.connectAndGet(ctx, n)
	case "walk": // Its number decides both the page and the endpoint.
		return j.send(ctx, j.clients[n%len(j.clients)].ActiveConnection(), n)
	default:
		return j.send(ctx, j.clients[caller%len(j.clients)].ActiveConnection(), n)
	}
}

// connectAndGet gets a key on a new connection. As by default in etcd's client, the get waits while gRPC dials again.
func (j *job) connectAndGet(ctx context.Context, n int) error {
	if former := j.kept[n]; former != nil {
		former.Close()
	}
	client, err := j.dial(n)
	if err != nil {
		return err
	}
	if j.Call == "reconnect" {
		j.kept[n] = client
	} else {
		defer client.Close()
	}
	_, err = client.Get(ctx, string(j.key(rand.Int())))
	return err
}

func (j *job) send(ctx context.Context, connection *grpc.ClientConn, n int) error {
	method, request := j.request(n)
	codec := encoding.GetCodecV2("proto")
	encoded, err := codec.Marshal(request)
	if err != nil {
		return err
	}
	body := encoded.Materialize()
	options := []grpc.CallOption{grpc.ForceCodecV2(undecoded{codec}), grpc.MaxCallRecvMsgSize(1 << 30)}
	invoke := func() error { return connection.Invoke(ctx, "/etcdserverpb.KV/"+method, body, nil, options...) }
	if j.Call != "list-in-stream" {
		return invoke()
	}
	stream, err := connection.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/etcdserverpb.KV/RangeStream", options...)
	if err != nil {
		return err
	}
	if err := stream.SendMsg(body); err != nil {
		return err
	}
	if err := stream.RecvMsg(nil); err != nil {
		return err
	}
	for err = invoke(); err == nil; {
		err = stream.RecvMsg(nil)
	}
	if err == io.EOF {
		return nil
	}
	return err
}

func (j *job) request(n int) (method string, request any) {
	key := j.key(rand.Int())
	txn := &pb.TxnRequest{}
	switch j.Call {
	case "put":
		return "Put", j.put(key).GetRequestPut()
	case "get":
		return "Range", &pb.RangeRequest{Key: key}
	case "list", "list-in-stream":
		return "Range", prefixRange(j.Prefix, j.Limit)
	case "page":
		page := prefixRange(j.Prefix, j.Limit)
		page.Key = j.key(rand.IntN(j.Keys - j.Limit + 1))
		return "Range", page
	case "walk":
		page := prefixRange(j.Prefix, j.Limit)
		page.Key = j.key(n / len(j.endpoints) * j.Limit)
		return "Range", page
	case "import":
		for each := range j.Batch {
			number := j.Batch*n + each
			if j.Unordered {
				number *= unorderedStep
			}
			txn.Success = append(txn.Success, j.put(j.key(number)))
		}
	case "scatter":
		for _, each := range rand.Perm(j.Keys)[:j.Batch] {
			txn.Success = append(txn.Success, j.put(j.key(each)))
		}
	case "update":
		anyRevision := &pb.Compare_ModRevision{ModRevision: 1 << 62}
		txn.Compare = []*pb.Compare{{Key: key, Target: pb.Compare_MOD, Result: pb.Compare_LESS, TargetUnion: anyRevision}}
		txn.Success = []*pb.RequestOp{j.put(key)}
		txn.Failure = []*pb.RequestOp{rangeOp(&pb.RangeRequest{Key: key})}
	case "lock":
		holder := prefixRange(string(key)+"/", 1)
		holder.SortTarget = pb.RangeRequest_CREATE
		holder.SortOrder = pb.RangeRequest_ASCEND
		txn.Success = []*pb.RequestOp{j.put(append(key, "/me"...)), rangeOp(holder)}
	default:
		panic("the call " + j.Call + " is unknown")
	}
	return "Txn", txn
}

func (j *job) key(n int) []byte { return fmt.Appendf(nil, "%s%08d", j.Prefix, n%j.Keys) }

func (j *job) put(key []byte) *pb.RequestOp {
	value := make([]byte, j.Size)
	cryptorand.Read(value)
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: value}}}
}

func prefixRange(prefix string, limit int) *pb.RangeRequest {
	return &pb.RangeRequest{Key: []byte(prefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(prefix)), Limit: int64(limit)}
}

func rangeOp(request *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: request}}
}
