// Package rsm implements guest ABI 1 for modules in Go. docs/reference/guest-abi.md specifies the ABI.
//
// Call Register in an init function, and build with `GOOS=wasip1 GOARCH=wasm go build -buildmode=c-shared`. Snapshots
// have the format of the Rust SDK, so a module in Go can replace one in Rust, and vice versa.
//
// time.Now and crypto/rand take their values from the log, and what the module prints goes to the log of the nodes.
package rsm

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"runtime"
	"runtime/metrics"
	"strings"
	"unsafe"
)

// Machine is the state of an application. Its methods must copy what they keep of a request or a record.
type Machine interface {
	// Apply executes a log entry, on every replica. A panic undoes the call.
	Apply(call *Call, request []byte)
	// Query answers a read on one replica. Its changes are discarded.
	Query(call *Call, request []byte)
	// Snapshot writes the state as records. Equal states must give equal records, in the same order.
	Snapshot(write func(record []byte))
	// Restore reads the next record of a snapshot into a new machine.
	Restore(schema uint32, record []byte) error
}

// Register sets the module's description, "app=NAME version=VERSION schema=N accepts_from=N", and the function that
// creates a machine from the application's configuration.
func Register(description string, create func(config []byte) (Machine, error)) {
	registered.description, registered.create = []byte(description), create
}

// Kind says why the host calls Apply.
type Kind uint32

const (
	Request Kind = iota
	Tick
	Connect
	Disconnect
)

// ID identifies a session or a topic.
type ID [16]byte

// Topic returns the id of the topic with this name.
func Topic(name string) ID {
	hash := sha256.Sum256([]byte(name))
	return ID(hash[:16])
}

// Call describes the current call, and collects its output.
type Call struct {
	Kind Kind
	// Index is the position of the entry in the log.
	Index   uint64
	Session ID
	output  []byte
}

// Reply answers the client. A call has at most one reply.
func (c *Call) Reply(answer string) { c.addRecord(0, ID{}, answer) }

// Push sends an event to a session, or to the subscribers of a topic.
func (c *Call) Push(to ID, event string) { c.addRecord(1, to, event) }

func (c *Call) addRecord(tag uint32, to ID, payload string) {
	var padding [7]byte
	c.output = le.AppendUint32(le.AppendUint32(c.output, tag), uint32(len(payload)))
	c.output = append(append(c.output, to[:]...), payload...)
	c.output = append(c.output, padding[:-len(payload)&7]...)
}

const (
	// Room that the input buffer needs for the name of a user.
	userFieldBytes = 520
	recordBytesMax = 1 << 30
	// A snapshot is {u32 len; len bytes} for each record, then {u32 streamEnd; u64 number of records}.
	streamEnd = 0xffffffff
)

var (
	le         = binary.LittleEndian
	registered struct {
		description []byte
		create      func(config []byte) (Machine, error)
	}
	machine Machine
	input   []byte
	call    Call
	// The part of the current snapshot that the host hasn't read. Nil if no snapshot has begun.
	unread []byte
	// The state of a restore. `pending` holds the start of a record that continues in the next chunk.
	restoring struct {
		pending  []byte
		records  uint64
		hasEnded bool
	}
	// The panic buffer: {u32 len; len bytes}.
	message [4096]byte
)

func address(bytes []byte) uint32 { return uint32(uintptr(unsafe.Pointer(unsafe.SliceData(bytes)))) }

func region(bytes []byte) uint64 { return uint64(address(bytes))<<32 | uint64(len(bytes)) }

func setMessage(text string) { le.PutUint32(message[:], uint32(copy(message[4:], text))) }

func verdict(err error) uint32 {
	if err == nil {
		return 0
	}
	setMessage(err.Error())
	return 1
}

// explainPanic reports a panic as FILE:LINE: MESSAGE. Go's own report contains addresses, which change in a swap.
func explainPanic() {
	value := recover()
	if value == nil {
		return
	}
	var callers [16]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(2, callers[:])])
	frame, more := frames.Next()
	for more && (strings.HasPrefix(frame.Function, "runtime.") || strings.HasPrefix(frame.Function, "internal/")) {
		frame, more = frames.Next()
	}
	setMessage(fmt.Sprintf("%s:%d: %v", frame.File, frame.Line, value))
	panic(value)
}

