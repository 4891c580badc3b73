// The requests of three API servers of Kubernetes for its pods. suite/pods.py names them, and measures the member.

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"
)

const (
	podPrefix         = "/registry/pods/"
	apiServers        = 3
	podCreators       = 200
	podUpdaters       = 50
	podUpdateInterval = 2 * time.Millisecond // Beside a stream.
	maxPendingUpdates = 200
	maxPodTextBytes   = 8 << 20
	renewalInterval   = 100 * time.Millisecond
	podsTimeout       = 30 * time.Minute
)

var podOperations = map[string]func(*podLoad) error{
	"nothing":       func(*podLoad) error { return nil },
	"create":        (*podLoad).create,
	"stream":        func(p *podLoad) error { return p.stream(0) },
	"updates":       (*podLoad).updateUnderWatches,
	"busy-stream":   (*podLoad).streamBesideUpdates,
	"three-streams": func(p *podLoad) error { return inParallel(apiServers, p.stream) },
	"pages":         func(p *podLoad) error { return p.list(10_000, 0) },
	"old-pages":     func(p *podLoad) error { return p.list(500, p.older) },
	"watch":         func(p *podLoad) error { return p.watch(0, p.older) },
}

type podLoad struct {
	ctx        context.Context
	servers    []*clientv3.Client
	pods, size int
	text       []byte // Each value is a random part of it.
	order      []int  // The pods in the order of their updates.
	updates    atomic.Int64
	older      int64 // The revision before the updates.
	revision   int64 // The revision before this operation.
}

type podReport struct {
	Seconds        float64 `json:"seconds"`
	SlowestRenewal float64 `json:"slowest_renewal"`
	Updates        int64   `json:"updates"`
	Revision       int64   `json:"revision"` // Before the operation.
}

// servePods runs an operation and prints "done". It renews a lease from the start until stdin is closed.
func servePods(endpoints []string, name string, work workload, older int64) (report podReport, err error) {
	operation, known := podOperations[name]
	if !known {
		return report, fmt.Errorf("-operation %s is unknown", name)
	}
	clients, err := connect(endpoints, apiServers+1, grpc.WithPerRPCCredentials(keyspaceName(work.keyspace)))
	if err != nil {
		return report, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), podsTimeout)
	defer cancel()
	p := &podLoad{ctx: ctx, servers: clients[:apiServers], pods: work.keys, size: work.valueSize, older: older}
	p.order = rand.Perm(p.pods)
	for len(p.text) < p.size+min(p.pods*p.size, maxPodTextBytes) { // Like a real pod, this text can be compressed.
		p.text = fmt.Appendf(p.text, `"f:field%d":{"f:value":"%x"},`, rand.IntN(10), rand.Uint64())
	}
	began := time.Now() // After a start, the first read waits for the keyspace's leader.
	first, err := clients[apiServers].Get(ctx, podPrefix)
	if err != nil {
		return report, err
	}
	p.revision = first.Header.Revision
	var ended atomic.Bool
	err = beside(func() error {
		defer ended.Store(true)
		if err := operation(p); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		report.Seconds = time.Since(began).Seconds()
		fmt.Println("done")
		_, err := io.Copy(io.Discard, os.Stdin)
		return err
	}, func() error {
		for ; !ended.Load(); time.Sleep(renewalInterval) {
			sent := time.Now()
			if _, err := clients[apiServers].Put(ctx, "/registry/leases/scheduler", "held"); err != nil {
				return fmt.Errorf("renew the lease: %w", err)
			}
			report.SlowestRenewal = max(report.SlowestRenewal, time.Since(sent).Seconds())
		}
		return nil
	})
	if err != nil {
		return podReport{}, err
	}
	report.Updates, report.Revision = p.updates.Load(), p.revision
	return report, nil
}

// inParallel waits for all callers, or for the first error.
func inParallel(callers int, work func(caller int) error) error {
	results := make(chan error, callers)
	for caller := range callers {
		go func() { results <- work(caller) }()
	}
	return firstError(results)
}

func beside(works ...func() error) error {
	return inParallel(len(works), func(n int) error { return works[n]() })
}

// shareCalls makes this number of calls with several callers.
func shareCalls(calls, callers int, call func(n int) error) error {
	var begun atomic.Int64
	return inParallel(callers, func(int) (err error) {
		for n := int(begun.Add(1)); n <= calls && err == nil; n = int(begun.Add(1)) {
			err = call(n - 1)
		}
		return err
	})
}

