package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	attemptTimeout = 5 * time.Second
	retryPause     = 200 * time.Millisecond
)

// newRequestID returns the id for all attempts of one write. The cluster executes at most one of them.
func newRequestID() []byte {
	id := make([]byte, 16)
	rand.Read(id)
	return id
}

// retry repeats a write while its outcome is unknown. ageMs is 0 at first, and then the time since the first attempt.
func retry(ctx context.Context, send func(ctx context.Context, ageMs uint64) error) error {
	start := time.Now()
	var ageMs uint64
	for {
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
		err := send(attempt, ageMs)
		cancel()
		code := status.Code(err)
		unknown := code == codes.Unavailable || code == codes.DeadlineExceeded
		if err == nil || (!unknown && ageMs == 0) {
			return err
		}
		// The refusal of a retry does not rule out an earlier attempt.
		if !unknown || ctx.Err() != nil {
			return fmt.Errorf("the write may have been executed: %w", err)
		}
		time.Sleep(retryPause)
		ageMs = uint64(time.Since(start).Milliseconds())
	}
}
