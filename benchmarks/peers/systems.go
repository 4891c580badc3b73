// Starts each system, and finds its leader. Member i has the client port base+i, and the next ports for its peers.

package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"
)

type system struct {
	name, dir string
	base      int
	members   []*exec.Cmd
	commits   int // Of the hot keys; doubts are those with an unknown outcome.
	doubts    int
	isHot     []map[string]bool // The hot keys that each of Ostraka's clients remembers, also between slices.
}

func address(port int) string { return "127.0.0.1:" + strconv.Itoa(port) }

func (s *system) isFloor() bool { return s.name == "floor" }

func (s *system) isInstalled() bool {
	paths := map[string]string{"ostraka": *ostraka, "ostraka-sharded": *ostraka, "etcd": *etcd,
		"zookeeper": *home + "/zk/lib", "nats": *home + "/bin/nats-server"}
	_, err := os.Stat(paths[s.name])
	return err == nil || ownMembers[s.name] != nil
}

func (s *system) connect(i int, lifetime time.Duration) (*link, error) {
	var p protocol = plain{}
	switch s.name {
	case "ostraka", "etcd":
		p = &grpc{}
	case "ostraka-sharded":
		p = &grpc{keyspace: "bench"}
	case "zookeeper":
		p = zookeeper{}
	case "nats":
		p = &nats{}
	}
	return dial(s.base+i, p, lifetime)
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

func (s *system) command(i int, dir string) []string {
	at := func(offset int) string { return address(s.base + offset) }
	file := func(name, text string) string {
		check(os.WriteFile(dir+"/"+name, []byte(text), 0o644))
		return dir + "/" + name
	}
	switch s.name {
	case "ostraka", "ostraka-sharded", "etcd":
		args := []string{*ostraka, "serve"}
		if s.name == "etcd" {
			args = []string{*etcd, "--log-level=warn"}
		}
		return append(args, fmt.Sprint("--name=n", i), "--data-dir="+dir+"/data", "--listen-client-urls=http://"+at(i),
			"--advertise-client-urls=http://"+at(i), "--listen-peer-urls=http://"+at(3+i), "--initial-advertise-peer-urls=http://"+at(3+i),
			"--initial-cluster=n0=http://"+at(3)+",n1=http://"+at(4)+",n2=http://"+at(5))
	case "zookeeper": // The settings of its sample file and start script. forceSync is on by default.
		file("myid", fmt.Sprint(i+1))
		text := fmt.Sprintf("tickTime=2000\ninitLimit=10\nsyncLimit=5\ndataDir=%s\nclientPortAddress=127.0.0.1\nclientPort=%d\n"+
			"maxClientCnxns=0\nadmin.enableServer=false\n", dir, s.base+i)
		for n := range 3 {
			text += fmt.Sprintf("server.%d=%s:%d\n", n+1, at(3+n), s.base+6+n)
		}
		return append(append([]string{"java", "-Xmx1000m", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"}, strings.Fields(*zkFlags)...),
			"-cp", *home+"/zk/lib/*", "org.apache.zookeeper.server.quorum.QuorumPeerMain", file("zoo.cfg", text))
	case "nats":
		return []string{*home + "/bin/nats-server", "-c", file("nats.conf", fmt.Sprintf("server_name: n%d\nlisten: %q\n"+
			"jetstream { store_dir: %q, sync_interval: %q, limits { batch { max_inflight_per_stream: 1000 } } }\n"+
			"cluster { name: c, listen: %q, routes: [%q, %q, %q] }\n", i, at(i), dir, *natsSync, at(3+i), "nats://"+at(3), "nats://"+at(4), "nats://"+at(5)))}
	}
	return []string{must(os.Executable()), "member", s.name, fmt.Sprint(s.base), fmt.Sprint(i), dir}
}

func (s *system) launch(i int) {
	dir := fmt.Sprint(s.dir, "/", i)
	check(os.MkdirAll(dir, 0o755))
	args := s.command(i, dir)
	c, log := exec.Command(args[0], args[1:]...), must(os.OpenFile(dir+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644))
	defer log.Close()
	c.Stdout, c.Stderr, c.SysProcAttr = log, log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(c.Start())
	s.members[i] = c
}

func (s *system) kill(i int) {
	if c := s.members[i]; c != nil {
		c.Process.Kill()
		c.Wait()
	}
}

func (s *system) stop() {
	for i := range s.members {
		s.kill(i)
	}
}

func (s *system) post(i int, path, body string) []byte {
	client := http.Client{Timeout: 5 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	reply, err := client.Post("http://"+address(s.base+i)+path, "application/json", strings.NewReader(body))
	if err != nil {
		return nil
	}
	defer reply.Body.Close()
	b, _ := io.ReadAll(reply.Body)
	return bytes.ReplaceAll(b, []byte(`": `), []byte(`":`))
}

func (s *system) leads(i int) bool {
	switch s.name {
	case "ostraka", "ostraka-sharded", "etcd":
		b := s.post(i, "/v3/maintenance/status", "{}")
		own := after(b, `"member_id":"`, `"`)
		if s.name == "ostraka-sharded" { // The first group is the ledger.
			b = s.post(i, "/v3/keyspaces/describe", `{"name":"bench"}`)
		}
		return len(own) > 0 && bytes.Equal(own, after(b, `"leader":"`, `"`))
	case "zookeeper":
		conn, err := net.Dial("tcp", address(s.base+i))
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
		return s.once(i, 2*time.Second, c) == nil && string(after(c.got, `"leader":"`, `"`)) == fmt.Sprint("n", i)
	case "floor":
		return i == 0
	}
	return s.once(i, 2*time.Second, raw("", nil)) == nil
}

func (s *system) leader() (found int) {
	check(retry(time.Minute, func() error {
		for found = range s.members {
			if s.leads(found) {
				return nil
			}
		}
		return errors.New(s.name + ": no leader")
	}))
	return found
}

// ready waits until each member that takes clients acknowledges a write.
func (s *system) ready() {
	for i := range s.members {
		if i == 0 || !s.isFloor() {
			check(retry(time.Minute, func() error {
				return s.once(i, 10*time.Second, &call{op: opCreate, key: [2]string{keys[0]}, value: [2][]byte{randomValue()}})
			}))
		}
	}
}

func (s *system) start() {
	s.members = make([]*exec.Cmd, 3)
	for i := range s.members {
		s.launch(i)
	}
	check(retry(time.Minute, func() error {
		switch s.name {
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
