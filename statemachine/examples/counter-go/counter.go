// Named counters in Go. Has the same requests, answers, events and snapshots as statemachine/examples/counter in Rust,
// so each can replace the other in a running cluster.
//
// Build it with ./build.sh counter-go.wasm.
package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"counter/rsm"
)

const (
	nameBytesMax = 64
	// Error messages contain words of the request, so this limits the size of an answer.
	wordBytesMax = 256
	// Limits the size of the state.
	countersMax = 10000
)

var topic = rsm.Topic("counters")

// counters is the whole state.
type counters struct {
	values map[string]int64
	limit  int
}

func init() {
	rsm.Register("app=counter version=0.1.0-go schema=1 accepts_from=1", newCounters)
}

// Go requires main, but doesn't call it in a library.
func main() {}

func newCounters(config []byte) (rsm.Machine, error) {
	c := &counters{values: map[string]int64{}, limit: countersMax}
	if len(config) == 0 {
		return c, nil
	}
	number, found := strings.CutPrefix(string(config), "max_counters=")
	if !found {
		return nil, errors.New("the configuration is empty or max_counters=N")
	}
	limit, err := strconv.Atoi(strings.TrimSpace(number))
	if err != nil || limit < 0 {
		return nil, errors.New("max_counters must be a number")
	}
	if limit > countersMax {
		return nil, fmt.Errorf("max_counters is at most %d", countersMax)
	}
	c.limit = limit
	return c, nil
}

func (c *counters) Apply(call *rsm.Call, request []byte) {
	if call.Kind == rsm.Request {
		reply(call, request, c.execute)
	}
}

func (c *counters) Query(call *rsm.Call, request []byte) {
	reply(call, request, c.lookUp)
}

// reply splits a request into words, and replies with the answer of `handle`, or with "error: " and the reason.
func reply(call *rsm.Call, request []byte, handle func(*rsm.Call, []string) (string, error)) {
	words := strings.Fields(string(request))
	if !utf8.Valid(request) {
		call.Reply("error: a request is UTF-8 text")
	} else if slices.ContainsFunc(words, func(word string) bool { return len(word) > wordBytesMax }) {
		call.Reply(fmt.Sprintf("error: a word has at most %d bytes", wordBytesMax))
	} else if answer, err := handle(call, words); err != nil {
		call.Reply("error: " + err.Error())
	} else {
		call.Reply(answer)
	}
}

func (c *counters) execute(call *rsm.Call, words []string) (string, error) {
	switch {
	case len(words) == 3 && words[0] == "add":
		return c.add(call, words[1], words[2])
	case len(words) == 2 && words[0] == "remove":
		return c.remove(call, words[1])
	}
	return c.lookUp(call, words)
}

// add checks first, and changes the state afterwards: a refused request must have no effect.
func (c *counters) add(call *rsm.Call, name, number string) (string, error) {
	amount, err := strconv.ParseInt(number, 10, 64)
	value, exists := c.values[name]
	switch {
	case err != nil:
		return "", fmt.Errorf("%s isn't a number", number)
	case len(name) > nameBytesMax:
		return "", fmt.Errorf("a name has at most %d bytes", nameBytesMax)
	case (value+amount < value) != (amount < 0):
		return "", fmt.Errorf("%s would overflow", name)
	case !exists && len(c.values) >= c.limit:
		return "", fmt.Errorf("there are %d counters already; remove one", len(c.values))
	}
	// Without the clone, the key would keep the whole request in memory.
	c.values[strings.Clone(name)] = value + amount
	answer := strconv.FormatInt(value+amount, 10)
	call.Push(topic, name+" "+answer)
	return answer, nil
}

func (c *counters) remove(call *rsm.Call, name string) (string, error) {
	value, exists := c.values[name]
	if !exists {
		return "", fmt.Errorf("there is no counter %s", name)
	}
	delete(c.values, name)
	call.Push(topic, name+" removed")
	return strconv.FormatInt(value, 10), nil
}

func (c *counters) lookUp(_ *rsm.Call, words []string) (string, error) {
	switch {
	case len(words) == 2 && words[0] == "get":
		return strconv.FormatInt(c.values[words[1]], 10), nil
	case len(words) == 1 && words[0] == "list":
		var lines strings.Builder
		for _, name := range c.names() {
			fmt.Fprintln(&lines, name, c.values[name])
		}
		return lines.String(), nil
	}
	return "", errors.New("try `add NAME N`, `remove NAME`, `get NAME` or `list`")
}

// names returns the names in order. The order of a map would change when another module takes over the state.
func (c *counters) names() []string {
	return slices.Sorted(maps.Keys(c.values))
}

// Snapshot writes a record for each counter: 8 bytes for the value, then the name.
func (c *counters) Snapshot(write func(record []byte)) {
	for _, name := range c.names() {
		write(append(binary.LittleEndian.AppendUint64(nil, uint64(c.values[name])), name...))
	}
}

func (c *counters) Restore(schema uint32, record []byte) error {
	if schema != 1 {
		return errors.New("counter 0.1.0-go reads snapshots of schema 1")
	}
	if len(record) < 8 {
		return errors.New("a record has at least 8 bytes")
	}
	name := string(record[8:])
	if len(name) > nameBytesMax || !utf8.ValidString(name) {
		return fmt.Errorf("a name is UTF-8, of at most %d bytes", nameBytesMax)
	}
	if _, exists := c.values[name]; exists {
		return errors.New("a counter comes twice")
	}
	c.values[name] = int64(binary.LittleEndian.Uint64(record))
	return nil
}
