package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	grpcstatus "google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
)

// context is the context of all requests. It names the keyspace, and has the metadata of the option -metadata.
func (w workload) context() context.Context {
	ctx := context.Background()
	if w.keyspace != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "ostraka-keyspace", w.keyspace)
	}
	for _, field := range strings.Fields(w.metadata) {
		name, value, _ := strings.Cut(field, "=")
		ctx = metadata.AppendToOutgoingContext(ctx, name, value)
	}
	return ctx
}

// transact runs one interactive transaction: it reads some random keys, and then sets them.
//
// With the name of a keyspace, which may be "default", it is one of Ostraka. Otherwise it is one of etcd's software
// transactional memory, which etcd's own client has. Both read at the revision of their first read, and run again
// after a conflict.
func (c *caller) transact(l *loop, key string) error {
	if l.work.keyspace == "" {
		return c.transactWithSTM(l, key)
	}
	keys := c.touchedKeys(l, key)
	request := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, c.rng.Uint64()), c.rng.Uint64())
	first := int64(0)
	for {
		start := int64(0)
		for _, key := range keys {
			revision, err := c.read(l, key, start)
			if err != nil {
				return fmt.Errorf("get %s: %w", key, err)
			}
			if start == 0 {
				start = revision
			}
		}
		if first == 0 {
			first = start
		}
		err := c.commit(l, start, first, request, keys)
		if grpcstatus.Code(err) != codes.Aborted {
			return err
		}
	}
}

func (c *caller) transactWithSTM(l *loop, key string) error {
	keys := c.touchedKeys(l, key)
	_, err := concurrency.NewSTM(c.client, func(stm concurrency.STM) error {
		for _, key := range keys {
			if len(stm.Get(key)) != l.work.valueSize {
				return fmt.Errorf("get %s: not a value of %d bytes", key, l.work.valueSize)
			}
		}
		for _, key := range keys {
			stm.Put(key, c.value)
		}
		return nil
	}, concurrency.WithAbortContext(l.ctx))
	return err
}

// touchedKeys returns the different keys of a transaction: this one, and random ones.
func (c *caller) touchedKeys(l *loop, first string) []string {
	keys := []string{first}
	for len(keys) < l.work.touched {
		if key := keyName(c.rng.IntN(l.work.keys)); !slices.Contains(keys, key) {
			keys = append(keys, key)
		}
	}
	return keys
}

// read reads a key at this revision, or the newest one if it is 0. It returns the revision that it has read.
func (c *caller) read(l *loop, key string, revision int64) (int64, error) {
	query := etcdserverpb.RangeRequest{Key: []byte(key), Revision: revision}
	query.Serializable = revision != 0 // As in etcd's STM.
	message, err := query.Marshal()
	if err != nil {
		return 0, err
	}
	if message, err = c.ask(l, runRange, message); err != nil {
		return 0, err
	}
	var reply etcdserverpb.RangeResponse
	if err := reply.Unmarshal(message); err != nil {
		return 0, err
	}
	if len(reply.Kvs) != 1 || len(reply.Kvs[0].Value) != l.work.valueSize {
		return 0, fmt.Errorf("not a value of %d bytes", l.work.valueSize)
	}
	return reply.Header.Revision, nil
}

// commit sends a CommitRequest. This and the other messages are defined in api/protocols/keyspaces.proto.
func (c *caller) commit(l *loop, start, first int64, request []byte, keys []string) error {
	message := protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), uint64(start))
	message = protowire.AppendVarint(protowire.AppendTag(message, 2, protowire.VarintType), uint64(first))
	message = protowire.AppendBytes(protowire.AppendTag(message, 3, protowire.BytesType), request)
	for _, key := range keys {
		read := protowire.AppendString(protowire.AppendTag(nil, 1, protowire.BytesType), key)
		message = protowire.AppendBytes(protowire.AppendTag(message, 4, protowire.BytesType), read)
		write := protowire.AppendString(protowire.AppendTag(read, 2, protowire.BytesType), c.value)
		message = protowire.AppendBytes(protowire.AppendTag(message, 5, protowire.BytesType), write)
	}
	if l.work.keyspace == defaultKeyspace {
		c.commits++
		message = protowire.AppendVarint(protowire.AppendTag(message, 7, protowire.VarintType), c.commits)
	}
	_, err := c.ask(l, runCommit, message)
	return err
}

// The numbers of the fields in RunRequest. The responses have the same fields in RunResponse.
const (
	runRange  protowire.Number = 1
	runCommit protowire.Number = 2
)

// ask sends a request on the caller's stream of ostraka.v1.Transactions/Run, and returns the response.
func (c *caller) ask(l *loop, field protowire.Number, request []byte) ([]byte, error) {
	if c.stream == nil {
		ctx, err := c.withSession(l)
		if err != nil {
			return nil, err
		}
		both := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
		stream, err := c.client.ActiveConnection().NewStream(
			ctx, both, "/ostraka.v1.Transactions/Run", grpc.ForceCodec(encoded{}))
		if err != nil {
			return nil, err
		}
		c.stream = stream
	}
	message := protowire.AppendBytes(protowire.AppendTag(nil, field, protowire.BytesType), request)
	if err := c.stream.SendMsg(message); err != nil {
		return nil, err
	}
	var reply []byte
	if err := c.stream.RecvMsg(&reply); err != nil {
		return nil, err
	}
	found, _, size := protowire.ConsumeTag(reply)
	if size < 0 {
		return nil, protowire.ParseError(size)
	}
	response, size := protowire.ConsumeBytes(reply[size:])
	if size < 0 {
		return nil, protowire.ParseError(size)
	}
	if found == field {
		return response, nil
	}
	code, _ := protowire.ConsumeVarint(response[1:]) // The first field of RunError.
	return nil, grpcstatus.Errorf(codes.Code(code), "%q", response)
}

const defaultKeyspace = "default"

// withSession is the context of a stream. In the default keyspace, it names a new session.
func (c *caller) withSession(l *loop) (context.Context, error) {
	if l.work.keyspace != defaultKeyspace {
		return l.ctx, nil
	}
	var reply []byte
	err := c.client.ActiveConnection().Invoke(
		l.ctx, "/ostraka.v1.Sessions/Register", []byte{}, &reply, grpc.ForceCodec(encoded{}))
	if err != nil {
		return nil, err
	}
	_, _, header := protowire.ConsumeField(reply)
	session, _ := protowire.ConsumeVarint(reply[header+1:])
	return metadata.AppendToOutgoingContext(
		l.ctx, "ostraka-client", fmt.Sprint(session), "ostraka-request", "1", "ostraka-acked", "0"), nil
}

// encoded is the codec of messages that are encoded already.
type encoded struct{}

func (encoded) Marshal(message any) ([]byte, error) { return message.([]byte), nil }

func (encoded) Unmarshal(data []byte, message any) error {
	*message.(*[]byte) = append([]byte(nil), data...)
	return nil
}

func (encoded) Name() string { return "proto" }
