// Command load drives a cluster that speaks etcd's v3 API, through etcd's own client.
//
// It does one thing a run, named by -do, and prints its result as one line of JSON, the last line on stdout:
//
//	status  asks each endpoint who it is, who leads, and how far it has come;
//	users   creates users, and makes the cluster require them: see users.go;
//	fill    writes every key once, and waits until each endpoint has all of them;
//	put, get, serializable-get, mix, txn, previous, five-puts, clear
//	        a closed loop: each caller sends its next request when the last one was answered;
//	transact, stm
//	        the same with interactive transactions: see transactions.go;
//	lock, renew
//	        the same with a lease for each caller: see sessions.go;
//	watch   a fixed number of updates under three watches: see watches.go;
//	careful, careless
//	        a light load with locks, and one beyond the capacity: see neighbours.go;
//	jobs    several programs side by side: see jobs.go;
//	repeat  the same for each line on stdin, with one line of results each;
//	operation
//	        a fixed amount of lists, locks or other work: see operations.go;
//	outage  one put at a time, repeated until it succeeds: see outage.go;
//	pods    the requests of Kubernetes' API servers: see pods.go.
//
// Without -untuned, it collects its garbage four times less often than Go would, which leaves more CPU to the servers.
//
// A closed loop runs in slices (short periods of load), so that several clusters can take turns. It prints "paused"
// and waits for a line on stdin. Each line starts one slice: the loop warms up, measures, and pauses again. When stdin
// is closed, it prints one report for all slices.
//
// `load peers` has a lean client instead, which also speaks the protocols of other systems: see peers/run.go.
package main

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"runtime/debug"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"ostraka/benchmarks/load/peers"
)

const (
	callersPerConnection = 16
	prefix               = "bench/"
)

func main() {
	if len(os.Args) > 1 && os.Args[1] == "peers" {
		peers.Run(os.Args[2:])
	} else if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "load:", err)
		os.Exit(1)
	}
}

func run() error {
	var work workload
	do := flag.String("do", "status", "status, users, fill, put, get, serializable-get, mix, txn, previous, five-puts, clear, transact, stm, lock, renew, watch, careful, careless, jobs, repeat, operation, outage or pods")
	name := flag.String("operation", "", "for operation, pods and careless: its name")
	rate := flag.Float64("rate", 0, "for careless: calls per second; 0: a closed loop")
	jobs := flag.String("jobs", "", "for jobs and repeat: their list, as JSON")
	older := flag.Int64("older", 0, "for operation and pods: the revision of older lists")
	updates := flag.Int("updates", 8000, "for watch: the number of updates")
	timeout := flag.Duration("timeout", time.Second, "for outage: the timeout of each attempt")
	endpoints := flag.String("endpoints", "", "the nodes' client URLs, with commas between them; the first is used first")
	flag.IntVar(&work.callers, "callers", 1, "how many requests are under way at once")
	flag.IntVar(&work.connections, "connections", 0, "over how many connections; 0: one for 16 callers")
	flag.IntVar(&work.keys, "keys", 10_000, "how many keys there are")
	flag.IntVar(&work.valueSize, "value", 256, "bytes in a value")
	flag.IntVar(&work.touched, "touched", 2, "for transact: how many keys a transaction reads and writes")
	flag.StringVar(&login, "login", "", "the user to log in as: name:password")
	flag.StringVar(&certificate, "certificate", "", "a folder with client.crt and client.key")
	flag.StringVar(&work.keyspace, "keyspace", "", "the sharded keyspace of Ostraka to use; empty: the default one")
	flag.StringVar(&work.bucket, "bucket", "", "for fill, put and get: the bucket of Ostraka to use instead of a keyspace")
	flag.StringVar(&work.metadata, "metadata", "", "metadata of all requests: name=value, with spaces between them")
	flag.StringVar(&work.owners, "owners", "", "for closed loops: the endpoint for each equal part of the keys, with commas between them")
	flag.BoolVar(&work.lean, "lean", false, "for get and serializable-get: send the requests without grpc-go, which takes less CPU")
	flag.DurationVar(&work.warmup, "warmup", time.Second, "how long to run before measuring, in each slice")
	flag.DurationVar(&work.measured, "measured", 5*time.Second, "how long to measure, in each slice")
	flag.DurationVar(&work.pause, "pause", 0, "for closed loops: the mean of a random pause before each request; for outage: the pause")
	flag.BoolVar(&work.untuned, "untuned", false, "for closed loops: each client uses all endpoints in turn, and Go keeps its defaults")
	flag.BoolVar(&work.popular, "popular", false, "for closed loops: choose keys by Zipf's law, instead of evenly")
	flag.Parse()
	if !work.untuned {
		debug.SetGCPercent(400)
	}

	nodes := strings.Split(*endpoints, ",")
	var result any
	var err error
	switch *do {
	case "status":
		result, err = status(nodes)
	case "users":
		result, err = enableUsers(nodes)
	case "fill":
		result, err = fill(nodes, work)
	case "watch":
		result, err = watchUpdates(nodes, work, *updates)
	case "careful":
		result, err = careful(nodes, work)
	case "careless":
		result, err = careless(nodes, *name, *rate, work)
	case "jobs":
		result, err = runJobs(nodes, *jobs, work)
	case "repeat":
		return repeatJobs(nodes, *jobs, work)
	case "operation":
		result, err = operate(nodes, *name, work.keyspace, *older)
	case "outage":
		result, err = putSteadily(nodes, *timeout, work.pause)
	case "pods":
		result, err = servePods(nodes, *name, work, *older)
	default:
		known := false
		if work.kind, known = kinds[*do]; !known {
			return fmt.Errorf("-do %s is unknown; see -help", *do)
		}
		result, err = closedLoop(nodes, work)
	}
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(result)
}

