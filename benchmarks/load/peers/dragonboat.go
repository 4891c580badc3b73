//go:build dragonboat

// The library dragonboat with one Raft group, behind the floor's protocol and with its map.

package peers

import (
	"context"
	"encoding/gob"
	"io"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/plugin/tan"
	sm "github.com/lni/dragonboat/v4/statemachine"
)

func init() { ownMembers["dragonboat"] = boat }

func (s store) Update(e sm.Entry) (sm.Result, error) {
	return sm.Result{Value: uint64(s.apply(e.Cmd))}, nil
}
func (s store) Lookup(key any) (any, error) { return s[string(key.([]byte))], nil }
func (s store) Close() error                { return nil }
func (s store) SaveSnapshot(w io.Writer, _ sm.ISnapshotFileCollection, _ <-chan struct{}) error {
	return gob.NewEncoder(w).Encode(s)
}
func (s store) RecoverFromSnapshot(r io.Reader, _ []sm.SnapshotFile, _ <-chan struct{}) error {
	return gob.NewDecoder(r).Decode(&s)
}

func boat(members []ports, i int, dir string) {
	host := must(dragonboat.NewNodeHost(config.NodeHostConfig{NodeHostDir: dir, RTTMillisecond: 100, RaftAddress: address(members[i].Peer),
		Expert: config.ExpertConfig{LogDBFactory: tan.Factory}}))
	initialMembers := map[uint64]string{1: address(members[0].Peer), 2: address(members[1].Peer), 3: address(members[2].Peer)}
	check(host.StartReplica(initialMembers, false, func(_, _ uint64) sm.IStateMachine { return store{} }, config.Config{ReplicaID: uint64(i + 1),
		ShardID: 1, HeartbeatRTT: 1, ElectionRTT: 10, CheckQuorum: true, PreVote: true, SnapshotEntries: 100000, CompactionOverhead: 5000}))
	session := host.GetNoOPSession(1)
	execute := func(ctx context.Context, command []byte) (byte, row) {
		var found any
		var result sm.Result
		var err error
		switch command[0] {
		case opGet:
			found, err = host.SyncRead(ctx, 1, command[1:])
		case opLocal:
			found, err = host.StaleRead(1, command[1:])
		default:
			result, err = host.SyncPropose(ctx, session, command)
		}
		if err != nil {
			return 2, row{}
		}
		r, _ := found.(row)
		return byte(result.Value), r
	}
	work := make(chan request, 1<<16)
	for range 512 {
		go func() {
			for r := range work {
				ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
				if r.command[0] != opRaw {
					r.reply(execute(ctx, r.command))
				} else if leader, _, _, _ := host.GetLeaderID(1); leader != uint64(i+1) {
					r.reply(2, row{})
				} else {
					r.reply(0, row{})
				}
				cancel()
			}
		}()
	}
	serve(members[i].Client, func(r request) { work <- r })
}
