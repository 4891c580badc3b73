// The floor: a fixed leader sends a batch to two followers, syncs it, and waits for one of them. It has no elections,
// checksums, history or watches, and keeps its keys in a map.

package peers

import (
	"net"
	"os"
	"runtime"
	"slices"
	"syscall"
	"time"
)

type row struct {
	Version uint64
	Value   []byte
}

type store map[string]row

const pair = keySize + 8 + valueSize

func (s store) apply(command []byte) (status byte) {
	for b := command[1:]; command[0] == opCommit && len(b) > 0; b = b[pair:] {
		if s[string(b[:keySize])].Version != be.Uint64(b[keySize:]) {
			return 1
		}
	}
	for b := command[1:]; len(b) > 0; b = b[pair:] {
		s[string(b[:keySize])] = row{s[string(b[:keySize])].Version + 1, slices.Clone(b[keySize+8 : pair])}
	}
	return 0
}

type request struct {
	from    *link
	id      uint32
	command []byte
}

func (r request) reply(status byte, found row) {
	l := r.from
	l.mu.Lock()
	l.out = seal(append(be.AppendUint64(append(ints(l.out, 0, int(r.id)), status), found.Version), found.Value...), len(l.out))
	l.mu.Unlock()
	l.flush()
}

func serve(port int, handle func(request)) {
	for listener := must(net.Listen("tcp", address(port))); ; {
		l := newLink(must(listener.Accept()))
		go func() {
			for {
				b, err := l.sized()
				if err != nil {
					l.fail(err)
					return
				}
				handle(request{l, be.Uint32(b), slices.Clone(b[4:])})
			}
		}()
	}
}

// ownMembers has the systems whose members are this program.
var ownMembers = map[string]func(members []ports, i int, dir string){"floor": floor}

// ring returns a function that writes to a file whose blocks exist already, and syncs it.
func ring(path string) func([]byte) {
	const size = 32 << 20
	f, at := must(os.Create(path)), 0
	for zeros := make([]byte, 4096); at < size; at += len(zeros) {
		must(f.Write(zeros))
	}
	check(f.Sync())
	return func(b []byte) {
		if at+len(b) > size {
			at = 0
		}
		at += must(f.WriteAt(b, int64(at)))
		check(syscall.Fdatasync(int(f.Fd())))
	}
}

func floor(members []ports, i int, dir string) {
	runtime.GOMAXPROCS(1)
	write := ring(dir + "/log")
	if i > 0 {
		for l := newLink(must(must(net.Listen("tcp", address(members[i].Peer))).Accept())); ; {
			b, n := must(l.sized()), 1
			for b = slices.Clone(b); l.in.Buffered() > 0; n++ { // A follower that is behind catches up with one sync.
				b = append(b, must(l.sized())...)
			}
			if len(b) > 0 {
				write(b)
			}
			l.Write(make([]byte, n))
		}
	}
	var followers []net.Conn
	acked, queue, data := make(chan int, 1<<16), make(chan request, 1<<16), store{}
	for f := 1; f < 3; f++ {
		var conn net.Conn
		check(retry(time.Minute, func() (err error) { conn, err = net.Dial("tcp", address(members[f].Peer)); return }))
		followers = append(followers, conn)
		go func() {
			for b, n := make([]byte, 4096), 0; ; acked <- n {
				n += must(conn.Read(b))
			}
		}()
	}
	go serve(members[i].Client, func(r request) { queue <- r })
	var batch []request
	for b, round := []byte(nil), 1; ; {
		batch, b = append(batch[:0], <-queue), ints(b[:0], 0)
		for runtime.Gosched(); len(queue) > 0; {
			batch = append(batch, <-queue)
		}
		quorum := false
		for _, r := range batch {
			quorum = quorum || r.command[0] != opLocal
			if op := r.command[0]; op != opGet && op != opLocal {
				b = append(b, r.command...)
			}
		}
		if quorum {
			for _, f := range followers {
				f.Write(seal(b, 0))
			}
			if len(b) > 4 {
				write(b)
			}
			for <-acked < round {
			}
			round++
		}
		for _, r := range batch {
			if op := r.command[0]; op == opGet || op == opLocal {
				r.reply(0, data[string(r.command[1:])])
			} else {
				r.reply(data.apply(r.command), row{})
			}
		}
	}
}
