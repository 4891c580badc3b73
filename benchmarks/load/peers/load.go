// Runs one row on one system, and measures it.

package peers

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
	"unsafe"
)

// cpu returns the µs that each member has used, then those of this process, then those of the leader's main thread.
func (s *system) cpu(leader int) (used []float64) {
	clock := func(pid int) float64 {
		var t syscall.Timespec
		syscall.Syscall(syscall.SYS_CLOCK_GETTIME, uintptr(^pid<<3|2), uintptr(unsafe.Pointer(&t)), 0)
		return float64(t.Nano()) / 1e3
	}
	for _, pid := range s.pids {
		used = append(used, clock(pid))
	}
	b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/schedstat", s.pids[leader]))
	return append(used, clock(os.Getpid()), float64(number(after(b, "", " ")))/1e3)
}

func (s *system) memory() (mib int64) {
	for _, pid := range s.pids {
		b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		mib = max(mib, number([]byte(strings.TrimSpace(string(after(b, "VmHWM:", "k")))))>>10)
	}
	return mib
}

func sum(all []float64) (total float64) {
	for _, x := range all {
		total += x
	}
	return total
}

type result struct {
	Total, Errors, Conflicts                  int
	Rate, P50, P99, All, Leader, Loop, Client float64
}

type tally struct {
	sync.Mutex
	times         []float64
	total, errors int
}

// loop is one closed-loop caller. Only answers between the ramp and the end count for rate and latency.
func (t *tally) loop(begin time.Time, seconds float64, operation func() error) {
	var times []float64
	var err error
	total, end := 0, ramp+span(seconds)
	for start := time.Since(begin); start < end; total++ {
		if err = operation(); err != nil {
			break
		}
		now := time.Since(begin)
		if now >= ramp && now < end {
			times = append(times, float64(now-start)/1e6)
		}
		start = now
	}
	t.Lock()
	defer t.Unlock()
	if t.times, t.total = append(t.times, times...), t.total+total; err != nil {
		if t.errors++; t.errors == 1 {
			fmt.Fprintln(os.Stderr, "error:", err)
		}
	}
}

func (t *tally) result(seconds float64) result {
	slices.Sort(t.times)
	return result{Total: t.total, Errors: t.errors, Rate: float64(len(t.times)) / seconds, P50: quantile(t.times, .5), P99: quantile(t.times, .99)}
}

type work struct {
	name    string
	op      byte
	clients int
}

var rows = []work{{"put 1", opPut, 1}, {"put 64", opPut, 64}, {"put 256", opPut, 256}, {"get 1", opGet, 1}, {"get 64", opGet, 64},
	{"get 256", opGet, 256}, {"stale get 64", opLocal, 64}, {"txn 64", opCommit, 64}, {"hot txn 64", opCommit, 64}}

func (s *system) links(n, leader int, lifetime time.Duration) (links []*link) {
	for i := range n {
		if *atLeader || s.isFloor() {
			i = 0
		}
		links = append(links, must(s.connect((leader+i)%3, lifetime)))
	}
	return links
}

// slice runs one row once. The CPU time includes what the members do afterwards, until they are nearly idle.
func (s *system) slice(w work, seconds float64) (r result) {
	w.clients *= *factor
	leader, lifetime, n := s.leader(), span(seconds+30), len(s.pids)
	links := s.links(min(*conns, w.clients), leader, lifetime)
	before := s.cpu(leader)
	var t tally
	var all sync.WaitGroup
	begin, among, conflicts := time.Now(), keys, make([]float64, w.clients)
	if strings.HasPrefix(w.name, "hot") {
		among = hot
	}
	for i := range w.clients {
		l, a := links[i%len(links)], &call{op: w.op}
		transact := s.transactions(l, i, among)
		all.Go(func() {
			t.loop(begin, seconds, func() error {
				if w.op == opCommit {
					n, err := transact()
					conflicts[i] += float64(n)
					return err
				}
				a.key[0], a.value[0] = keys[rand.IntN(len(keys))], randomValue()
				if err := l.do(a); err != nil || w.op == opPut || len(a.got) == valueSize {
					return err
				}
				return fmt.Errorf("read %d bytes", len(a.got))
			})
		})
	}
	all.Wait()
	r = t.result(seconds)
	if r.Conflicts = int(sum(conflicts)); len(among) == len(hot) {
		s.commits, s.doubts = s.commits+r.Total, s.doubts+r.Errors
	}
	now := s.cpu(leader)
	client := now[n] - before[n]
	for range 20 {
		last := sum(now[:n])
		time.Sleep(50 * time.Millisecond)
		if now = s.cpu(leader); sum(now[:n])-last < 5000 {
			break
		}
	}
	for _, l := range links {
		l.Close()
	}
	ops := float64(max(1, r.Total))
	r.All, r.Leader, r.Client = (sum(now[:n])-sum(before[:n]))/ops, (now[leader]-before[leader])/ops, client/ops
	r.Loop = (now[n+1] - before[n+1]) / ops
	return r
}

func (s *system) can(w work) bool {
	return s.Name != "ostraka-sharded" || w.op != opLocal
}

// jit returns the µs that the members have used, and those of their JVMs' compilers.
func (s *system) jit() (all, compilers float64) {
	for _, pid := range s.pids {
		for _, task := range must(filepath.Glob(fmt.Sprintf("/proc/%d/task/*", pid))) {
			if name, _ := os.ReadFile(task + "/comm"); strings.Contains(string(name), "Compiler") {
				b, _ := os.ReadFile(task + "/schedstat")
				compilers += float64(number(after(b, "", " "))) / 1e3
			}
		}
	}
	return sum(s.cpu(0)[:len(s.pids)]), compilers
}

// warmUp runs three rows. A JVM then runs all rows, until its compilers take less than 5 % of the CPU time.
func (s *system) warmUp() {
	for _, w := range []work{rows[2], rows[4], rows[7]} {
		if *warm > 0 && s.can(w) {
			s.slice(w, *warm/3)
		}
	}
	for begin := time.Now(); s.Name == "zookeeper" && time.Since(begin) < span(*jitLimit); {
		all, compilers := s.jit()
		for _, w := range rows {
			s.slice(w, *warm/3)
		}
		allNow, compilersNow := s.jit()
		share := (compilersNow - compilers) / (allNow - all)
		if fmt.Printf("zookeeper's warm-up: the JIT took %.0f %% of the CPU time\n", 100*share); share < .05 {
			break
		}
	}
}
