// Runs Ostraka and its peers on the same work, with the same client. docs/operate/performance.md has the method.
//
//	peers [FLAGS] bench    puts, gets and transactions in closed loops; CPU time, memory and failover
//	peers [FLAGS] tail     puts at a fixed rate, through flushes, a compaction, a backup and a snapshot
//	peers [FLAGS] durable  shows with strace that a put waits for a sync on a majority
package main

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

const keySize, valueSize, ramp = 12, 256, 200 * time.Millisecond

var (
	home     = flag.String("dir", "", "the directory of the peers; the members' data is below it")
	ostraka  = flag.String("ostraka", "", "Ostraka's command")
	etcd     = flag.String("etcd", "", "etcd's command; without it, etcd is left out")
	names    = flag.String("systems", "ostraka,ostraka-sharded,etcd,zookeeper,nats,dragonboat,floor", "those that are not installed are left out")
	only     = flag.String("rows", "", "a regular expression for the rows")
	seconds  = flag.Float64("secs", 1, "measured seconds of a slice")
	rounds   = flag.Int("rounds", 3, "slices of each row and system")
	warm     = flag.Float64("warm", 3, "seconds of warm-up")
	jitLimit = flag.Float64("jit", 85, "seconds after which ZooKeeper begins no further pass of warm-up")
	kills    = flag.Int("kills", 3, "how often each leader is killed")
	conns    = flag.Int("conns", 15, "connections, spread over the members; the first is to the leader")
	atLeader = flag.Bool("leader", false, "all connections go to the leader")
	factor   = flag.Int("times", 1, "multiplies the clients of each row, to saturate a leader")
	keyCount = flag.Int("keys", 10000, "number of keys")
	rate     = flag.Int("rate", 4000, "tail: puts per second")
	long     = flag.Int("tail-secs", 70, "tail: seconds")
	port     = flag.Int("port", 17000, "the first of 100 ports on loopback")
	zkFlags  = flag.String("zk-flags", "", "more flags for ZooKeeper's JVM")
	natsSync = flag.String("nats-sync", "always", "sync_interval of NATS; its own default is 2m, which is not durable")
	keep     = flag.Bool("keep", false, "keep the members' data and logs")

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

func main() {
	flag.Parse()
	debug.SetGCPercent(400)
	for i := range max(*keyCount, 16) {
		keys = append(keys, fmt.Sprintf("key-%08d", i))
	}
	for i := range 16 {
		hot = append(hot, fmt.Sprintf("hot-%08d", i))
	}
	rand.NewChaCha8([32]byte{}).Read(noise)
	mode := cmp.Or(flag.Arg(0), "bench")
	if mode == "member" {
		ownMembers[flag.Arg(1)](must(strconv.Atoi(flag.Arg(2))), must(strconv.Atoi(flag.Arg(3))), flag.Arg(4))
	} else if !slices.Contains([]string{"bench", "tail", "durable"}, mode) || flag.NArg() > 1 {
		fmt.Fprintln(os.Stderr, "the last argument must be bench, tail or durable")
		os.Exit(2)
	}
	runtime.GOMAXPROCS(map[bool]int{true: 2, false: 1}[mode == "tail"]) // One thread is the cheapest client; tail's sender needs its own.
	dir, begin := must(os.MkdirTemp(*home, "data")), time.Now()
	var all []*system
	for i, name := range strings.Split(*names, ",") {
		s := &system{name: name, dir: dir + "/" + name, base: *port + 10*i}
		if s.isInstalled() {
			all = append(all, s)
		} else {
			fmt.Println(name, "is not installed")
		}
	}
	finish := sync.OnceFunc(func() {
		for _, s := range all {
			s.stop()
		}
		if !*keep {
			os.RemoveAll(dir)
		}
	})
	defer finish()
	interrupt := make(chan os.Signal, 1)
	signal.Notify(interrupt, syscall.SIGINT, syscall.SIGTERM)
	go func() {
		select {
		case <-interrupt:
		case <-time.After(30 * time.Minute):
		}
		finish()
		os.Exit(1)
	}()
	fmt.Printf("%d cores, load average %s\n", runtime.NumCPU(), after(must(os.ReadFile("/proc/loadavg")), "", " "))
	if mode == "bench" {
		printSyncTimes(dir)
		bench(all)
	} else {
		for _, s := range all {
			if s.start(); mode == "tail" {
				s.warmUp()
				tail(s)
			} else {
				durable(s)
			}
			s.stop()
		}
	}
	fmt.Printf("%.0f s in all\n", time.Since(begin).Seconds())
}
