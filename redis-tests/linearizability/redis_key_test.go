package linearizability

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"
)

// Each open write can double the time to check a history. One fault leaves up to four on a key, but
// on a busy machine the cluster can fail over many times.
const openWritesPerGeneration = 6

// A key records the attempts of its clients. After too many open writes, the clients move on to the
// next *generation*: a new key in the same slot, with a history of its own.
type key struct {
	*dataType
	// The hash tag of all generations.
	name string
	// The owner before the fault.
	owner int
	// All clients write a contended key. Otherwise only a client at a surviving node writes, so that
	// the replicas get read leases, and an isolated node still has reads to answer.
	isContended bool

	mutex    sync.Mutex
	attempts []attempt
	// The current generation, and its open writes.
	generation, openWrites int
}

// An attempt is a command that a client has tried to send.
type attempt struct {
	call
	generation       int
	route            route
	called, returned time.Duration
	outcome          outcome
	reply            string
}

func (k *key) nameOf(generation int) string {
	return fmt.Sprintf("{%s}%d", k.name, generation)
}

func (k *key) currentGeneration() int {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	return k.generation
}

func (k *key) record(a attempt) {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	k.attempts = append(k.attempts, a)
	if k.isOpenWrite(a) && a.generation == k.generation {
		if k.openWrites++; k.openWrites == openWritesPerGeneration {
			k.generation, k.openWrites = k.generation+1, 0
		}
	}
}

func (k *key) isOpenWrite(a attempt) bool {
	return a.outcome == unanswered && a.command != k.read
}

// count returns the number of attempts since a time that fulfil the condition.
func (k *key) count(since time.Duration, condition func(attempt) bool) (count int) {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	for _, a := range k.attempts {
		if a.called >= since && condition(a) {
			count++
		}
	}
	return count
}

// history leaves out unanswered reads, and the commands that have certainly had no effect. If a
// refused write has had an effect, no operation explains the key's later replies.
func (k *key) history(generation int) (operations []porcupine.Operation) {
	for _, a := range k.attempts {
		if a.generation != generation || a.outcome != replied && !k.isOpenWrite(a) {
			continue
		}
		o := porcupine.Operation{ClientId: int(a.route), Input: a.call, Call: int64(a.called),
			Output: result{reply: a.reply}, Return: int64(a.returned)}
		if k.isOpenWrite(a) {
			o.Input, o.Output, o.Return = k.anonymized(a.call), result{isUnknown: true}, never
		}
		operations = append(operations, o)
	}
	return operations
}

// anonymized gives one name to all elements that no reply shows. That keeps the verdict, and spares
// Porcupine from trying each order of their pushes.
func (k *key) anonymized(c call) call {
	shows := func(a attempt) bool { return slices.Contains(strings.Fields(a.reply), c.value) }
	if c.command == lPush && !slices.ContainsFunc(k.attempts, shows) {
		c.value = "unseen"
	}
	return c
}

// hasSucceeded is false for a nil reply, such as that of an empty pop or a failed comparison.
func (a attempt) hasSucceeded() bool {
	return a.outcome == replied && a.reply != ""
}
