package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"
)

// These functions call ostraka.v1.Buckets, whose messages are in api/protocols/buckets.proto.

// bucketPut assigns a register. Like Ostraka's own clients, it names the request, so that a retry would count once.
func bucketPut(ctx context.Context, client *clientv3.Client, bucket, key, value string) error {
	name := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, rand.Uint64()), rand.Uint64())
	operation := protowire.AppendString(protowire.AppendTag(nil, 4, protowire.BytesType), value)
	message := protowire.AppendBytes(protowire.AppendTag(bucketKey(bucket, key), 3, protowire.BytesType), operation)
	message = protowire.AppendBytes(protowire.AppendTag(message, 9, protowire.BytesType), name)
	message = protowire.AppendVarint(protowire.AppendTag(message, 15, protowire.VarintType), 1) // retries_have_age
	if _, err := callBucket(ctx, client, "Change", message); err != nil {
		return fmt.Errorf("put %s in bucket %s: %w", key, bucket, err)
	}
	return nil
}

func bucketGet(ctx context.Context, client *clientv3.Client, bucket, key string, valueSize int) error {
	reply, err := callBucket(ctx, client, "Get", bucketKey(bucket, key))
	if err != nil {
		return fmt.Errorf("get %s of bucket %s: %w", key, bucket, err)
	}
	if len(reply) < valueSize {
		return fmt.Errorf("get %s of bucket %s: the reply has no value of %d bytes", key, bucket, valueSize)
	}
	return nil
}

// bucketKey is the beginning of both requests.
func bucketKey(bucket, key string) []byte {
	message := protowire.AppendString(protowire.AppendTag(nil, 1, protowire.BytesType), bucket)
	return protowire.AppendString(protowire.AppendTag(message, 2, protowire.BytesType), key)
}

func callBucket(ctx context.Context, client *clientv3.Client, method string, message []byte) ([]byte, error) {
	var reply []byte
	err := client.ActiveConnection().Invoke(
		ctx, "/ostraka.v1.Buckets/"+method, message, &reply, grpc.ForceCodec(encoded{}))
	return reply, err
}
