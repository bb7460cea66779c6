package linearizability

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	// For each data type, the victim and another node each own a contended key and a read-mostly key.
	keysPerTrial = 3 * 2 * 2
	// The mean pause of a client. Each key has one client on each route.
	clientPause = 40 * time.Millisecond
	// The share of writes among the commands of a client that writes.
	contendedWriteShare, readMostlyWriteShare = 0.7, 0.25
	// Each step of a trial waits for this many successes of each kind.
	successesPerStep = 3
	// Values are random and below this limit, so that two sums of increments practically never agree.
	valueLimit = 1 << 40
)

// A trial is one fault, with new keys and their clients. New keys keep the checker's time bounded,
// because each unanswered write of a key can double that time.
type trial struct {
	t       *testing.T
	cluster *redisCluster
	victim  int
	keys    []*key
	stop    func()
}

// A key has its own history.
type key struct {
	*dataType
	name string
	// The owner before the fault.
	owner int
	// All clients write a contended key. Otherwise only a client at a surviving node writes, so that
	// the replicas get read leases, and an isolated node still has reads to answer.
	isContended bool

	mutex    sync.Mutex
	attempts []attempt
}

// An attempt is a command that a client has tried to send.
type attempt struct {
	call
	route            route
	called, returned time.Duration
	outcome          outcome
	reply            string
}

// startTrial starts the clients in a whole cluster.
func startTrial(t *testing.T, c *redisCluster, victim int) *trial {
	r := &trial{t: t, cluster: c, victim: victim}
	owners := c.awaitWhole()
	for _, d := range dataTypes {
		for _, isContended := range []bool{true, false} {
			r.addKey(d, isContended, victim, owners)
			r.addKey(d, isContended, others(victim)[rand.N(2)], owners)
		}
	}
	ctx, cancel := context.WithCancel(r.t.Context())
	var running sync.WaitGroup
	for _, k := range r.keys {
		writer := route(others(victim)[rand.N(2)])
		for via := range route(routeCount) {
			writeShare := 0.0
			if k.isContended {
				writeShare = contendedWriteShare
			} else if via == writer {
				writeShare = readMostlyWriteShare
			}
			running.Go(func() { r.runClient(ctx, k, via, writeShare) })
		}
	}
	r.stop = func() {
		cancel()
		running.Wait()
	}
	return r
}

func (r *trial) addKey(d *dataType, isContended bool, owner int, owners []int) {
	k := &key{dataType: d, isContended: isContended, owner: owner}
	for k.name == "" || owners[r.cluster.nodes[owner].slotOf(k.name)] != owner {
		k.name = fmt.Sprint(d.name, ":", rand.N(valueLimit))
	}
	r.keys = append(r.keys, k)
}

// runClient only reads after an unanswered write, until a node answers again. That limits the
// unanswered writes of a key to about one for each client and fault.
func (r *trial) runClient(ctx context.Context, k *key, via route, writeShare float64) {
	mayWrite, lastSeen := true, ""
	for ; ctx.Err() == nil; time.Sleep(rand.N(2 * clientPause)) {
		c := call{command: k.read}
		if mayWrite && rand.Float64() < writeShare {
			c = call{k.writes[rand.N(len(k.writes))], strconv.Itoa(1 + rand.N(valueLimit)), lastSeen}
		}
		a := r.try(k, via, c)
		mayWrite = a.outcome == replied || a.outcome == refused
		if a.outcome == replied && c.command == k.read {
			lastSeen = a.reply
		} else if a.hasSucceeded() {
			lastSeen = c.value
		}
	}
}

func (r *trial) try(k *key, via route, c call) attempt {
	a := attempt{call: c, route: via, called: r.now()}
	var err error
	a.reply, a.outcome, err = send(r.cluster.clients[via], k.name, c)
	a.returned = r.now()
	if err != nil {
		r.t.Errorf("%s %s through %v: %v", c.name, k.name, via, err)
	}
	k.mutex.Lock()
	defer k.mutex.Unlock()
	k.attempts = append(k.attempts, a)
	return a
}

