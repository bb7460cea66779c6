package linearizability

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

const registerCount = 6

// An access is a read of one register, or a transaction that writes one value to several.
type access struct {
	isWrite   bool
	registers []int
	value     int64
	// The kind of a read, for the report.
	kind string
}

// model has all registers in one state. Linearizability of each register alone would allow a
// reader to see one half of a transaction, and then miss the other.
var model = porcupine.Model{
	Init: func() any { return [registerCount]int64{} },
	Step: func(state, input, _ any) (bool, any) {
		values, a := state.([registerCount]int64), input.(access)
		if !a.isWrite {
			return values[a.registers[0]] == a.value, state
		}
		for _, register := range a.registers {
			values[register] = a.value
		}
		return true, values
	},
	DescribeOperation: func(input, _ any) string {
		a := input.(access)
		if a.isWrite {
			return fmt.Sprintf("write %v := %d", a.registers, a.value)
		}
		return fmt.Sprintf("%s read %v = %d", a.kind, a.registers, a.value)
	},
}

// A history records the operations on one set of registers. Each write has its own value.
type history struct {
	// The id of the row of register 0.
	firstID   int
	began     time.Time
	lastValue atomic.Int64

	mutex         sync.Mutex
	complete      []porcupine.Operation
	indeterminate []porcupine.Operation
}

func newHistory(firstID int) *history {
	return &history{firstID: firstID, began: time.Now()}
}

func (h *history) now() int64 {
	return int64(time.Since(h.began))
}

// newWrite returns a write with a new value, and the ids of its rows.
func (h *history) newWrite(registers []int) (a access, ids []int) {
	for _, register := range registers {
		ids = append(ids, h.firstID+register)
	}
	return access{isWrite: true, registers: registers, value: h.lastValue.Add(1)}, ids
}

func (h *history) add(client int, a access, called, returned int64) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	h.complete = append(h.complete, porcupine.Operation{ClientId: client, Input: a, Call: called, Return: returned})
}

// addIndeterminate records a write that may take effect at any time after its call, or never.
func (h *history) addIndeterminate(client int, a access, called int64) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	h.indeterminate = append(h.indeterminate, porcupine.Operation{ClientId: client, Input: a, Call: called})
}

// operations ends each indeterminate write with the first read of its value, and omits it if there
// is none. That keeps the verdict, because values are unique. Open writes would make the search
// exponential.
func (h *history) operations() []porcupine.Operation {
	firstSeen := map[int64]int64{}
	for _, operation := range h.complete {
		value := operation.Input.(access).value
		if at, isSeen := firstSeen[value]; !isSeen || operation.Return < at {
			firstSeen[value] = operation.Return
		}
	}
	operations := slices.Clone(h.complete)
	for _, write := range h.indeterminate {
		if at, isSeen := firstSeen[write.Input.(access).value]; isSeen {
			write.Return = max(at, write.Call)
			operations = append(operations, write)
		}
	}
	return operations
}

// expect fails the test if Porcupine has another verdict, or none in time.
func (h *history) expect(t *testing.T, expected porcupine.CheckResult) {
	t.Helper()
	operations := h.operations()
	verdict := porcupine.CheckOperationsTimeout(model, operations, timeout)
	t.Logf("%s: %d complete operations, %d indeterminate writes", verdict, len(h.complete), len(h.indeterminate))
	if verdict != expected {
		t.Errorf("Porcupine's verdict is %s, and must be %s", verdict, expected)
		report(t, model, operations, func(violation, other porcupine.Operation) bool {
			return slices.Contains(other.Input.(access).registers, violation.Input.(access).registers[0])
		})
	}
}
