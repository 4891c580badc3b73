// A transaction reads two keys, adds one to the counter in each value, and commits. After a conflict, it runs again.

package main

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"strings"
)

// transactions returns the function that runs the next transaction of one caller, and counts its conflicts.
func (s *system) transactions(l *link, among []string) func() (int, error) {
	run := (&comparing{link: l}).run
	if strings.HasPrefix(s.name, "ostraka") {
		run = (&reserving{link: l, isSharded: s.name == "ostraka-sharded"}).run
	}
	return func() (int, error) {
		i := rand.IntN(len(among))
		return run([2]string{among[i], among[(i+1+rand.IntN(len(among)-1))%len(among)]})
	}
}

// incremented returns a new value whose counter is higher by one.
func incremented(value []byte) []byte {
	return append(be.AppendUint64(make([]byte, 0, valueSize), be.Uint64(value)+1), randomValue()[8:]...)
}

// comparing commits if both keys still have their versions. Its first reads are local, and the later ones strong.
type comparing struct {
	*link
	a, b call
}

func (t *comparing) run(keys [2]string) (conflicts int, err error) {
	a, b := &t.a, &t.b
	a.key, b.key[0] = keys, keys[1]
	for read := byte(opLocal); ; read, conflicts = opGet, conflicts+1 {
		a.op, b.op = read, read
		t.send(a)
		if err := cmp.Or(t.do(b), <-a.done); err != nil {
			return conflicts, err
		}
		a.op, a.value, a.version = opCommit, [2][]byte{incremented(a.got), incremented(b.got)}, [2]int64{a.gotVer, b.gotVer}
		if err := t.do(a); err != errConflict {
			return conflicts, err
		}
	}
}

// reserving makes the requests of the Python client's `transactional`, on streams. After a conflict, it reserves the
// keys. The numbers of the fields are from api/protocols/keyspaces.proto.
type reserving struct {
	*link
	isSharded bool
	streams   [2]call // One for each key, so that both can be read at once. The first one also commits.
	commits   int64
}

func (t *reserving) run(keys [2]string) (conflicts int, err error) {
	if err := t.openSession(); err != nil {
		return 0, err
	}
	id := be.AppendUint64(be.AppendUint64(nil, rand.Uint64()), rand.Uint64())
	for first := int64(0); ; conflicts++ {
		var revision, reservation int64
		if conflicts > 0 {
			if revision, reservation, err = t.reserve(keys, id, first, conflicts); err != nil {
				return conflicts, err
			}
		}
		if revision, err = t.read(keys, revision); err != nil {
			return conflicts, err
		}
		first = cmp.Or(first, revision)
		if err := t.commit(keys, pbText(pbInt(pbInt(nil, 1, revision), 2, first), 3, id), reservation); err != errConflict {
			return conflicts, err
		}
	}
}

func (t *reserving) openSession() (err error) {
	if !t.isSharded && t.streams[0].session == 0 {
		c := raw("/ostraka.v1.Sessions/Register", nil)
		err = t.do(c)
		_, t.streams[0].session = pb(c.got, 2)
	}
	return err
}

func (t *reserving) reserve(keys [2]string, id []byte, first int64, conflicts int) (revision, reservation int64, err error) {
	request := pbText(pbInt(nil, 1, first), 2, id)
	for _, key := range keys {
		request = pbText(pbText(request, 3, pbText(nil, 1, key)), 4, key)
	}
	if conflicts < 4 {
		request = pbInt(request, 5, 1) // Without locks.
	}
	c := raw("/ostraka.v1.Transactions/Reserve", request)
	err = t.do(c)
	_, reservation = pb(c.got, 2)
	return c.gotRev, reservation, err
}

// read reads both keys at one revision, and returns it. If none is given, the second read waits for the first one.
func (t *reserving) read(keys [2]string, revision int64) (int64, error) {
	ask := func(n int) {
		query := pbText(nil, 1, keys[n])
		if revision != 0 {
			if query = pbInt(query, 4, revision); !t.isSharded {
				query = pbInt(query, 7, 1) // Serializable.
			}
		}
		t.ask(n, pbText(nil, 1, query))
	}
	ask(0)
	if revision != 0 {
		ask(1)
		return revision, cmp.Or(t.await(0), t.await(1))
	}
	if err := t.await(0); err != nil {
		return 0, err
	}
	_, revision = pb(t.streams[0].got, 1, 1, 3)
	ask(1)
	return revision, t.await(1)
}

// commit adds the keys and their new values to the beginning of a CommitRequest, and sends it.
func (t *reserving) commit(keys [2]string, request []byte, reservation int64) error {
	for n, key := range keys {
		value, _ := pb(t.streams[n].got, 1, 2, 5)
		read := pbText(nil, 1, key)
		request = pbText(pbText(request, 4, read), 5, pbText(read, 2, incremented(value)))
	}
	if reservation != 0 {
		request = pbInt(request, 6, reservation)
	}
	if !t.isSharded {
		t.commits++
		request = pbInt(request, 7, t.commits)
	}
	t.ask(0, pbText(nil, 2, request))
	return t.await(0)
}

func (t *reserving) ask(stream int, message []byte) {
	c := &t.streams[stream]
	c.op, c.value[0] = opRun, message
	t.send(c)
}

func (t *reserving) await(stream int) error {
	const aborted = 10
	c := &t.streams[stream]
	if err := <-c.done; err != nil {
		return err
	}
	if _, code := pb(c.got, 3, 1); code == aborted {
		return errConflict
	} else if code != 0 {
		return fmt.Errorf("Run: %q", c.got)
	}
	return nil
}
