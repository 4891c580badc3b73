// Conditional updates under watches with previous values, as Kubernetes' API servers make them. See suite/watches.py.

package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

const watchingNodes = 3

type watchReport struct {
	Seconds   float64 `json:"seconds"`
	Delivered float64 `json:"delivered"` // The share of the events that had arrived at the last write's reply.
	MedianLag float64 `json:"median_lag"`
	MaxLag    float64 `json:"max_lag"` // Seconds from the reply to a write until its event at the slowest watch.
}

// watchUpdates updates the filled keys at all endpoints, and watches them at the first three.
func watchUpdates(endpoints []string, work workload, updates int) (watchReport, error) {
	keyspace := grpc.WithPerRPCCredentials(keyspaceName(work.keyspace))
	clients, err := connect(endpoints, watchingNodes+len(endpoints), keyspace)
	if err != nil {
		return watchReport{}, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), operationLimit)
	defer cancel()
	var begun, received atomic.Int64
	began, replied, arrived := time.Now(), make([]time.Duration, updates), make([]atomic.Int64, updates)
	watched, written := make(chan error, watchingNodes), make(chan error, work.callers)
	for _, client := range clients[:watchingNodes] {
		now, err := client.Get(ctx, prefix)
		if err != nil {
			return watchReport{}, err
		}
		replies := client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithPrevKV(), clientv3.WithRev(now.Header.Revision+1))
		go func() {
			watched <- checkEvents(replies, updates, func(value []byte) {
				received.Add(1)
				arrived[binary.BigEndian.Uint64(value)].Store(int64(time.Since(began)))
			})
		}()
	}
	for caller := range work.callers {
		go func() {
			var err error
			for n := int(begun.Add(1)); n <= updates && err == nil; n = int(begun.Add(1)) {
				value := []byte(halfRandom(work.valueSize))
				binary.BigEndian.PutUint64(value, uint64(n-1))
				key := keyName(n * 104_729 % work.keys) // A prime scatters the updates over all groups.
				txn := clients[watchingNodes+caller%len(endpoints)].Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), ">", 0))
				_, err = txn.Then(clientv3.OpPut(key, string(value))).Else(clientv3.OpGet(key)).Commit()
				replied[n-1] = time.Since(began)
			}
			written <- err
		}()
	}
	if err := firstError(written); err != nil {
		return watchReport{}, err
	}
	seconds, delivered := time.Since(began).Seconds(), float64(received.Load())/float64(watchingNodes*updates)
	if err := firstError(watched); err != nil {
		return watchReport{}, err
	}
	lags := make([]float64, updates)
	for n := range lags {
		lags[n] = (time.Duration(arrived[n].Load()) - replied[n]).Seconds()
	}
	slices.Sort(lags)
	return watchReport{seconds, delivered, lags[len(lags)/2], lags[len(lags)-1]}, nil
}

func firstError(results chan error) (err error) {
	for left := cap(results); left > 0 && err == nil; left-- {
		err = <-results
	}
	return err
}

// checkEvents waits for this number of events. They must be in order, and have their previous values.
func checkEvents(replies clientv3.WatchChan, count int, got func(value []byte)) error {
	var revision int64
	for reply := range replies {
		if err := reply.Err(); err != nil {
			return err
		}
		for _, event := range reply.Events {
			if event.Kv.ModRevision <= revision || event.PrevKv == nil || event.PrevKv.Version != event.Kv.Version-1 {
				return fmt.Errorf("wrong event at revision %d", event.Kv.ModRevision)
			}
			revision = event.Kv.ModRevision
			got(event.Kv.Value)
			if count--; count == 0 {
				return nil
			}
		}
	}
	return errors.New("a watch has ended before its last event")
}
