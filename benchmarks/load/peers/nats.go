// NATS JetStream KV. Its strongest read asks the leader, without a quorum. A commit is an atomic batch.

package peers

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
)

type nats struct{ inbox string }

func (n *nats) hello(l *link) error {
	n.inbox = fmt.Sprintf("I.%x.", rand.Uint64())
	l.push([]byte(`CONNECT {"verbose":false,"protocol":1,"headers":true,"no_responders":true}` + "\r\nSUB " + n.inbox + "* 1\r\n"))
	return nil
}

func (n *nats) publish(l *link, prefix, key string, reply bool, header, body []byte) {
	b := l.out
	if header != nil {
		b = append(b, 'H')
	}
	b = append(append(append(append(b, "PUB "...), prefix...), key...), ' ')
	if reply {
		b = append(strconv.AppendInt(append(b, n.inbox...), int64(l.next), 10), ' ')
	}
	if header != nil {
		b = append(strconv.AppendInt(b, int64(len(header)), 10), ' ')
	}
	b = append(strconv.AppendInt(b, int64(len(header)+len(body)), 10), "\r\n"...)
	l.out = append(append(append(b, header...), body...), "\r\n"...)
}

func (n *nats) encode(l *link, c *call) uint32 {
	switch c.op {
	case opPut, opCreate:
		n.publish(l, "$KV.b.", c.key[0], true, nil, c.value[0])
	case opGet:
		n.publish(l, "$JS.API.STREAM.MSG.GET.KV_b", "", true, nil, []byte(`{"last_by_subj":"$KV.b.`+c.key[0]+`"}`))
	case opLocal:
		n.publish(l, "$JS.API.DIRECT.GET.KV_b.$KV.b.", c.key[0], true, nil, nil)
	case opCommit:
		for i, last := range []string{"", "Nats-Batch-Commit: 1\r\n"} {
			n.publish(l, "$KV.b.", c.key[i], i == 1, fmt.Appendf(nil, "NATS/1.0\r\nNats-Batch-Id: %s%d\r\nNats-Batch-Sequence: %d\r\n"+
				"Nats-Expected-Last-Subject-Sequence: %d\r\n%s\r\n", n.inbox, l.next, i+1, c.version[i], last), c.value[i])
		}
	default:
		n.publish(l, c.key[0], "", true, nil, c.value[0])
	}
	return l.next
}

// after returns what follows a mark, up to the next of the given characters.
func after(b []byte, mark, ends string) []byte {
	_, b, _ = bytes.Cut(b, []byte(mark))
	if i := bytes.IndexAny(b, ends); i >= 0 {
		return b[:i]
	}
	return b
}

func number(b []byte) int64 { n, _ := strconv.ParseInt(string(b), 10, 64); return n }

func (n *nats) receive(l *link) error {
	line, err := l.in.ReadSlice('\n')
	if err != nil {
		return err
	}
	words, headed := bytes.Fields(line), int64(0)
	switch string(words[0]) {
	case "PING":
		l.push([]byte("PONG\r\n"))
		return nil
	case "-ERR":
		return errors.New(string(line))
	case "HMSG":
		headed = number(words[len(words)-2])
	case "MSG":
	default:
		return nil
	}
	id := uint32(number(words[1][len(n.inbox):]))
	b, err := l.read(int(number(words[len(words)-1])) + 2)
	if err != nil {
		return err
	}
	c, body := l.take(id), b[headed:len(b)-2]
	switch {
	case c == nil:
		return nil
	case c.op == opLocal && len(body) > 0:
		c.got, c.gotVer = append(c.got[:0], body...), number(after(b, "Nats-Sequence: ", "\r"))
	case len(body) == 0 || bytes.Contains(body, []byte(`"error":`)):
		if err = errConflict; !bytes.Contains(body, []byte("wrong last sequence")) {
			err = fmt.Errorf("NATS: %q", b)
		}
	case c.op == opGet:
		c.got, err = base64.StdEncoding.AppendDecode(c.got[:0], after(body, `"data":"`, `"`))
		c.gotVer = number(after(body, `"seq":`, ",}"))
	case c.op == opRaw:
		c.got = append(c.got[:0], body...)
	}
	c.done <- err
	return nil
}
