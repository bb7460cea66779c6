package linearizability

import (
	"slices"
	"testing"

	"github.com/anishathalye/porcupine"
)

// One partition usually shows a bug in each data type. It can miss one, for example if the queue is
// empty at the cut, so the test repeats it until each type has been rejected.
const mostPartitions = 20

// Each bug is a guard that is off, or a setting that gives up the guarantee.
var plantedBugs = []struct {
	name, guard string
	flags       []string
}{
	{"owner_without_lease", "lease", []string{"--enable-debug-command", "yes"}},
	{"replica_without_lease", "read-lease", []string{"--enable-debug-command", "yes"}},
	{"reply_before_replication", "", []string{"--min-acks", "1"}},
}

// The clients, the partition and the check are those of TestRedisHistoriesAreLinearizable.
func TestRedisHistoriesWithAPlantedBugAreRejected(t *testing.T) {
	for _, bug := range plantedBugs {
		t.Run(bug.name, func(t *testing.T) {
			c := startRedisCluster(t, bug.flags...)
			if bug.guard != "" {
				for _, n := range c.nodes {
					n.setGuard(bug.guard, false)
				}
			}
			accepted := slices.Clone(dataTypes)
			for number := 0; number < mostPartitions && len(accepted) > 0; number++ {
				r := startTrial(t, c, number%nodeCount)
				r.run(func(r *trial) {
					defer r.heal()
					r.isolateQuietly()
					r.awaitFailover()
				})
				r.check(func(k *key, _ []porcupine.Operation) {
					r.note("Porcupine rejects %s, which node %d owned", k.name, k.owner)
					accepted = slices.DeleteFunc(accepted, func(d *dataType) bool { return d == k.dataType })
				})
			}
			for _, d := range accepted {
				t.Errorf("Porcupine has accepted each %s in %d partitions", d.name, mostPartitions)
			}
		})
	}
}
