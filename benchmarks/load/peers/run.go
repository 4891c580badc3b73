// Package peers gives Ostraka and other systems the same work, with the same client. harness/peers.py runs it.
//
//	load peers [FLAGS] bench    puts, gets and transactions in closed loops; CPU time, memory and failover
//	load peers [FLAGS] tail     puts at a fixed rate, through flushes, a compaction, a backup and a snapshot
//	load peers [FLAGS] durable  shows with strace that a put waits for a sync on a majority
package peers

import (
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"time"
)

const keySize, valueSize, ramp = 12, 256, 200 * time.Millisecond

var (
	flags    = flag.NewFlagSet("peers", flag.ExitOnError)
	home     = flags.String("dir", "", "a directory on the members' disk")
	systems  = flags.String("systems", "", "the name, the members and the ports of each system, as JSON")
	etcdctl  = flags.String("etcdctl", "", "tail: the command that saves a backup")
	only     = flags.String("rows", "^put (1|256)$|hot", "a regular expression for the rows")
	seconds  = flags.Float64("secs", 0.4, "measured seconds of a slice")
	rounds   = flags.Int("rounds", 9, "slices of each row and system")
	warm     = flags.Float64("warm", 3, "seconds of warm-up")
	jitLimit = flags.Float64("jit", 85, "seconds after which ZooKeeper begins no further pass of warm-up")
	kills    = flags.Int("kills", 3, "how often each leader is killed")
	conns    = flags.Int("conns", 15, "connections, spread over the members; the first is to the leader")
	atLeader = flags.Bool("leader", false, "all connections go to the leader")
	factor   = flags.Int("times", 1, "multiplies the clients of each row, to saturate a leader")
	keyCount = flags.Int("keys", 10000, "number of keys")
	rate     = flags.Int("rate", 4000, "tail: puts per second")
	long     = flags.Int("tail-secs", 70, "tail: seconds")

	keys, hot []string
	noise     = make([]byte, 1<<20)
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T { check(err); return value }

func retry(limit time.Duration, try func() error) error {
	for end := time.Now().Add(limit); ; time.Sleep(100 * time.Millisecond) {
		if err := try(); err == nil || time.Now().After(end) {
			return err
		}
	}
}

func span(seconds float64) time.Duration { return time.Duration(seconds * 1e9) }

func randomValue() []byte { at := rand.IntN(len(noise) - valueSize); return noise[at : at+valueSize] }

func quantile(sorted []float64, q float64) float64 {
	if len(sorted) == 0 {
		return 0
	}
	return sorted[min(len(sorted)-1, int(q*float64(len(sorted))))]
}

// Run runs the mode that the arguments name.
func Run(arguments []string) {
	flags.Parse(arguments)
	debug.SetGCPercent(400)
	for i := range max(*keyCount, 16) {
		keys = append(keys, fmt.Sprintf("key-%08d", i))
	}
	for i := range 16 {
		hot = append(hot, fmt.Sprintf("hot-%08d", i))
	}
	rand.NewChaCha8([32]byte{}).Read(noise)
	var all []*system
	check(json.Unmarshal([]byte(*systems), &all))
	mode := flags.Arg(0)
	if mode == "member" {
		ownMembers[all[0].Name](all[0].Ports, must(strconv.Atoi(flags.Arg(1))), *home)
	} else if !slices.Contains([]string{"bench", "tail", "durable"}, mode) || flags.NArg() > 1 {
		fmt.Fprintln(os.Stderr, "the last argument must be bench, tail or durable")
		os.Exit(2)
	}
	runtime.GOMAXPROCS(map[bool]int{true: 2, false: 1}[mode == "tail"]) // One thread is the cheapest client; tail's sender needs its own.
	dir, begin := must(os.MkdirTemp(*home, "data")), time.Now()
	defer os.RemoveAll(dir)
	time.AfterFunc(30*time.Minute, func() { panic("the run has not ended within 30 minutes") })
	if mode == "bench" {
		printSyncTimes(dir)
		bench(all)
	} else {
		for _, s := range all {
			if s.start(); mode == "tail" {
				s.warmUp()
				tail(s)
			} else {
				durable(s, dir)
			}
			s.stop()
		}
	}
	fmt.Printf("%.0f s in all\n", time.Since(begin).Seconds())
}
