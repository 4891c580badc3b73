// Checks one history in JSON Lines with Porcupine, and prints the verdict and the CPU time of the search in seconds.
//
// Usage: porcupine MODEL FILE, where MODEL is register, kv, queue, set, counter, mutex or multi-register.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"hash/maphash"
	"math"
	"os"
	"slices"
	"strconv"
	"syscall"

	"github.com/anishathalye/porcupine"
)

type event struct {
	Type    string          `json:"type"`
	Process int             `json:"process"`
	F       string          `json:"f"`
	Value   json.RawMessage `json:"value"`
}

// A step of a transaction: ["r" key value] or ["w" key value].
type step struct {
	write bool
	key   int
	value string
}

// Values stay the text that they are in the file. A cas has two; a read of a set has any number.
type input struct {
	f, key, value, new string
	process, amount    int
	steps              []step
}

type output struct {
	known  bool
	value  string
	amount int
	all    []string
	steps  []step
}

var seed = maphash.MakeSeed()

func hashAll(state interface{}) uint64 {
	var hash maphash.Hash
	hash.SetSeed(seed)
	for _, each := range state.([]string) {
		hash.WriteString(each)
		hash.WriteByte(0)
	}
	return hash.Sum64()
}

func equalAll(a, b interface{}) bool { return slices.Equal(a.([]string), b.([]string)) }

func byKey(history []porcupine.Operation) [][]porcupine.Operation {
	places := map[string]int{}
	var parts [][]porcupine.Operation
	for _, operation := range history {
		key := operation.Input.(input).key
		place, known := places[key]
		if !known {
			place = len(parts)
			places[key] = place
			parts = append(parts, nil)
		}
		parts[place] = append(parts[place], operation)
	}
	return parts
}

var register = porcupine.Model{
	Partition: byKey,
	Init:      func() interface{} { return "null" },
	Step: func(state, asked, told interface{}) (bool, interface{}) {
		in, out := asked.(input), told.(output)
		switch in.f {
		case "read", "get":
			return !out.known || out.value == state.(string), state
		case "cas":
			if in.value == state.(string) {
				return true, in.new
			}
			return !out.known, state
		}
		return true, in.value
	},
	Hash: func(state interface{}) uint64 { return maphash.String(seed, state.(string)) },
}

var queue = porcupine.Model{
	Init: func() interface{} { return []string{} },
	Step: func(state, asked, told interface{}) (bool, interface{}) {
		elements, in, out := state.([]string), asked.(input), told.(output)
		switch {
		case in.f == "enqueue":
			return true, append(slices.Clip(elements), in.value)
		case len(elements) == 0:
			return !out.known || out.value == "null", elements
		}
		return !out.known || out.value == elements[0], elements[1:]
	},
	Equal: equalAll,
	Hash:  hashAll,
}

var set = porcupine.Model{
	Init: func() interface{} { return []string{} },
	Step: func(state, asked, told interface{}) (bool, interface{}) {
		elements, in, out := state.([]string), asked.(input), told.(output)
		if in.f == "read" {
			return !out.known || slices.Equal(out.all, elements), elements
		}
		place, known := slices.BinarySearch(elements, in.value)
		if known {
			return true, elements
		}
		return true, slices.Insert(slices.Clone(elements), place, in.value)
	},
	Equal: equalAll,
	Hash:  hashAll,
}

var counter = porcupine.Model{
	Init: func() interface{} { return 0 },
	Step: func(state, asked, told interface{}) (bool, interface{}) {
		value, in, out := state.(int), asked.(input), told.(output)
		if in.f == "read" {
			return !out.known || out.amount == value, value
		}
		return true, value + in.amount
	},
	Hash: func(state interface{}) uint64 { return maphash.Comparable(seed, state.(int)) },
}

