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

// A trial is one fault, with new keys and their clients.
type trial struct {
	t       *testing.T
	cluster *redisCluster
	victim  int
	keys    []*key
	stop    func()
	// While it is locked, no write of a read-mostly key is under way.
	quiet sync.RWMutex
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

// runClient only reads after an unanswered command, until a node answers again. That leaves about one
// open write for each client and fault, so that one generation of a key spans the failover.
func (r *trial) runClient(ctx context.Context, k *key, via route, writeShare float64) {
	mayWrite, lastSeen := true, ""
	for ; ctx.Err() == nil; time.Sleep(rand.N(2 * clientPause)) {
		c := call{command: k.read}
		if mayWrite && rand.Float64() < writeShare {
			c = call{k.writes[rand.N(len(k.writes))], strconv.Itoa(1 + rand.N(valueLimit)), lastSeen}
		}
		a := r.tryCurrent(k, via, c)
		mayWrite = a.outcome == replied || a.outcome == refused
		if a.outcome == replied && c.command == k.read {
			lastSeen = a.reply
		} else if a.hasSucceeded() {
			lastSeen = c.value
		}
	}
}

// tryCurrent uses the current generation. A write of a read-mostly key waits while the trial is quiet.
func (r *trial) tryCurrent(k *key, via route, c call) attempt {
	if !k.isContended && c.command != k.read {
		r.quiet.RLock()
		defer r.quiet.RUnlock()
	}
	return r.try(k, k.currentGeneration(), via, c)
}

func (r *trial) try(k *key, generation int, via route, c call) attempt {
	a := attempt{call: c, generation: generation, route: via, called: r.now()}
	var err error
	a.reply, a.outcome, err = send(r.cluster.clients[via], k.nameOf(generation), c)
	a.returned = r.now()
	if err != nil {
		r.t.Errorf("%s %s through %v: %v", c.name, k.name, via, err)
	}
	k.record(a)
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
		for generation := range k.generation + 1 {
			for via := range route(routeCount) {
				eventually(r.t, fmt.Sprintf("%v reads %s", via, k.name), func() bool {
					return r.try(k, generation, via, call{command: k.read}).outcome == replied
				})
			}
		}
	}
}

// check calls onRejection for each history that is not linearizable. It fails the test if Porcupine
// has no verdict in time. The clients must have stopped.
func (r *trial) check(onRejection func(*key, []porcupine.Operation)) {
	for _, k := range r.keys {
		for generation := range k.generation + 1 {
			history := k.history(generation)
			switch porcupine.CheckOperationsTimeout(keyModel, history, timeout) {
			case porcupine.Illegal:
				onRejection(k, history)
			case porcupine.Unknown:
				r.t.Errorf("Porcupine has no verdict on %s after %v", k.nameOf(generation), timeout)
			}
		}
	}
}

func (r *trial) expectLinearizable() {
	r.check(func(k *key, history []porcupine.Operation) {
		r.t.Errorf("the history of %s is not linearizable; node %d owned it before the fault", k.name, k.owner)
		report(r.t, keyModel, history, func(_, _ porcupine.Operation) bool { return true })
	})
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
