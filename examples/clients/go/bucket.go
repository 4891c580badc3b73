package main

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/shop/ostrakapb"
)

// countVisit adds 1 to a counter in the bucket "visits", and returns its new value.
func countVisit(ctx context.Context, client *clientv3.Client, page string) (int64, error) {
	buckets := ostrakapb.NewBucketsClient(client.ActiveConnection())
	change := &ostrakapb.BucketChangeRequest{
		Bucket:    "visits",
		Key:       []byte(page),
		Operation: &ostrakapb.BucketOperation{Operation: &ostrakapb.BucketOperation_Add{Add: 1}},
		Request:   newRequestID(),
	}
	var reply *ostrakapb.BucketChangeResponse
	err := retry(ctx, func(ctx context.Context, ageMs uint64) (err error) {
		change.AgeMs = ageMs
		reply, err = buckets.Change(ctx, change)
		return err
	})
	return reply.GetValue().GetCounter(), err
}
