// The protocol of etcd and Ostraka.

package peers

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
)

// aborted is the status of a conflict. Ostraka does not compress it.
var aborted = literal(nil, 0, "grpc-status", "10")

type grpc struct {
	keyspace         string
	table            []string // HPACK's dynamic table,
	noTable          bool     // unless the server has none.
	stream           uint32
	window, received int
	held             [][]byte // Requests that wait for the window.
	parts            map[uint32][]byte
	a, b             []byte
}

func frame(b []byte, kind, flags byte, stream uint32, size int) []byte {
	return be.AppendUint32(append(b, byte(size>>16), byte(size>>8), byte(size), kind, flags), stream)
}

func pbInt(b []byte, field int, n int64) []byte {
	return binary.AppendUvarint(append(b, byte(field<<3)), uint64(n))
}

func pbText[T string | []byte](b []byte, field int, text T) []byte {
	return append(binary.AppendUvarint(append(b, byte(field<<3|2)), uint64(len(text))), text...)
}

// pb returns a field of a protobuf message: its bytes, or its number.
func pb(b []byte, path ...int) ([]byte, int64) {
	for len(b) > 0 {
		tag, i := binary.Uvarint(b)
		n, j := binary.Uvarint(b[i:])
		var text []byte
		if b = b[i+j:]; tag&7 == 2 {
			text, b = b[:n], b[n:]
		}
		if int(tag>>3) == path[0] {
			if len(path) > 1 {
				return pb(text, path[1:]...)
			}
			return text, int64(n)
		}
	}
	return nil, 0
}

func (g *grpc) hello(l *link) error {
	g.window, g.parts = 65535, map[uint32][]byte{}
	b := ints(append(frame([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), 4, 0, 0, 6), 0, 4), 1<<30)
	l.push(ints(frame(b, 8, 0, 0, 4), 1<<30))
	return g.receive(l) // The server's settings.
}

func (g *grpc) header(b []byte, name, value string) []byte {
	if i := slices.Index(g.table, value); i >= 0 {
		return append(b, 0x80|byte(61+len(g.table)-i))
	}
	kind := byte(0)
	if !g.noTable {
		g.table, kind = append(g.table, value), 0x40
	}
	return literal(b, kind, name, value)
}

func literal(b []byte, kind byte, name, value string) []byte {
	return append(append(append(append(b, kind, byte(len(name))), name...), byte(len(value))), value...)
}

func (g *grpc) encode(l *link, c *call) uint32 {
	m, path := g.a[:0], "/etcdserverpb.KV/Range"
	switch {
	case c.op == opPut || c.op == opCreate:
		path, m = "/etcdserverpb.KV/Put", pbText(pbText(m, 1, c.key[0]), 2, c.value[0])
	case c.op == opGet:
		m = pbText(m, 1, c.key[0])
	case c.op == opLocal:
		m = pbInt(pbText(m, 1, c.key[0]), 7, 1)
	case c.op == opCommit:
		path = "/etcdserverpb.KV/Txn"
		for i, key := range c.key { // Compare{target: MOD, key, mod_revision}
			g.b = pbInt(pbText(pbInt(g.b[:0], 2, 2), 3, key), 6, c.version[i])
			m = pbText(m, 1, g.b)
		}
		for i, key := range c.key {
			g.b = pbText(pbText(g.b[:0], 1, key), 2, c.value[i])
			n := len(g.b)
			g.b = pbText(g.b, 2, g.b)
			m = pbText(m, 2, g.b[n:])
		}
	default:
		path, m = c.key[0], append(m, c.value[0]...)
	}
	g.a = m
	stream, h := g.stream+1, g.b[:0]
	if g.stream += 2; g.noTable && stream == 1 {
		h = append(h, 0x20)
	}
	h = g.header(g.header(append(h, 0x83, 0x86), ":path", path), ":authority", "localhost")
	h = g.header(g.header(h, "content-type", "application/grpc"), "te", "trailers")
	if g.keyspace != "" {
		h = g.header(h, "ostraka-keyspace", g.keyspace)
	}
	if c.session.id != 0 {
		h = literal(h, 0, "ostraka-client", fmt.Sprint(c.session.id))
		h = literal(h, 0, "ostraka-request", fmt.Sprint(c.session.request))
		h = literal(h, 0, "ostraka-acked", fmt.Sprint(c.session.request-1))
	}
	l.out = append(frame(l.out, 1, 4, stream, len(h)), h...)
	start := len(l.out)
	l.out = append(ints(append(frame(l.out, 0, 1, stream, len(m)+5), 0), len(m)), m...)
	if len(g.held) > 0 || g.window < len(m)+5 {
		g.held, l.out = append(g.held, slices.Clone(l.out[start:])), l.out[:start]
	} else {
		g.window -= len(m) + 5
	}
	return stream
}

func (g *grpc) receive(l *link) error {
	h, err := l.read(9)
	if err != nil {
		return err
	}
	kind, flags, stream := h[3], h[4], be.Uint32(h[5:])
	b, err := l.read(int(be.Uint32(h) >> 8))
	switch {
	case err != nil:
		return err
	case kind == 0:
		if g.received += len(b); g.received > 1<<24 {
			l.push(ints(frame(nil, 8, 0, 0, 4), g.received))
			g.received = 0
		}
		if part, ok := g.parts[stream]; ok {
			b = append(part, b...)
			delete(g.parts, stream)
		}
		if len(b) < 5 || len(b) < 5+int(be.Uint32(b[1:])) {
			g.parts[stream] = slices.Clone(b)
		} else if c := l.take(stream); c != nil {
			c.done <- g.decode(c, b[5:])
		}
	case kind == 3 || kind == 1 && flags&1 != 0: // The stream ends. Without a message before, that is an error.
		if c := l.take(stream); c != nil && bytes.Contains(b, aborted) {
			c.done <- errConflict
		} else if c != nil {
			c.done <- fmt.Errorf("gRPC: %q", b)
		}
	case kind == 4 && flags&1 == 0:
		for ; len(b) > 0; b = b[6:] {
			g.noTable = g.noTable || be.Uint16(b) == 1 && be.Uint32(b[2:]) < 4096
		}
		l.push(frame(nil, 4, 1, 0, 0))
	case kind == 6 && flags&1 == 0:
		l.push(frame(nil, 6, 1, 0, 8), b)
	case kind == 7:
		return fmt.Errorf("GOAWAY %q", b)
	case kind == 8 && stream == 0:
		l.mu.Lock()
		for g.window += int(be.Uint32(b)); len(g.held) > 0 && g.window >= len(g.held[0])-9; g.held = g.held[1:] {
			l.out, g.window = append(l.out, g.held[0]...), g.window-(len(g.held[0])-9)
			l.flush()
		}
		l.mu.Unlock()
	}
	return nil
}

func (g *grpc) decode(c *call, m []byte) error {
	_, c.gotRev = pb(m, 1, 3)
	switch c.op {
	case opRaw:
		c.got = append(c.got[:0], m...)
	case opGet, opLocal:
		kv, _ := pb(m, 2)
		value, _ := pb(kv, 5)
		_, c.gotVer = pb(kv, 3)
		c.got = append(c.got[:0], value...)
	case opCommit:
		if _, succeeded := pb(m, 2); succeeded == 0 {
			return errConflict
		}
	}
	return nil
}
