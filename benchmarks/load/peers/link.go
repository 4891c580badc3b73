// One client for all systems: a pipelined connection. Each protocol sends only the bytes that it needs.

package peers

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"runtime"
	"slices"
	"sync"
	"time"
)

const (
	opPut    = iota
	opCreate // The first put of a key.
	opGet    // The strongest read that the system has.
	opLocal  // A read of the member's own copy.
	opCommit // Set two keys if both still have the versions that were read.
	opRaw    // key[0] is a method or subject, value[0] the request.
)

var be = binary.BigEndian
var errConflict = errors.New("conflict")

// session has the id of one of Ostraka's sessions, and the number of its last request.
type session struct{ id, request int64 }

type call struct {
	op      byte
	key     [2]string
	value   [2][]byte
	version [2]int64
	session session // For Ostraka's commits in the default keyspace.
	done    chan error
	got     []byte // The value that was read, its version, and the revision of the store.
	gotVer  int64
	gotRev  int64
}

type protocol interface {
	hello(l *link) error
	encode(l *link, c *call) uint32 // Appends to l.out, and returns the id of the reply. l.mu is held.
	receive(l *link) error          // Reads one message.
}

type link struct {
	net.Conn
	p       protocol
	in      *bufio.Reader
	buf     []byte
	mu      sync.Mutex
	out     []byte
	wake    chan struct{}
	next    uint32
	pending map[uint32]*call
	err     error
}

func newLink(conn net.Conn) *link {
	l := &link{Conn: conn, in: bufio.NewReaderSize(conn, 1<<16), wake: make(chan struct{}, 1), pending: map[uint32]*call{}}
	go func() {
		var spare []byte
		for range l.wake {
			runtime.Gosched() // Requests of the same moment share a write.
			l.mu.Lock()
			spare, l.out = l.out, spare[:0]
			failed := l.err != nil
			l.mu.Unlock()
			if failed {
				return
			} else if len(spare) > 0 {
				l.Write(spare)
			}
		}
	}()
	return l
}

// dial connects. All calls of the connection fail when its lifetime is over.
func dial(port int, p protocol, lifetime time.Duration) (*link, error) {
	conn, err := net.Dial("tcp", address(port))
	if err != nil {
		return nil, err
	}
	conn.SetDeadline(time.Now().Add(lifetime))
	l := newLink(conn)
	l.p = p
	if err := p.hello(l); err != nil {
		l.fail(err)
		return nil, err
	}
	go func() {
		var err error
		for err == nil {
			err = p.receive(l)
		}
		l.fail(err)
	}()
	return l, nil
}

func (l *link) flush() {
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

func (l *link) push(parts ...[]byte) {
	l.mu.Lock()
	for _, part := range parts {
		l.out = append(l.out, part...)
	}
	l.mu.Unlock()
	l.flush()
}

func (l *link) fail(err error) {
	l.Close()
	l.mu.Lock()
	l.err = err
	for id, c := range l.pending {
		c.done <- err
		delete(l.pending, id)
	}
	l.mu.Unlock()
	l.flush()
}

func (l *link) send(c *call) {
	if c.done == nil {
		c.done = make(chan error, 1)
	}
	l.mu.Lock()
	if l.err != nil {
		c.done <- l.err
	} else {
		l.next++
		l.pending[l.p.encode(l, c)] = c
	}
	l.mu.Unlock()
	l.flush()
}

func (l *link) do(c *call) error { l.send(c); return <-c.done }

func (l *link) take(id uint32) *call {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.pending[id]
	delete(l.pending, id)
	return c
}

func (l *link) read(n int) ([]byte, error) {
	l.buf = slices.Grow(l.buf[:0], n)[:n]
	_, err := io.ReadFull(l.in, l.buf)
	return l.buf, err
}

// sized reads a message that begins with its length; seal writes that length.
func (l *link) sized() ([]byte, error) {
	b, err := l.read(4)
	if err != nil {
		return nil, err
	}
	return l.read(int(be.Uint32(b)))
}

func seal(b []byte, start int) []byte { be.PutUint32(b[start:], uint32(len(b)-start-4)); return b }

func ints(b []byte, numbers ...int) []byte {
	for _, n := range numbers {
		b = be.AppendUint32(b, uint32(n))
	}
	return b
}
