// ZooKeeper's protocol. Its strongest read is sync, then getData.

package peers

import (
	"fmt"
)

type zookeeper struct{}

func zkPath(b []byte, key string) []byte { return append(append(ints(b, len(key)+1), '/'), key...) }

func zkSet(b []byte, key string, value []byte) []byte {
	return append(ints(zkPath(b, key), len(value)), value...)
}

func (zookeeper) hello(l *link) error {
	l.push(seal(append(ints(nil, 0, 0, 0, 0, 30000, 0, 0, 16, 0, 0, 0, 0), 0), 0))
	_, err := l.sized()
	return err
}

func (zookeeper) encode(l *link, c *call) uint32 {
	b, xid := l.out, int(l.next)
	if c.op == opGet {
		b = seal(zkPath(ints(b, 0, xid, 9), c.key[0]), len(b))
		l.next++
		xid++
	}
	start := len(b)
	switch c.op {
	case opPut:
		b = ints(zkSet(ints(b, 0, xid, 5), c.key[0], c.value[0]), -1)
	case opCreate:
		b = append(ints(zkSet(ints(b, 0, xid, 1), c.key[0], c.value[0]), 1, 31, 5), "world\x00\x00\x00\x06anyone\x00\x00\x00\x00"...)
	case opGet, opLocal:
		b = append(zkPath(ints(b, 0, xid, 4), c.key[0]), 0)
	case opCommit:
		b = ints(b, 0, xid, 14)
		for i, key := range c.key {
			b = ints(zkSet(ints(append(ints(b, 5), 0), -1), key, c.value[i]), int(c.version[i]))
		}
		b = ints(append(ints(b, -1), 1), -1)
	}
	l.out = seal(b, start)
	return l.next
}

func (zookeeper) receive(l *link) error {
	b, err := l.sized()
	if err != nil {
		return err
	}
	c := l.take(be.Uint32(b))
	if c == nil {
		return nil
	}
	code, b := int32(be.Uint32(b[12:])), b[16:]
	switch {
	case code != 0 && !(code == -110 && c.op == opCreate):
		err = fmt.Errorf("ZooKeeper: error %d", code)
	case c.op == opGet || c.op == opLocal:
		n := 4 + be.Uint32(b)
		c.got, c.gotVer = append(c.got[:0], b[4:n]...), int64(be.Uint32(b[n+32:]))
	case c.op == opCommit && int32(be.Uint32(b)) == -1:
		if err = errConflict; int32(be.Uint32(b[9:])) != -103 && int32(be.Uint32(b[22:])) != -103 {
			err = fmt.Errorf("ZooKeeper: multi %x", b)
		}
	}
	c.done <- err
	return nil
}
