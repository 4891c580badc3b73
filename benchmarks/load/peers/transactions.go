// A transaction reads two keys, adds one to the counter in each value, and commits. After a conflict, it runs again.

package peers

import (
	"cmp"
	"math/rand/v2"
	"strings"
)

// transactions returns the function that runs the next transaction of one caller, and counts its conflicts.
func (s *system) transactions(l *link, caller int, among []string) func() (int, error) {
	run := (&comparing{link: l}).run
	if strings.HasPrefix(s.Name, "ostraka") {
		for len(s.isHot) <= caller {
			s.isHot = append(s.isHot, map[string]bool{})
		}
		run = (&reserving{link: l, isSharded: s.Name == "ostraka-sharded", isHot: s.isHot[caller]}).run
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

// reserving makes the calls of the Python client's `transactional`, for a function that reads both keys at once. Each
// caller is a client of its own. The numbers of the fields are from api/protocols/keyspaces.proto.
type reserving struct {
	*link
	isSharded bool
	isHot     map[string]bool
	sessions  [2]session // For commits without a reservation, and with one.
}

// attempt is the state of a transaction. Its next attempt keeps the keys, the id and the first revision.
type attempt struct {
	keys                         [2]string
	id                           []byte
	first, revision, reservation int64
	values                       [2][]byte
}

func (t *reserving) run(keys [2]string) (conflicts int, err error) {
	a := &attempt{keys: keys, id: be.AppendUint64(be.AppendUint64(nil, rand.Uint64()), rand.Uint64())}
	if err := t.read(a); err != nil {
		return 0, err
	}
	if t.isHot[keys[0]] || t.isHot[keys[1]] {
		if err := t.reserve(a, 0); err != nil {
			return 0, err
		}
		if t.isHot[keys[0]] || t.isHot[keys[1]] { // One was changed, so the function runs again.
			conflicts++
		}
	}
	for {
		if err := t.commit(a); err != errConflict {
			return conflicts, err
		}
		conflicts++
		if err := t.reserve(a, conflicts); err != nil {
			return conflicts, err
		}
	}
}

// reserve waits for the keys, and gets their new values.
func (t *reserving) reserve(a *attempt, conflicts int) error {
	request := pbText(pbInt(nil, 1, a.first), 2, a.id)
	for _, key := range a.keys {
		request = pbText(pbText(request, 3, pbText(nil, 1, key)), 4, key)
	}
	if conflicts < 4 {
		request = pbInt(request, 5, 1) // Without locks.
	}
	c := raw("/ostraka.v1.Transactions/Reserve", request)
	if err := t.do(c); err != nil {
		return err
	}
	_, a.reservation = pb(c.got, 2)
	snapshot, rest := a.revision, c.got
	a.revision = c.gotRev
	for n, key := range a.keys {
		pair, _ := pb(rest, 3)
		_, changed := pb(pair, 3)
		t.isHot[key] = changed > snapshot
		if a.values[n], _ = pb(pair, 5); pair != nil {
			rest = rest[cap(rest)-cap(pair)+len(pair):] // The fields after this pair.
		}
	}
	if a.values[1] == nil {
		return t.read(a)
	}
	return nil
}

// read reads both keys at one revision. If the attempt has none yet, the second read waits for the first one.
func (t *reserving) read(a *attempt) (err error) {
	var calls [2]*call
	var open []*call
	for n, key := range a.keys {
		query := pbText(nil, 1, key)
		if a.revision != 0 {
			query = pbInt(pbInt(query, 4, a.revision), 7, 1) // Serializable.
		}
		if calls[n] = raw("/etcdserverpb.KV/Range", query); a.revision == 0 {
			err = cmp.Or(err, t.do(calls[n]))
			a.revision, a.first = calls[n].gotRev, cmp.Or(a.first, calls[n].gotRev)
		} else {
			t.send(calls[n])
			open = append(open, calls[n])
		}
	}
	for _, c := range open {
		err = cmp.Or(err, <-c.done)
	}
	for n, c := range calls {
		a.values[n], _ = pb(c.got, 2, 5)
	}
	return err
}

func (t *reserving) commit(a *attempt) error {
	request := pbText(pbInt(pbInt(nil, 1, a.revision), 2, a.first), 3, a.id)
	for _, key := range a.keys {
		request = pbText(request, 4, pbText(nil, 1, key))
	}
	for n, key := range a.keys {
		request = pbText(request, 5, pbText(pbText(nil, 1, key), 2, incremented(a.values[n])))
	}
	if a.reservation != 0 {
		request = pbInt(request, 6, a.reservation)
	}
	c, s := raw("/ostraka.v1.Transactions/Commit", request), &t.sessions[min(a.reservation, 1)]
	if !t.isSharded && s.id == 0 {
		register := raw("/ostraka.v1.Sessions/Register", pbInt(nil, 1, rand.Int64()))
		if err := t.do(register); err != nil {
			return err
		}
		_, s.id = pb(register.got, 2)
	}
	s.request++
	c.session = *s
	return t.do(c)
}
