// A fixed amount of each kind of operation, with checked results. operations.py names them, and measures the servers.

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"
)

const (
	objects        = 20_000 // Keys with values like those of Kubernetes.
	smallKeys      = 100_000
	programs       = 1000 // So many callers have a connection each. Fewer share eight.
	keysPerTxn     = 100
	operationLimit = 5 * time.Minute
)

// An operation is a number of calls, which some callers share.
type operation struct {
	calls, callers int
	do             func(call) error
}

type call struct {
	*clientv3.Client
	ctx    context.Context
	number int
	older  int64 // The revision before the updates.
}

var operations = map[string]operation{
	"objects":      {objects, 64, func(c call) error { return c.write("=") }},
	"txn-puts":     {smallKeys / keysPerTxn, 8, call.putMany},
	"updates":      {objects / 2, 64, func(c call) error { return c.write(">") }},
	"slow-updates": {1000, 20, call.updateSlowly},
	"lists":        {10, 2, func(c call) error { return c.list(0) }},
	"older-lists":  {10, 2, func(c call) error { return c.list(c.older) }},
	"keys-only":    {10, 2, func(c call) error { return c.getSmallKeys(clientv3.WithKeysOnly(), smallKeys) }},
	"one-prefix":   {programs, programs, call.listPrefix},
	"counts":       {50, 2, func(c call) error { return c.getSmallKeys(clientv3.WithCountOnly(), 0) }},
	"txn-gets":     {1000, 8, call.getMany},
	"watches":      {300, 300, call.resumeWatch},
	"lock":         {50, 50, call.lock},
	"backup":       {1, 1, call.backup},
	"deletion":     {1, 1, call.deleteSmallKeys},
	"compaction":   {1, 1, call.compact},
}

// keyspaceName adds a keyspace to all calls of a connection, also to those that etcd's client makes automatically.
type keyspaceName string

func (k keyspaceName) RequireTransportSecurity() bool { return false }

func (k keyspaceName) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	if k == "" {
		return nil, nil
	}
	return map[string]string{"ostraka-keyspace": string(k)}, nil
}

// operate runs an operation, and returns the revision after it.
func operate(endpoints []string, name, keyspace string, older int64) (int64, error) {
	work, known := operations[name]
	if !known {
		return 0, fmt.Errorf("-operation %s is unknown", name)
	}
	all := []string{strings.Join(endpoints, ",")}
	connections := min(work.callers, 8)
	if work.callers == programs {
		all, connections = endpoints, programs
	}
	clients, err := connect(all, connections, grpc.WithPerRPCCredentials(keyspaceName(keyspace)))
	if err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), operationLimit)
	defer cancel()
	var begun atomic.Int64
	errs := make(chan error, work.callers)
	for caller := range work.callers {
		go func() {
			var err error
			for n := int(begun.Add(1)); n <= work.calls && err == nil; n = int(begun.Add(1)) {
				err = work.do(call{clients[caller%len(clients)], ctx, n - 1, older})
			}
			errs <- err
		}()
	}
	for range work.callers {
		if err := <-errs; err != nil {
			return 0, fmt.Errorf("%s: %w", name, err)
		}
	}
	reply, err := clients[0].Get(ctx, "x")
	if err != nil {
		return 0, err
	}
	return reply.Header.Revision, nil
}

func smallKey(n int) string { return fmt.Sprintf("/small/%06d", n) }

// halfRandom is a value that can be compressed to half of its size.
func halfRandom(size int) string {
	return randomValue(size/2, rand.Uint64()) + string(make([]byte, size/2))
}

func expect[T comparable](got, wanted T) error {
	if got != wanted {
		return fmt.Errorf("got %v instead of %v", got, wanted)
	}
	return nil
}

// write creates (=) or updates (>) an object, after a comparison of its revision with 0.
func (c call) write(comparison string) error {
	key := fmt.Sprintf("/pods/%02d/pod-%06d", c.number%40, c.number)
	txn := c.Txn(c.ctx).If(clientv3.Compare(clientv3.ModRevision(key), comparison, 0))
	reply, err := txn.Then(clientv3.OpPut(key, halfRandom(3000))).Else(clientv3.OpGet(key)).Commit()
	if err != nil {
		return err
	}
	return expect(reply.Succeeded, true)
}

func (c call) updateSlowly() error {
	time.Sleep(rand.N(190 * time.Millisecond))
	return c.write(">")
}

func (c call) putMany() error {
	puts := make([]clientv3.Op, keysPerTxn)
	for i := range puts {
		puts[i] = clientv3.OpPut(smallKey(c.number*keysPerTxn+i), halfRandom(100))
	}
	_, err := c.Txn(c.ctx).Then(puts...).Commit()
	return err
}

func (c call) getMany() error {
	gets := make([]clientv3.Op, keysPerTxn)
	for i := range gets {
		gets[i] = clientv3.OpGet(smallKey(rand.IntN(smallKeys)))
	}
	reply, err := c.Txn(c.ctx).Then(gets...).Commit()
	if err != nil {
		return err
	}
	found := 0
	for _, response := range reply.Responses {
		found += len(response.GetResponseRange().Kvs)
	}
	return expect(found, keysPerTxn)
}

func (c call) list(revision int64) error {
	for from, left := "/pods/", objects; left > 0; left -= 500 {
		page, err := c.Get(c.ctx, from, clientv3.WithRange("/pods0"), clientv3.WithLimit(500), clientv3.WithRev(revision))
		if err != nil {
			return err
		}
		if err := errors.Join(expect(int(page.Count), left), expect(len(page.Kvs), 500)); err != nil {
			return err
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
	return nil
}

func (c call) getSmallKeys(option clientv3.OpOption, wanted int) error {
	reply, err := c.Get(c.ctx, "/small/", clientv3.WithPrefix(), option)
	if err != nil {
		return err
	}
	return errors.Join(expect(reply.Count, smallKeys), expect(len(reply.Kvs), wanted))
}

func (c call) listPrefix() error {
	reply, err := c.Get(c.ctx, "/small/000", clientv3.WithPrefix())
	if err != nil {
		return err
	}
	return expect(len(reply.Kvs), 1000)
}

// resumeWatch waits for one of the last small keys, from the first revision on.
func (c call) resumeWatch() error {
	reply := <-c.Watch(c.ctx, smallKey(smallKeys-1-7*c.number), clientv3.WithRev(1))
	return errors.Join(reply.Err(), expect(len(reply.Events), 1))
}

func (c call) lock() error {
	session, err := concurrency.NewSession(c.Client, concurrency.WithContext(c.ctx))
	if err != nil {
		return err
	}
	for range 10 {
		lock := concurrency.NewMutex(session, "/the-lock")
		if err := errors.Join(lock.Lock(c.ctx), lock.Unlock(c.ctx)); err != nil {
			return err
		}
	}
	return session.Close()
}

func (c call) backup() error {
	file, err := c.Snapshot(c.ctx)
	if err == nil {
		_, err = io.Copy(io.Discard, file)
	}
	return err
}

func (c call) deleteSmallKeys() error {
	reply, err := c.Delete(c.ctx, "/small/", clientv3.WithPrefix())
	if err != nil {
		return err
	}
	return expect(reply.Deleted, smallKeys)
}

// compact first makes a new revision, because the changes of the compact revision itself stay.
func (c call) compact() error {
	reply, err := c.Put(c.ctx, "x", "")
	if err == nil {
		_, err = c.Compact(c.ctx, reply.Header.Revision, clientv3.WithCompactPhysical())
	}
	return err
}
