// Callers with a lease of their own: locks without contention, and programs that only renew their leases.

package main

import (
	"errors"
	"fmt"

	"go.etcd.io/etcd/client/v3/concurrency"
)

const renewedTTL = 10 // Seconds. etcd's client renews a lease after a third of this.

// lock takes and releases the lock of a random key.
func (c *caller) lock(l *loop, key string) (err error) {
	if c.session == nil {
		if c.session, err = concurrency.NewSession(c.client, concurrency.WithContext(l.ctx)); err != nil {
			return fmt.Errorf("begin a session: %w", err)
		}
	}
	mutex := concurrency.NewMutex(c.session, key)
	return errors.Join(mutex.Lock(l.ctx), mutex.Unlock(l.ctx))
}

// renew waits for the next renewal of the caller's lease, which etcd's client makes automatically.
func (c *caller) renew(l *loop, _ string) error {
	if c.renewals == nil {
		lease, err := c.client.Grant(l.ctx, renewedTTL)
		if err != nil {
			return fmt.Errorf("grant a lease: %w", err)
		}
		if c.renewals, err = c.client.KeepAlive(l.ctx, lease.ID); err != nil {
			return fmt.Errorf("renew a lease: %w", err)
		}
	}
	for len(c.renewals) > 0 { // Those between two slices don't count.
		<-c.renewals
	}
	select {
	case reply := <-c.renewals:
		if reply == nil {
			return errors.New("a lease has ended")
		}
		return nil
	case <-l.ended:
		return errSliceEnded
	}
}