func (r *trial) now() time.Duration {
	return time.Since(r.cluster.began)
}

// note puts an event on the clock of the histories.
func (r *trial) note(format string, args ...any) {
	r.t.Helper()
	r.t.Logf("%v: %s", r.now().Round(time.Millisecond), fmt.Sprintf(format, args...))
}

// hasSucceeded is false for a nil reply, such as that of an empty pop or a failed comparison.
func (a attempt) hasSucceeded() bool {
	return a.outcome == replied && a.reply != ""
}

// count returns the number of the key's attempts since a time that fulfil the condition.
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

// awaitProgress waits for new successes of each key: on each of the routes, and with each command.
// A read-mostly key needs only its read and any write.
func (r *trial) awaitProgress(routes ...route) {
	r.t.Helper()
	since := r.now()
	for _, k := range r.keys {
		await := func(kind string, isOfKind func(attempt) bool) {
			r.t.Helper()
			eventually(r.t, fmt.Sprintf("%s of %s succeed", kind, k.name), func() bool {
				return k.count(since, func(a attempt) bool { return a.hasSucceeded() && isOfKind(a) }) >= successesPerStep
			})
		}
		for _, via := range routes {
			await(fmt.Sprint("commands through ", via), func(a attempt) bool { return a.route == via })
		}
		await("reads", func(a attempt) bool { return a.command == k.read })
		await("writes", func(a attempt) bool { return a.command != k.read })
		if k.isContended {
			for _, write := range k.writes {
				await(write.name+" commands", func(a attempt) bool { return a.command == write })
			}
		}
	}
}

// readAll reads each key on each route, so that a write that was lost late enters the history.
func (r *trial) readAll() {
	for _, k := range r.keys {
		for via := range route(routeCount) {
			eventually(r.t, fmt.Sprintf("%v reads %s", via, k.name), func() bool {
				return r.try(k, via, call{command: k.read}).outcome == replied
			})
		}
	}
}

// operations leaves out the commands that have certainly had no effect, and unanswered reads. If a
// refused write has had an effect, no operation explains the key's later replies.
func (k *key) operations() (operations []porcupine.Operation) {
	for _, a := range k.attempts {
		o := porcupine.Operation{ClientId: int(a.route), Input: a.call, Call: int64(a.called),
			Output: result{reply: a.reply}, Return: int64(a.returned)}
		if a.outcome == unanswered && a.command != k.read {
			o.Output, o.Return = result{isUnknown: true}, never
		} else if a.outcome != replied {
			continue
		}
		operations = append(operations, o)
	}
	return operations
}

// rejectedKeys checks the histories of stopped clients. It fails the test if Porcupine has no
// verdict in time.
func (r *trial) rejectedKeys() (rejected []*key) {
	for _, k := range r.keys {
		switch porcupine.CheckOperationsTimeout(keyModel, k.operations(), timeout) {
		case porcupine.Illegal:
			rejected = append(rejected, k)
		case porcupine.Unknown:
			r.t.Errorf("Porcupine has no verdict on %s after %v", k.name, timeout)
		}
	}
	return rejected
}

func (r *trial) expectLinearizable() {
	for _, k := range r.rejectedKeys() {
		r.t.Errorf("the history of %s is not linearizable; node %d owned it before the fault", k.name, k.owner)
		report(r.t, keyModel, k.operations(), func(_, _ porcupine.Operation) bool { return true })
	}
}

func (r *trial) logOutcomes() {
	r.t.Helper()
	reads, writes := map[outcome]int{}, map[outcome]int{}
	for _, k := range r.keys {
		for _, a := range k.attempts {
			if a.command == k.read {
				reads[a.outcome]++
			} else {
				writes[a.outcome]++
			}
		}
	}
	r.note("reads: %v, writes: %v", reads, writes)
}
