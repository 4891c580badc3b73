// A careful program and careless ones. neighbours.py runs them side by side.

package main

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
)

const (
	carefulPause    = 100 * time.Millisecond // The mean time between two puts, and between two gets, at each node.
	carefulTimeout  = 5 * time.Second
	carefulTTL      = 5 // Seconds.
	carelessTimeout = 2 * time.Second

	carelessRequests = 2000 // The number of different ones.
)

type carefulReport struct {
	Put       int64 `json:"put_us"` // Medians, which include the failed calls.
	Get       int64 `json:"get_us"`
	Calls     int   `json:"calls"`
	Errors    int   `json:"errors"`
	LostLocks int   `json:"lost_locks"`
}

// careful holds a lock at each node, and puts and gets a key there. A slow call does not delay the next one.
func careful(endpoints []string, work workload) (result carefulReport, err error) {
	clients, err := connect(endpoints, len(endpoints), grpc.WithPerRPCCredentials(keyspaceName(work.keyspace)))
	if err != nil {
		return result, err
	}
	var mutex sync.Mutex
	var running sync.WaitGroup
	var puts, gets []int64
	begin := time.Now().Add(work.warmup)
	measure := func(latencies *[]int64, client *clientv3.Client, op clientv3.Op) {
		ctx, cancel := context.WithTimeout(context.Background(), carefulTimeout)
		defer cancel()
		sent := time.Now()
		_, err := client.Do(ctx, op)
		took := time.Since(sent)
		mutex.Lock()
		defer mutex.Unlock()
		result.Calls++
		if err != nil {
			result.Errors++
		}
		if sent.After(begin) {
			*latencies = append(*latencies, took.Microseconds())
		}
	}
	repeat := func(latencies *[]int64, client *clientv3.Client, op clientv3.Op) {
		for time.Since(begin) < work.measured {
			time.Sleep(rand.N(2 * carefulPause))
			running.Go(func() { measure(latencies, client, op) })
		}
	}
	var sessions []*concurrency.Session
	for _, client := range clients {
		key := fmt.Sprintf("app/%x", rand.Uint64())
		session, err := concurrency.NewSession(client, concurrency.WithTTL(carefulTTL))
		if err == nil {
			err = concurrency.NewMutex(session, key).Lock(context.Background())
		}
		if err != nil {
			return result, err
		}
		sessions = append(sessions, session)
		running.Go(func() { repeat(&puts, client, clientv3.OpPut(key, "value")) })
		running.Go(func() { repeat(&gets, client, clientv3.OpGet(key)) })
	}
	running.Wait()
	for _, session := range sessions {
		select {
		case <-session.Done():
			result.LostLocks++
		default:
		}
	}
	if len(puts) == 0 || len(gets) == 0 {
		return result, fmt.Errorf("the locks took longer than %v", work.warmup+work.measured)
	}
	slices.Sort(puts)
	slices.Sort(gets)
	result.Put, result.Get = puts[len(puts)/2], gets[len(gets)/2]
	return result, nil
}

// undecoded sends prepared bytes and drops replies, so that the careless program leaves the CPU to the servers.
type undecoded struct{ encoding.CodecV2 }

func (undecoded) Marshal(request any) (mem.BufferSlice, error) {
	return mem.BufferSlice{mem.SliceBuffer(request.([]byte))}, nil
}

func (undecoded) Unmarshal(mem.BufferSlice, any) error { return nil }

func carelessRequest(name string, work workload) (method string, request any) {
	all := &pb.RangeRequest{Key: []byte(prefix), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(prefix))}
	first := rand.IntN(work.keys)
	put := func(n int) *pb.RequestOp {
		request := &pb.PutRequest{Key: []byte(keyName((first + n) % work.keys)), Value: make([]byte, work.valueSize)}
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: request}}
	}
	txn := &pb.TxnRequest{}
	switch name {
	case "lists":
		return "Range", all
	case "counts":
		all.CountOnly = true
		txn.Success = []*pb.RequestOp{put(0), {Request: &pb.RequestOp_RequestRange{RequestRange: all}}}
	case "batches":
		for n := range keysPerTxn {
			txn.Success = append(txn.Success, put(n))
		}
	default:
		panic("-operation " + name + " is unknown")
	}
	return "Txn", txn
}

type carelessReport struct {
	Sent      float64        `json:"sent"` // Calls per second.
	Completed float64        `json:"completed"`
	Errors    map[string]int `json:"errors"` // By their texts, also those of the warm-up.
}

// careless sends calls at this rate, whatever becomes of them. With the rate 0, it runs a closed loop.
func careless(endpoints []string, name string, rate float64, work workload) (carelessReport, error) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 9)}}
	dial := func(ctx context.Context, to string) (net.Conn, error) { return dialer.DialContext(ctx, "tcp", to) }
	clients, err := connect(endpoints, len(endpoints), grpc.WithContextDialer(dial))
	if err != nil {
		return carelessReport{}, err
	}
	options := []grpc.CallOption{grpc.ForceCodecV2(undecoded{encoding.GetCodecV2("proto")}), grpc.MaxCallRecvMsgSize(1 << 30)}
	var method string
	requests := make([][]byte, carelessRequests)
	for n := range requests {
		var request any
		method, request = carelessRequest(name, work)
		encoded, err := encoding.GetCodecV2("proto").Marshal(request)
		if err != nil {
			return carelessReport{}, err
		}
		requests[n] = encoded.Materialize()
	}
	var sent, completed atomic.Int64
	var mutex sync.Mutex
	failures := map[string]int{}
	send := func(n int) {
		ctx, cancel := context.WithTimeout(work.context(), carelessTimeout)
		defer cancel()
		request := requests[rand.IntN(len(requests))]
		sent.Add(1)
		err := clients[n%len(clients)].ActiveConnection().Invoke(ctx, "/etcdserverpb.KV/"+method, request, nil, options...)
		if err == nil {
			completed.Add(1)
			return
		}
		mutex.Lock()
		defer mutex.Unlock()
		failures[err.Error()]++
	}
	if rate == 0 { // The load ends with the process.
		for caller := range work.callers {
			go func() {
				for {
					send(caller)
				}
			}()
		}
	} else {
		go func() {
			for n, begin := 0, time.Now(); ; n++ {
				time.Sleep(time.Until(begin.Add(time.Duration(float64(n) / rate * float64(time.Second)))))
				go send(n)
			}
		}()
	}
	time.Sleep(work.warmup)
	sent.Store(0)
	completed.Store(0)
	begin := time.Now()
	time.Sleep(work.measured)
	seconds := time.Since(begin).Seconds()
	mutex.Lock()
	defer mutex.Unlock()
	return carelessReport{float64(sent.Load()) / seconds, float64(completed.Load()) / seconds, maps.Clone(failures)}, nil
}
