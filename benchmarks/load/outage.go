// The Go caller of the benchmark outage. harness/steady_caller.py has the same one for the Python clients.

package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	grpcstatus "google.golang.org/grpc/status"
)

const (
	keepAliveTime = 10 * time.Second // The minimum of gRPC.
	// gRPC also closes a connection whose data has not been acknowledged for this time. Without keepalive, the client
	// would go on sending every third call to a silent member.
	keepAliveTimeout = time.Second
	maxPutDuration   = 30 * time.Second // Of all attempts together.
)

type outageReport struct {
	LongestWait float64        `json:"longest_wait"` // Seconds from the first attempt of a put to its success.
	Errors      map[string]int `json:"errors"`       // The failed attempts, by their texts.
}

// putSteadily sends one put at a time until stdin is closed. It prints "ready" after a first put, which does not count.
func putSteadily(endpoints []string, timeout, pause time.Duration) (outageReport, error) {
	report := outageReport{Errors: map[string]int{}}
	config, err := clientConfig(endpoints)
	if err != nil {
		return report, err
	}
	config.DialKeepAliveTime = keepAliveTime
	config.DialKeepAliveTimeout = keepAliveTimeout
	client, err := clientv3.New(config)
	if err != nil {
		return report, err
	}
	if err := putUntilAcknowledged(client, timeout, pause, map[string]int{}); err != nil {
		return report, err
	}
	fmt.Println("ready")
	closed := make(chan struct{})
	go func() {
		io.Copy(io.Discard, os.Stdin)
		close(closed)
	}()
	for {
		select {
		case <-closed:
			return report, nil
		case <-time.After(pause):
		}
		begin := time.Now()
		if err := putUntilAcknowledged(client, timeout, pause, report.Errors); err != nil {
			return report, err
		}
		report.LongestWait = max(report.LongestWait, time.Since(begin).Seconds())
	}
}

// putUntilAcknowledged counts its failed attempts in errors. They begin at least a pause apart.
func putUntilAcknowledged(client *clientv3.Client, timeout, pause time.Duration, errors map[string]int) error {
	giveUp := time.Now().Add(maxPutDuration)
	for {
		sent := time.Now()
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		_, err := client.Put(ctx, "/outage", "value")
		cancel()
		if err == nil {
			return nil
		}
		if time.Now().After(giveUp) {
			return fmt.Errorf("a put has failed for %v: %w", maxPutDuration, err)
		}
		errors[grpcstatus.Convert(err).Message()]++
		time.Sleep(time.Until(sent.Add(pause)))
	}
}
