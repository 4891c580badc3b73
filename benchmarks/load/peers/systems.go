// Prepares each system, and finds its leader.

package peers

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"
)

type ports struct{ Client, Peer int }

type system struct {
	Name    string
	Members []string // Their names.
	Ports   []ports  // Of three members, and of a learner.
	pids    [3]int
	commits int // Of the hot keys; doubts are those with an unknown outcome.
	doubts  int
	isHot   []map[string]bool // The hot keys that each of Ostraka's clients remembers, also between slices.
}

func address(port int) string { return "127.0.0.1:" + strconv.Itoa(port) }

func (s *system) isFloor() bool { return s.Name == "floor" }

func (s *system) connect(i int, lifetime time.Duration) (*link, error) {
	var p protocol = plain{}
	switch s.Name {
	case "ostraka", "etcd":
		p = &grpc{}
	case "ostraka-sharded":
		p = &grpc{keyspace: "bench"}
	case "zookeeper":
		p = zookeeper{}
	case "nats":
		p = &nats{}
	}
	return dial(s.Ports[i].Client, p, lifetime)
}

// once makes one call on a new connection.
func (s *system) once(i int, lifetime time.Duration, c *call) error {
	l, err := s.connect(i, lifetime)
	if err != nil {
		return err
	}
	defer l.Close()
	return l.do(c)
}

func raw(name string, body []byte) *call {
	return &call{op: opRaw, key: [2]string{name}, value: [2][]byte{body}}
}

var answers = bufio.NewReader(os.Stdin)

// askForLine sends a request about this system to the launcher, and returns the answer. harness/peers.py lists them.
func (s *system) askForLine(action string, arguments ...any) string {
	fmt.Println(append([]any{action, s.Name}, arguments...)...)
	return strings.TrimSpace(must(answers.ReadString('\n')))
}

// ask lets the launcher launch or kill a member, and returns its process id.
func (s *system) ask(action string, i int) int { return must(strconv.Atoi(s.askForLine(action, i))) }

func (s *system) launch(i int) { s.pids[i] = s.ask("launch", i) }

func (s *system) stop() {
	for i := range s.pids {
		s.ask("kill", i)
	}
}

func (s *system) post(i int, path, body string) []byte {
	client := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	reply, err := client.Post("http://"+address(s.Ports[i].Client)+path, "application/json", strings.NewReader(body))
	if err != nil {
		return nil
	}
	defer reply.Body.Close()
	b, _ := io.ReadAll(reply.Body)
	return bytes.ReplaceAll(b, []byte(`": `), []byte(`":`))
}

func (s *system) leads(i int) bool {
	switch s.Name {
	case "ostraka", "ostraka-sharded", "etcd":
		b := s.post(i, "/v3/maintenance/status", "{}")
		own := after(b, `"member_id":"`, `"`)
		if s.Name == "ostraka-sharded" { // The first group is the ledger.
			b = s.post(i, "/v3/keyspaces/describe", `{"name":"bench"}`)
		}
		return len(own) > 0 && bytes.Equal(own, after(b, `"leader":"`, `"`))
	case "zookeeper":
		conn, err := net.Dial("tcp", address(s.Ports[i].Client))
		if err != nil {
			return false
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(2 * time.Second))
		conn.Write([]byte("srvr"))
		b, _ := io.ReadAll(conn)
		return bytes.Contains(b, []byte("Mode: leader"))
	case "nats":
		c := raw("$JS.API.STREAM.INFO.KV_b", nil)
		return s.once(i, 2*time.Second, c) == nil && string(after(c.got, `"leader":"`, `"`)) == s.Members[i]
	case "floor":
		return i == 0
	}
	return s.once(i, 2*time.Second, raw("", nil)) == nil
}

func (s *system) leader() (found int) {
	check(retry(time.Minute, func() error {
		for found = range s.pids {
			if s.leads(found) {
				return nil
			}
		}
		return errors.New(s.Name + ": no leader")
	}))
	return found
}

// ready waits until each member that takes clients acknowledges a write.
func (s *system) ready() {
	for i := range s.pids {
		if i == 0 || !s.isFloor() {
			check(retry(time.Minute, func() error {
				return s.once(i, 10*time.Second, &call{op: opCreate, key: [2]string{keys[0]}, value: [2][]byte{randomValue()}})
			}))
		}
	}
}

func (s *system) start() {
	for i := range s.pids {
		s.launch(i)
	}
	check(retry(time.Minute, func() error {
		switch s.Name {
		case "nats": // What `nats kv add b --replicas 3` creates, and atomic batches.
			return s.once(0, 3*time.Second, raw("$JS.API.STREAM.CREATE.KV_b", []byte(`{"name":"KV_b","subjects":["$KV.b.>"],"storage":"file",`+
				`"max_msgs_per_subject":1,"discard":"new","num_replicas":3,"allow_rollup_hdrs":true,"deny_delete":true,"allow_direct":true,"allow_atomic":true}`)))
		case "ostraka-sharded": // Two groups, each with half of the keys and half of the hot keys.
			s.post(0, "/v3/keyspaces/create", string(must(json.Marshal(map[string]any{"name": "bench", "sharded": true, "data_groups": 2,
				"splits": [][]byte{[]byte(hot[8]), []byte(keys[0]), []byte(keys[len(keys)/2])}}))))
			if b := s.post(0, "/v3/keyspaces/describe", `{"name":"bench"}`); !bytes.Contains(b, []byte(`"groups"`)) {
				return fmt.Errorf("no keyspace: %s", b)
			}
		}
		return nil
	}))
	s.ready()
	l, all := must(s.connect(s.leader(), 10*time.Minute)), append(append([]string{}, hot...), keys...)
	defer l.Close()
	for ; len(all) > 0; all = all[min(100, len(all)):] {
		calls := make([]call, min(100, len(all)))
		for n := range calls {
			calls[n] = call{op: opCreate, key: [2]string{all[n]}, value: [2][]byte{append(make([]byte, 8), randomValue()[8:]...)}}
			l.send(&calls[n])
		}
		for n := range calls {
			check(<-calls[n].done)
		}
	}
	transact := s.transactions(l, 0, keys) // A new cluster of Ostraka refuses them until it has chosen its version.
	check(retry(time.Minute, func() error { _, err := transact(); return err }))
}