// write creates (=) or updates (>) a pod, after a comparison of its revision with 0.
func (p *podLoad) write(pod int, comparison string) error {
	key := fmt.Sprintf("%sspace-%02d/web-%08x", podPrefix, pod%50, uint32(pod)*2654435761) // Scattered names.
	value := string(p.text[rand.IntN(len(p.text)-p.size):][:p.size])
	txn := p.servers[pod%apiServers].Txn(p.ctx).If(clientv3.Compare(clientv3.ModRevision(key), comparison, 0))
	reply, err := txn.Then(clientv3.OpPut(key, value)).Else(clientv3.OpGet(key)).Commit()
	if err != nil {
		return err
	}
	return expect(reply.Succeeded, true)
}

func (p *podLoad) create() error {
	return shareCalls(p.pods, podCreators, func(pod int) error { return p.write(pod, "=") })
}

func (p *podLoad) updateNext() error { return p.write(p.order[int(p.updates.Add(1))%p.pods], ">") }

// watchedUpdates is a third of the pods.
func (p *podLoad) watchedUpdates() int { return (p.pods + 2) / 3 }

func (p *podLoad) updateUnderWatches() error {
	return beside(
		func() error {
			return shareCalls(p.watchedUpdates(), podUpdaters, func(int) error { return p.updateNext() })
		},
		func() error {
			return inParallel(apiServers, func(server int) error { return p.watch(server, p.revision) })
		},
	)
}

func (p *podLoad) watch(server int, after int64) error {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(p.ctx))
	defer cancel()
	replies := p.servers[server].Watch(ctx, podPrefix, clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(after+1))
	return checkEvents(replies, p.watchedUpdates(), func([]byte) {})
}

// streamBesideUpdates sends the updates on a fixed schedule. A ticker would drop some when this program has no core.
func (p *podLoad) streamBesideUpdates() error {
	var scheduled atomic.Int64
	began, streamed := time.Now(), make(chan struct{})
	return beside(func() error {
		defer close(streamed)
		return p.stream(0)
	}, func() error {
		return inParallel(maxPendingUpdates, func(int) (err error) {
			for err == nil {
				due := began.Add(time.Duration(scheduled.Add(1)) * podUpdateInterval)
				select {
				case <-streamed:
					return nil
				case <-time.After(time.Until(due)):
					err = p.updateNext()
				}
			}
			return err
		})
	})
}

// list reads all pods in pages. Revision 0 is the current one.
func (p *podLoad) list(limit, revision int64) error {
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(podPrefix))
	for from, count := podPrefix, 0; ; {
		page, err := p.servers[0].Get(p.ctx, from, end, clientv3.WithLimit(limit), clientv3.WithRev(revision))
		if err != nil {
			return err
		}
		if err := p.checkValues((*pb.RangeResponse)(page)); err != nil {
			return err
		}
		if count += len(page.Kvs); !page.More {
			return expect(count, p.pods)
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
}

// stream reads all pods with RangeStream, which this version of etcd's client does not have.
func (p *podLoad) stream(server int) error {
	chunks, err := p.servers[server].ActiveConnection().NewStream(p.ctx, &grpc.StreamDesc{ServerStreams: true},
		"/etcdserverpb.KV/RangeStream", grpc.ForceCodec(rangeStreamCodec{}), grpc.MaxCallRecvMsgSize(math.MaxInt32))
	if err != nil {
		return err
	}
	if err := errors.Join(chunks.SendMsg(prefixRange(podPrefix, 0)), chunks.CloseSend()); err != nil {
		return err
	}
	for count := 0; ; {
		var chunk pb.RangeResponse
		if err := chunks.RecvMsg(&chunk); err == io.EOF {
			return expect(count, p.pods)
		} else if err != nil {
			return err
		}
		if err := p.checkValues(&chunk); err != nil {
			return err
		}
		count += len(chunk.Kvs)
	}
}

func (p *podLoad) checkValues(reply *pb.RangeResponse) error {
	for _, pod := range reply.Kvs {
		if len(pod.Value) != p.size {
			return fmt.Errorf("%s has %d bytes instead of %d", pod.Key, len(pod.Value), p.size)
		}
	}
	return nil
}

// rangeStreamCodec decodes a RangeStreamResponse into its only field, a RangeResponse.
type rangeStreamCodec struct{ encoded }

func (rangeStreamCodec) Marshal(request any) ([]byte, error) {
	return request.(*pb.RangeRequest).Marshal()
}

func (rangeStreamCodec) Unmarshal(data []byte, chunk any) error {
	_, _, tagSize := protowire.ConsumeTag(data)
	if tagSize < 0 {
		return protowire.ParseError(tagSize)
	}
	field, size := protowire.ConsumeBytes(data[tagSize:])
	if size < 0 {
		return protowire.ParseError(size)
	}
	return chunk.(*pb.RangeResponse).Unmarshal(field)
}
