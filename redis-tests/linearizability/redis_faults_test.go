package linearizability

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"
)

const (
	// The longest time between the cuts of a partition's two links. One replica falls behind meanwhile.
	longestCutGap = 500 * time.Millisecond
	// A short fault ends at a random time up to this one: before, during or just after the failover.
	longestShortFault = 2500 * time.Millisecond
)

// Each fault hits the victim of a trial, and is repaired before it returns.
var faults = []struct {
	name   string
	inject func(*trial)
}{
	{"kill", (*trial).kill},
	{"restart", (*trial).restart},
	{"pause", (*trial).pause},
	{"partition", (*trial).partition},
	{"short_pause", (*trial).shortPause},
	{"short_partition", (*trial).shortPartition},
}

var allRoutes = []route{0, 1, 2, clusterRoute}

func TestRedisHistoriesAreLinearizable(t *testing.T) {
	c := startRedisCluster(t)
	var trials []*trial
	for round := range rounds(t) {
		for number, fault := range faults {
			hasPassed := t.Run(fmt.Sprint("round_", round, "/", fault.name), func(t *testing.T) {
				// In three rounds, each fault hits Raft's leader once, and a follower twice.
				r := startTrial(t, c, (c.raftLeader()+round+number)%nodeCount)
				trials = append(trials, r)
				// A history that ends in a timeout is checked, too.
				defer r.expectLinearizable()
				r.run(fault.inject)
			})
			if !hasPassed {
				return
			}
		}
	}
	// A later fault must not change the keys of an earlier trial.
	for _, r := range trials {
		r.t = t
		r.readAll()
		r.expectLinearizable()
	}
}

// run returns when the cluster is whole again, and the clients have stopped.
func (r *trial) run(fault func(*trial)) {
	defer r.logOutcomes()
	defer r.stop()
	r.awaitProgress(allRoutes...)
	r.awaitReadLeases()
	// A busy machine may have made the cluster declare a healthy node down.
	r.cluster.awaitWhole()
	fault(r)
	r.cluster.awaitWhole()
	r.note("the cluster is whole")
	r.awaitProgress(allRoutes...)
}

// awaitReadLeases returns when the victim answers reads from its replicas.
func (r *trial) awaitReadLeases() {
	eventually(r.t, "the victim has read leases", func() bool {
		slots, _ := strconv.Atoi(r.cluster.nodes[r.victim].info("forebay", "replica_read_slots"))
		return slots >= len(dataTypes)
	})
}

// awaitFailover returns when the other nodes own all slots, and have served all keys.
func (r *trial) awaitFailover() {
	r.awaitNewOwners()
	r.note("the other nodes own all slots")
	survivors := others(r.victim)
	r.awaitProgress(route(survivors[0]), route(survivors[1]), clusterRoute)
}

func (r *trial) awaitNewOwners() {
	for _, survivor := range others(r.victim) {
		eventually(r.t, "the other nodes own all slots", func() bool {
			owners := r.cluster.nodes[survivor].owners()
			return !slices.Contains(owners, r.victim) && !slices.Contains(owners, noOwner)
		})
	}
}

func (r *trial) kill() {
	victim := r.cluster.nodes[r.victim]
	r.note("killing node %d", r.victim)
	victim.stop()
	r.awaitFailover()
	r.note("restarting it")
	victim.start()
}

// restart brings the victim back without its memory, usually before the cluster has missed it.
func (r *trial) restart() {
	victim, witness := r.cluster.nodes[r.victim], r.cluster.nodes[others(r.victim)[0]]
	before := witness.epoch()
	r.note("killing and restarting node %d", r.victim)
	victim.stop()
	victim.start()
	eventually(r.t, "the cluster has noticed the restart", func() bool { return witness.epoch() > before })
}

func (r *trial) pause() {
	defer r.suspend()()
	r.awaitFailover()
}

// partition lasts until the victim has refused a write of each data type.
func (r *trial) partition() {
	defer r.heal()
	since := r.now()
	r.isolateQuietly()
	r.awaitFailover()
	for _, d := range dataTypes {
		eventually(r.t, "the isolated node refuses a write of a "+d.name, func() bool {
			isRefusal := func(a attempt) bool {
				return a.route == route(r.victim) && a.command != d.read && a.outcome == refused
			}
			return slices.ContainsFunc(r.keys, func(k *key) bool { return k.dataType == d && k.count(since, isRefusal) > 0 })
		})
	}
}

// shortPause ends while requests that other nodes have forwarded still wait for the victim.
func (r *trial) shortPause() {
	defer r.suspend()()
	time.Sleep(rand.N(longestShortFault))
}

func (r *trial) shortPartition() {
	defer r.heal()
	r.isolate()
	time.Sleep(rand.N(longestShortFault))
}

func (r *trial) suspend() (resume func()) {
	victim := r.cluster.nodes[r.victim]
	r.note("pausing node %d", r.victim)
	victim.signal(syscall.SIGSTOP)
	return func() {
		r.note("continuing it")
		victim.signal(syscall.SIGCONT)
	}
}

// isolateQuietly delays the writes of read-mostly keys until the failover. A write that is caught in
// the cut blocks its client, or the victim's reads, for seconds. That would hide a missing lease.
func (r *trial) isolateQuietly() {
	r.quiet.Lock()
	defer r.quiet.Unlock()
	r.isolate()
	r.awaitNewOwners()
}

func (r *trial) isolate() {
	peers, first := others(r.victim), rand.N(2)
	r.note("cutting node %d off from node %d", r.victim, peers[first])
	r.cluster.network.cut(r.victim, peers[first])
	time.Sleep(rand.N(longestCutGap))
	r.note("cutting it off from node %d", peers[1-first])
	r.cluster.network.cut(r.victim, peers[1-first])
}

func (r *trial) heal() {
	r.note("healing the partition")
	r.cluster.network.heal()
}
