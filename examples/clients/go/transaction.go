package main

import (
	"context"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"example.com/shop/ostrakapb"
)

const lastOrder = "/shop/last-order"

// placeOrder takes the next number and stores an order under it, in one transaction of the keyspace "orders".
func placeOrder(ctx context.Context, client *clientv3.Client, item string) (int, error) {
	ctx = metadata.AppendToOutgoingContext(ctx, "ostraka-keyspace", "orders")
	transactions := ostrakapb.NewTransactionsClient(client.ActiveConnection())
	commit := &ostrakapb.CommitRequest{Request: newRequestID()}
	for {
		read, err := client.Get(ctx, lastOrder)
		if err != nil {
			return 0, err
		}
		last := 0
		if len(read.Kvs) > 0 {
			if last, err = strconv.Atoi(string(read.Kvs[0].Value)); err != nil {
				return 0, err
			}
		}
		number := strconv.Itoa(last + 1)

		commit.Revision = read.Header.Revision // Further reads would need clientv3.WithRev of this revision.
		commit.Reads = []*ostrakapb.KeyRange{{Key: []byte(lastOrder)}}
		commit.Writes = []*ostrakapb.Write{
			{Key: []byte(lastOrder), Value: []byte(number)},
			{Key: []byte("/shop/orders/" + number), Value: []byte(item)},
		}
		err = retry(ctx, func(ctx context.Context, _ uint64) error {
			_, err := transactions.Commit(ctx, commit)
			return err
		})
		if status.Code(err) != codes.Aborted {
			return last + 1, err
		}
		// Another transaction took the number. The next attempt keeps its age, since older transactions win.
		if commit.FirstRevision == 0 {
			commit.FirstRevision = commit.Revision
		}
	}
}
