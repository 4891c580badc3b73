// The run tail: the longest waits at a fixed rate of puts. docs/reference/pauses.md has the figures.

package peers

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// tail measures flushes. etcd and Ostraka then save, transfer and compact the history that these puts have left.
func tail(s *system) {
	leader := s.leader()
	links := s.links(*conns, leader, span(float64(*long)+300))
	fmt.Printf("\n| %s, during | seconds | p50, ms | p99 | p99.9 | longest | longest sync | elections | transfers | sender's delay | CPU µs | errors |\n", s.Name)
	fmt.Println("|---|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|---:|")
	s.during("puts and flushes", links, func() { time.Sleep(span(float64(*long))) })
	if s.Name == "ostraka" || s.Name == "etcd" {
		s.during("a backup", links, func() { s.backUp(leader) })
		s.during("a snapshot for a fourth member", links, func() { s.fillLearner(leader) })
		s.during("a compaction", links, func() {
			physical := pbInt(pbInt(nil, 1, s.revision(leader)-1000), 2, 1)
			check(s.once(leader, 2*time.Minute, raw("/etcdserverpb.KV/Compact", physical)))
		})
	}
	fmt.Printf("  largest member %d MiB\n", s.memory())
}

// during sends puts until the work has ended, whether answers come or not. Latency counts from the planned time.
func (s *system) during(name string, links []*link, work func()) {
	var all sync.WaitGroup
	var ended atomic.Bool
	t, late := tally{times: make([]float64, 0, *rate*(*long+1))}, 0.0
	s.askForLine("observe")
	before, begin := s.cpu(0), time.Now()
	all.Go(func() {
		for i := 0; !ended.Load(); i++ {
			due := span(float64(i) / float64(*rate))
			for time.Since(begin) < due {
				wait := syscall.NsecToTimespec(int64(due - time.Since(begin)))
				syscall.Nanosleep(&wait, nil)
			}
			late = max(late, float64(time.Since(begin)-due)/1e6)
			all.Go(func() {
				err := links[i%len(links)].do(&call{op: opPut, key: [2]string{keys[rand.IntN(len(keys))]}, value: [2][]byte{randomValue()}})
				took := float64(time.Since(begin)-due) / 1e6
				t.Lock()
				defer t.Unlock()
				if t.times = append(t.times, took); err != nil {
					t.errors++
				}
			})
		}
	})
	work()
	ended.Store(true)
	all.Wait()
	used := sum(s.cpu(0)[:len(s.pids)]) - sum(before[:len(s.pids)])
	seconds := time.Since(begin).Seconds()
	causes := s.askForLine("causes")
	slices.Sort(t.times)
	fmt.Printf("| %s | %.1f | %.1f | %.0f | %.0f | %.0f | %s | %.0f | %.0f | %d |\n", name, seconds, quantile(t.times, .5),
		quantile(t.times, .99), quantile(t.times, .999), quantile(t.times, 1), causes, late, used/float64(len(t.times)), t.errors)
}

// revision returns that of a member's state, or 0 if it does not answer.
func (s *system) revision(i int) int64 {
	c := &call{op: opLocal, key: [2]string{keys[0]}}
	s.once(i, 5*time.Second, c)
	return c.gotRev
}

// backUp saves a backup with etcdctl. The file is in memory, as if the client had a disk of its own.
func (s *system) backUp(i int) {
	dir := must(os.MkdirTemp("/dev/shm", "backup"))
	defer os.RemoveAll(dir)
	check(exec.Command(*etcdctl, "--endpoints", address(s.Ports[i].Client), "snapshot", "save", dir+"/backup.db").Run())
}

// fillLearner starts a fourth member with an empty disk, and removes it when it has caught up.
func (s *system) fillLearner(leader int) {
	const learner = 3
	url := "http://" + address(s.Ports[learner].Peer)
	added := raw("/etcdserverpb.Cluster/MemberAdd", pbInt(pbText(nil, 1, url), 2, 1))
	check(s.once(leader, time.Minute, added))
	s.ask("launch", learner)
	defer s.ask("kill", learner)
	check(retry(time.Minute, func() error {
		if s.revision(learner) < max(added.gotRev, s.revision(leader)-int64(*rate)/10) {
			return errors.New("the learner does not catch up")
		}
		return nil
	}))
	_, id := pb(added.got, 2, 1)
	check(s.once(leader, time.Minute, raw("/etcdserverpb.Cluster/MemberRemove", pbInt(nil, 1, id))))
}