// begin reads the header of the input, and returns the request.
func begin(length uint32) []byte {
	call = Call{Kind(le.Uint32(input[4:])), le.Uint64(input[8:]), ID(input[16:32]), call.output[:0]}
	return input[le.Uint32(input):length]
}

//go:wasmexport rsm_abi_1
func abi1() {}

//go:wasmexport rsm_describe
func describe() uint64 { return region(registered.description) }

//go:wasmexport rsm_panic_buf
func panicBuffer() uint32 { return address(message[:]) }

//go:wasmexport rsm_input
func allocateInput(capacity uint32) uint32 {
	input = make([]byte, capacity+userFieldBytes)
	return address(input)
}

//go:wasmexport rsm_init
func create(_, length uint32) uint32 {
	var err error
	machine, err = registered.create(input[:length])
	return verdict(err)
}

//go:wasmexport rsm_apply
func apply(_, length uint32) uint64 {
	defer explainPanic()
	unread = nil // a log entry aborts an unfinished snapshot
	// One entry in 32, chosen by its seed. A counter would be undone with a call that fails here, and then all would.
	if input[48]%32 == 0 {
		finishStalledCollection()
	}
	machine.Apply(&call, begin(length))
	return region(call.output)
}

var heapSizes = []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}, {Name: "/gc/heap/goal:bytes"}}

// finishStalledCollection lets the garbage collector run if the heap has grown beyond the collector's own bound.
//
// The collector has no thread here, and advances in small steps when the module allocates. Shortly before the end of a
// collection, these steps can become so rare that garbage fills the memory. Yielding runs all the rest at once, so
// yielding earlier could need more fuel than a call has.
func finishStalledCollection() {
	metrics.Read(heapSizes)
	if heapSizes[0].Value.Uint64() > heapSizes[1].Value.Uint64()*9/4 {
		runtime.Gosched()
	}
}

//go:wasmexport rsm_query
func query(_, length uint32) uint64 {
	defer explainPanic()
	machine.Query(&call, begin(length))
	return region(call.output)
}

//go:wasmexport rsm_snapshot
func snapshot(chunkBytes uint32) uint64 {
	if unread == nil {
		var records uint64
		machine.Snapshot(func(record []byte) {
			unread = append(le.AppendUint32(unread, uint32(len(record))), record...)
			records++
		})
		unread = le.AppendUint64(le.AppendUint32(unread, streamEnd), records)
	}
	chunk := unread[:min(len(unread), int(chunkBytes))]
	if unread = unread[len(chunk):]; len(chunk) == 0 {
		unread = nil
	}
	return region(chunk)
}

//go:wasmexport rsm_restore
func restore(_, length, schema, last uint32) uint32 {
	restoring.pending = append(restoring.pending, input[:length]...)
	err := restoreRecords(schema)
	if err == nil && last != 0 && !restoring.hasEnded {
		err = errors.New("the snapshot breaks off")
	}
	return verdict(err)
}

// restoreRecords passes the complete records among the pending bytes to the machine.
func restoreRecords(schema uint32) error {
	r := &restoring
	for !r.hasEnded && len(r.pending) >= 4 {
		size, rest := le.Uint32(r.pending), r.pending[4:]
		switch {
		case size == streamEnd && len(rest) >= 8:
			if le.Uint64(rest) != r.records {
				return errors.New("the snapshot has lost a record")
			}
			r.pending, r.hasEnded = append([]byte(nil), rest[8:]...), true
		case size != streamEnd && size > recordBytesMax:
			return errors.New("a record of the snapshot is longer than any of this module")
		case len(rest) < int(size):
			return nil
		default:
			if err := machine.Restore(schema, rest[:size:size]); err != nil {
				return err
			}
			r.pending, r.records = rest[size:], r.records+1
		}
	}
	if r.hasEnded && len(r.pending) > 0 {
		return errors.New("the snapshot goes on after its end")
	}
	return nil
}
