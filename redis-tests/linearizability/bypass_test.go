package linearizability

import (
	"errors"
	"fmt"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

// In these schedules, a node misses the request to bypass its entries. The random workload rarely
// finds that, because one relayed read makes all later reads at its port wait for a barrier.

func TestBypassOutlivesTheNodeOfItsCommit(t *testing.T) {
	atEachNode(t, func(s *stage, victim, _ *portNode) {
		// No read overlaps the write, so the readers need not share a port.
		readers := s.warmReaders(func() port { return s.cluster.startSidecar(s.t, "reader", victim) })
		defer s.cluster.postgres.holdFeed()()
		s.writeAll(victim.port)
		victim.stop()
		victim.start()
		victim.awaitReady()
		victim.awaitSettled()
		for _, reader := range readers {
			s.wake(reader)
		}
		s.readAll(readers)
	})
}

func TestBypassReachesANodeThatWasStopped(t *testing.T) {
	// Long enough for the reads to reach the sockets of the stopped node.
	const headStart = 30 * time.Millisecond
	atEachNode(t, func(s *stage, victim, other *portNode) {
		readers := s.warmReaders(func() port { return victim.port })
		defer s.cluster.postgres.holdFeed()()
		victim.signal(syscall.SIGSTOP)
		resume := func() { _ = victim.running.Process.Signal(syscall.SIGCONT) }
		defer resume()
		s.writeAll(other.port)
		time.AfterFunc(headStart, resume)
		s.readAll(readers)
	})
}

// atEachNode repeats a schedule, because the feed leader and the other nodes may behave differently.
func atEachNode(t *testing.T, schedule func(s *stage, victim, other *portNode)) {
	c := startCluster(t, "--feed-down-ttl", "10m")
	for number := range rounds(t) {
		t.Run(fmt.Sprint("round_", number), func(t *testing.T) {
			c.awaitSettled()
			s := &stage{t: t, cluster: c, history: c.newRegisters()}
			schedule(s, c.nodes[number%nodeCount], c.nodes[(number+1)%nodeCount])
			s.history.expect(t, porcupine.Ok)
		})
	}
}

// warmReaders caches all registers, and returns a reader for each.
func (s *stage) warmReaders(nextPort func() port) (readers []*client) {
	for register := range registerCount {
		readers = append(readers, s.connect(register, nextPort()))
		s.awaitPlainHits(readers[register], register)
	}
	return readers
}

func (s *stage) writeAll(p port) {
	var all []int
	for register := range registerCount {
		all = append(all, register)
	}
	if err := s.connect(registerCount, p).write(autocommit, all...); errors.Is(err, errUnconfirmed) {
		s.t.Log(err)
	} else {
		must(s.t, err)
	}
}

func (s *stage) readAll(readers []*client) {
	var reads sync.WaitGroup
	for register, reader := range readers {
		reads.Go(func() {
			if err := reader.read(cachedRead, register); err != nil {
				s.t.Error(err)
			}
		})
	}
	reads.Wait()
}

// wake lets an idle port renew its facts, with a request that is no sign of a commit.
func (s *stage) wake(reader *client) {
	eventually(s.t, "the port can use the cache", func() bool {
		_, err := reader.connection.Prepare(s.t.Context(), "", "SELECT 1")
		must(s.t, err)
		return reader.port.hasCache()
	})
}
