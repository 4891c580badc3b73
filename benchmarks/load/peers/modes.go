// The runs bench and durable, and their reports.

package peers

import (
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// failover kills the leader, then tries a put on a new connection to a survivor every 20 ms.
func (s *system) failover(restart bool) float64 {
	leader, acked := s.leader(), make(chan time.Duration, 1500)
	time.Sleep(span(.5 + rand.Float64()/10))
	begin := time.Now()
	check(syscall.Kill(s.pids[leader], syscall.SIGKILL))
	if restart {
		defer func() { s.launch(leader); s.ready() }()
	}
	for n := range cap(acked) {
		select {
		case took := <-acked:
			return took.Seconds()
		case <-time.After(20 * time.Millisecond):
		}
		go func() {
			if s.once((leader+1+n%2)%3, 2*time.Second, &call{op: opPut, key: [2]string{keys[0]}, value: [2][]byte{randomValue()}}) == nil {
				acked <- time.Since(begin)
			}
		}()
	}
	return -1
}

func printSyncTimes(dir string) {
	write := ring(dir + "/probe")
	for _, size := range []int{330, 64 * 330, 256 * 330} {
		var times []float64
		for range 200 {
			begin := time.Now()
			write(noise[:size])
			times = append(times, float64(time.Since(begin))/1e6)
		}
		slices.Sort(times)
		fmt.Printf("write and fdatasync of %d bytes, alone: p50 %.3f ms, p99 %.3f ms\n", size, quantile(times, .5), quantile(times, .99))
	}
}

// bench starts all clusters, and lets them take turns in each row, because the machine's speed drifts.
func bench(all []*system) {
	for _, s := range all {
		s.start()
		s.warmUp()
		fmt.Fprintln(os.Stderr, s.Name, "is warm")
	}
	fmt.Printf("\nMedians of %d slices of %g s, with %d times the row's clients. CPU: µs per operation; loop: the main thread of Ostraka's leader.\n", *rounds, *seconds, *factor)
	fmt.Printf("%-13s%-16s%9s%16s%8s%8s%9s%8s%7s%8s%10s%7s\n", "row", "system", "ops/s", "least-most", "p50 ms", "p99 ms", "CPU all", "leader", "loop", "client", "conflicts", "errors")
	for _, w := range rows {
		results := map[*system][]result{}
		for round := range *rounds {
			for i := range all {
				if s := all[(i+round*3)%len(all)]; s.can(w) && regexp.MustCompile(*only).MatchString(w.name) {
					results[s] = append(results[s], s.slice(w, *seconds))
				}
			}
		}
		for _, s := range all {
			of := func(field func(result) float64) (values []float64) {
				for _, r := range results[s] {
					values = append(values, field(r))
				}
				slices.Sort(values)
				return values
			}
			median := func(field func(result) float64) float64 { return quantile(of(field), .5) }
			if rates, loop := of(func(r result) float64 { return r.Rate }), "-"; len(rates) > 0 {
				if strings.HasPrefix(s.Name, "ostraka") {
					loop = fmt.Sprintf("%.1f", median(func(r result) float64 { return r.Loop }))
				}
				fmt.Printf("%-13s%-16s%9.0f%16s%8.2f%8.2f%9.1f%8.1f%7s%8.1f%10.2f%7.0f\n", w.name, s.Name, quantile(rates, .5),
					fmt.Sprintf("%.0f-%.0f", rates[0], quantile(rates, 1)), median(func(r result) float64 { return r.P50 }),
					median(func(r result) float64 { return r.P99 }), median(func(r result) float64 { return r.All }),
					median(func(r result) float64 { return r.Leader }), loop, median(func(r result) float64 { return r.Client }),
					median(func(r result) float64 { return float64(r.Conflicts) / float64(max(1, r.Total)) }),
					sum(of(func(r result) float64 { return float64(r.Errors) })))
			}
		}
	}
	fmt.Println()
	for _, s := range all {
		line := fmt.Sprintf("%-16s largest member %4d MiB", s.Name, s.memory())
		if !s.isFloor() {
			counted := 0
			for _, key := range hot {
				c := &call{op: opGet, key: [2]string{key}}
				check(s.once(s.leader(), 10*time.Second, c))
				counted += int(be.Uint64(c.got))
			}
			line += fmt.Sprintf("; hot counters right: %t; kill -9 of the leader to a write, s:", counted >= 2*s.commits && counted <= 2*(s.commits+s.doubts))
			for n := range *kills {
				line += fmt.Sprintf(" %.2f", s.failover(n+1 < *kills))
			}
		}
		fmt.Println(line)
		s.stop()
	}
}

// durable lets strace delay each sync of two members by 200 ms. If a majority must sync, no put can be faster.
func durable(s *system, dir string) {
	const syncs = "fsync,fdatasync,pwritev2" // Ostraka syncs with pwritev2(RWF_DSYNC).
	leader := s.leader()
	for free := range 3 {
		log := dir + "/strace"
		args := []string{"-f", "-qq", "-o", log, "-e", "trace=" + syncs, "-e", "inject=" + syncs + ":delay_enter=200000"}
		for i, pid := range s.pids {
			if i != (leader+free)%3 {
				args = append(args, "-p", strconv.Itoa(pid))
			}
		}
		l, strace, least := must(s.connect(leader, time.Minute)), exec.Command("strace", args...), time.Hour
		strace.Stderr, strace.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
		check(strace.Start())
		for range 4 {
			time.Sleep(time.Second)
			begin := time.Now()
			check(l.do(&call{op: opPut, key: [2]string{keys[0]}, value: [2][]byte{randomValue()}}))
			least = min(least, time.Since(begin))
		}
		strace.Process.Signal(syscall.SIGTERM)
		strace.Wait()
		l.Close()
		fmt.Printf("%-16s slow syncs on %-23s fastest of 4 puts %4d ms, %2d syncs on these two: %s\n", s.Name,
			[]string{"both followers:", "leader and follower 2:", "leader and follower 1:"}[free], least.Milliseconds(),
			strings.Count(string(must(os.ReadFile(log))), "(DELAYED)"), map[bool]string{true: "waits", false: "DOES NOT WAIT"}[least >= 200*time.Millisecond])
	}
}
