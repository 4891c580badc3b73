// The protocol of the floor: length, id, operation, and for each key its name, version and value.

package peers

import (
	"errors"
)

type plain struct{}

func (plain) hello(*link) error { return nil }

func (plain) encode(l *link, c *call) uint32 {
	b := append(ints(l.out, 0, int(l.next)), c.op)
	switch c.op {
	case opRaw:
		b = append(b, c.value[0]...)
	case opGet, opLocal:
		b = append(b, c.key[0]...)
	default:
		b = append(be.AppendUint64(append(b, c.key[0]...), uint64(c.version[0])), c.value[0]...)
		if c.op == opCommit {
			b = append(be.AppendUint64(append(b, c.key[1]...), uint64(c.version[1])), c.value[1]...)
		}
	}
	l.out = seal(b, len(l.out))
	return l.next
}

func (plain) receive(l *link) error { // The reply: length, id, status, version, value.
	b, err := l.sized()
	if err != nil {
		return err
	}
	if c := l.take(be.Uint32(b)); c != nil {
		c.gotVer, c.got = int64(be.Uint64(b[5:])), append(c.got[:0], b[13:]...)
		c.done <- statuses[b[4]]
	}
	return nil
}

var statuses = []error{nil, errConflict, errors.New("not executed, or timed out")}