// The state is the process that holds it.
var mutex = porcupine.Model{
	Init: func() interface{} { return -1 },
	Step: func(state, asked, told interface{}) (bool, interface{}) {
		holder, in := state.(int), asked.(input)
		if in.f == "acquire" {
			return holder == -1, in.process
		}
		return holder == in.process, -1
	},
	Hash: func(state interface{}) uint64 { return maphash.Comparable(seed, state.(int)) },
}

type registers [5]string

var multiRegister = porcupine.Model{
	Init: func() interface{} { return registers{"null", "null", "null", "null", "null"} },
	Step: func(state, asked, told interface{}) (bool, interface{}) {
		values, steps, out := state.(registers), asked.(input).steps, told.(output)
		if out.known {
			steps = out.steps
		}
		for _, each := range steps {
			if each.write {
				values[each.key] = each.value
			} else if out.known && values[each.key] != each.value {
				return false, state
			}
		}
		return true, values
	},
	Hash: func(state interface{}) uint64 { return maphash.Comparable(seed, state.(registers)) },
}

var models = map[string]porcupine.Model{
	"register": register, "kv": register, "queue": queue, "set": set,
	"counter": counter, "mutex": mutex, "multi-register": multiRegister,
}

func must(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
}

func list(value json.RawMessage) []json.RawMessage {
	var all []json.RawMessage
	must(json.Unmarshal(value, &all))
	return all
}

// What a value is about, and the value: with kv it is [key value].
func split(model string, value json.RawMessage) (string, json.RawMessage) {
	if model != "kv" {
		return "", value
	}
	pair := list(value)
	return string(pair[0]), pair[1]
}

func transaction(value json.RawMessage) []step {
	var steps []step
	for _, each := range list(value) {
		parts := list(each)
		steps = append(steps, step{string(parts[0]) == `"w"`, number(parts[1]), string(parts[2])})
	}
	return steps
}

func number(value json.RawMessage) int {
	found, err := strconv.Atoi(string(value))
	must(err)
	return found
}

func read(model, file string) []porcupine.Operation {
	opened, err := os.Open(file)
	must(err)
	lines := bufio.NewScanner(opened)
	lines.Buffer(nil, 1<<24)
	var history []porcupine.Operation
	calls := map[int]int{}
	for now := int64(0); lines.Scan(); now++ {
		var each event
		must(json.Unmarshal(lines.Bytes(), &each))
		if each.Value == nil {
			each.Value = json.RawMessage("null")
		}
		if each.Type == "invoke" {
			key, value := split(model, each.Value)
			in := input{f: each.F, key: key, value: string(value), process: each.Process}
			switch {
			case each.F == "cas":
				pair := list(value)
				in.value, in.new = string(pair[0]), string(pair[1])
			case each.F == "txn":
				in.steps = transaction(value)
			case model == "counter" && each.F == "add":
				in.amount = number(value)
			}
			calls[each.Process] = len(history)
			history = append(history, porcupine.Operation{
				ClientId: each.Process, Input: in, Call: now, Output: output{}, Return: math.MaxInt64,
			})
			continue
		}
		operation := &history[calls[each.Process]]
		switch each.Type {
		case "ok":
			_, value := split(model, each.Value)
			out := output{known: true, value: string(value)}
			switch {
			case model == "set" && each.F == "read":
				for _, element := range list(value) {
					out.all = append(out.all, string(element))
				}
				slices.Sort(out.all)
			case model == "counter" && each.F == "read":
				out.amount = number(value)
			case each.F == "txn":
				out.steps = transaction(value)
			}
			operation.Output, operation.Return = out, now
		case "fail":
			operation.Input = nil
		}
	}
	must(lines.Err())
	return slices.DeleteFunc(history, func(each porcupine.Operation) bool { return each.Input == nil })
}

func cpu() float64 {
	var usage syscall.Rusage
	must(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return float64(usage.Utime.Nano()+usage.Stime.Nano()) / 1e9
}

func main() {
	history := read(os.Args[1], os.Args[2])
	begun := cpu()
	holds := porcupine.CheckOperations(models[os.Args[1]], history)
	fmt.Println(holds, cpu()-begun)
}