// connect opens one connection to each of the first count endpoints, beginning again when they run out.
// An endpoint may be a list with commas, which its client uses in turn. A request is tried once, so failures are seen.
func connect(endpoints []string, count int, options ...grpc.DialOption) ([]*clientv3.Client, error) {
	clients := make([]*clientv3.Client, count)
	for i := range clients {
		config, err := clientConfig(strings.Split(endpoints[i%len(endpoints)], ","))
		if err != nil {
			return nil, err
		}
		config.DialOptions = options
		config.MaxUnaryRetries = 1
		client, err := clientv3.New(config)
		if err != nil {
			return nil, fmt.Errorf("connect to %s: %w", endpoints[i%len(endpoints)], err)
		}
		clients[i] = client
	}
	return clients, nil
}

// clientConfig has the certificate and the login of the command line.
func clientConfig(endpoints []string) (clientv3.Config, error) {
	config := clientv3.Config{Endpoints: endpoints, DialTimeout: 5 * time.Second, Logger: zap.NewNop()}
	config.Username, config.Password, _ = strings.Cut(login, ":")
	if strings.HasPrefix(endpoints[0], "https://") {
		config.TLS = &tls.Config{InsecureSkipVerify: true} // The nodes' certificates are generated.
		if certificate != "" {
			pair, err := tls.LoadX509KeyPair(certificate+"/client.crt", certificate+"/client.key")
			if err != nil {
				return config, err
			}
			config.TLS.Certificates = []tls.Certificate{pair}
		}
	}
	return config, nil
}

type nodeStatus struct {
	Endpoint string `json:"endpoint"`
	Member   uint64 `json:"member"`
	Leader   uint64 `json:"leader"`
	Version  string `json:"version"`
	Term     uint64 `json:"term"`
	Index    uint64 `json:"index"`
	DbSize   int64  `json:"db_size"`
}

func status(endpoints []string) ([]nodeStatus, error) {
	clients, err := connect(endpoints, len(endpoints))
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	nodes := make([]nodeStatus, len(endpoints))
	for i, endpoint := range endpoints {
		reply, err := clients[i].Status(ctx, endpoint)
		if err != nil {
			return nil, fmt.Errorf("status of %s: %w", endpoint, err)
		}
		nodes[i] = nodeStatus{endpoint, reply.Header.MemberId, reply.Leader, reply.Version,
			reply.RaftTerm, reply.RaftIndex, reply.DbSize}
	}
	return nodes, nil
}

type filled struct {
	Keys    int     `json:"keys"`
	Seconds float64 `json:"seconds"`
}

// fill writes all keys with 64 callers, then waits until each node answers for itself that it has them.
func fill(endpoints []string, work workload) (filled, error) {
	const callers = 64
	ctx, cancel := context.WithTimeout(work.context(), 2*time.Minute+time.Duration(work.keys)*time.Millisecond)
	defer cancel()
	clients, err := connect(endpoints, callers/callersPerConnection)
	if err != nil {
		return filled{}, err
	}
	begin := time.Now()
	errs := make(chan error, callers)
	for first := range callers {
		go func() {
			value := randomValue(work.valueSize, uint64(first))
			for n := first; n < work.keys; n += callers {
				// Half of the callers begin in the middle of the keys. If all callers began at the start, a slow fill of a
				// sharded keyspace would write to one data group at a time, so the balancer would move ranges.
				key := n/2 + n%2*((work.keys+1)/2)
				if err := put(ctx, clients[first%len(clients)], work.bucket, keyName(key), value); err != nil {
					errs <- err
					return
				}
			}
			errs <- nil
		}()
	}
	for range callers {
		if err := <-errs; err != nil {
			return filled{}, err
		}
	}
	took := time.Since(begin).Seconds()
	if work.bucket != "" {
		return filled{work.keys, took}, nil
	}
	return filled{work.keys, took}, awaitAllKeys(ctx, endpoints, work.keys)
}

func put(ctx context.Context, client *clientv3.Client, bucket, key, value string) error {
	if bucket != "" {
		return bucketPut(ctx, client, bucket, key, value)
	}
	if _, err := client.Put(ctx, key, value); err != nil {
		return fmt.Errorf("put %s: %w", key, err)
	}
	return nil
}

func awaitAllKeys(ctx context.Context, endpoints []string, keys int) error {
	clients, err := connect(endpoints, len(endpoints))
	if err != nil {
		return err
	}
	for i, client := range clients {
		for {
			reply, err := client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithCountOnly(), clientv3.WithSerializable())
			if err != nil {
				return fmt.Errorf("count the keys of %s: %w", endpoints[i], err)
			}
			if reply.Count == int64(keys) {
				break
			}
			if reply.Count > int64(keys) {
				return fmt.Errorf("%s has %d keys after %d were written", endpoints[i], reply.Count, keys)
			}
			time.Sleep(50 * time.Millisecond)
		}
	}
	return nil
}

func keyName(key int) string { return fmt.Sprintf("%s%08d", prefix, key) }
