package linearizability

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	readerCount = 3
	// The mean pauses of the clients. Reads are far more frequent, so that most of them find an entry.
	readPause  = 2 * time.Millisecond
	writePause = 100 * time.Millisecond
	// In a mixed round, one in this many reads is never cached.
	uncachedOneIn = 10

	// The progress that each step of a scenario waits for. A run with fewer hits fails.
	hitsPerStep    = 100
	commitsPerStep = 12
	// While a step waits for hits, one write begins after this many.
	hitsPerWrite = 10

	bulkRows = 250_000
)

// Each scenario injects its fault once a round, and repairs it.
var scenarios = []struct {
	name string
	// True if the readers use the port of node 0, and not a sidecar.
	readsAtNode bool
	round       func(w *workload, number int)
}{
	{"node_kills", false, (*workload).killNode},
	{"bulk_loads", false, (*workload).loadInBulk},
	{"held_feed", true, (*workload).holdFeed},
	{"paused_feed", false, (*workload).pauseFeed},
	{"node_kills_with_held_feed", false, (*workload).killNodeWithHeldFeed},
	{"paused_sidecar", false, (*workload).pauseReaders},
	{"partitioned_sidecar", false, (*workload).cutReadersOff},
	{"paused_nodes", false, (*workload).pauseNode},
}

// A workload has readers at one port, and a writer at each of three other ports.
type workload struct {
	t       *testing.T
	cluster *cluster
	history *history
	readers port
	// Signs force barriers, which would hide a commit that returns too early. So only every second
	// round has uncached reads.
	isMixed              atomic.Bool
	commits, unconfirmed atomic.Int64
	// The number of writes that may still begin.
	permits atomic.Int64
	stop    func()
}

func TestHistoriesAreLinearizable(t *testing.T) {
	for _, scenario := range scenarios {
		t.Run(scenario.name, func(t *testing.T) {
			w := startWorkload(t, startCluster(t), scenario.readsAtNode)
			// A history that ends in a timeout is checked, too.
			defer w.check()
			for number := range rounds(t) {
				w.isMixed.Store(number%2 == 1)
				w.awaitHits()
				scenario.round(w, number)
			}
			w.awaitCommits()
			w.awaitHits()
		})
	}
}

// rounds is by default enough to pick each node once.
func rounds(t *testing.T) int {
	count, err := strconv.Atoi(cmp.Or(os.Getenv("FOREBAY_ROUNDS"), fmt.Sprint(nodeCount)))
	must(t, err)
	return count
}

func startWorkload(t *testing.T, c *cluster, readsAtNode bool) *workload {
	w := &workload{t: t, cluster: c, history: c.newRegisters(), readers: c.nodes[0].port}
	if !readsAtNode {
		w.readers = c.startSidecar(t, "readers")
	}
	first, second := c.startSidecar(t, "writer-0"), c.startSidecar(t, "writer-1")
	ctx, cancel := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	for id := range readerCount {
		clients.Go(func() { w.read(ctx, &client{id: id, port: w.readers, history: w.history}) })
	}
	w.stop = func() {
		cancel()
		clients.Wait()
	}
	t.Cleanup(w.stop)
	w.awaitHits()
	for number, p := range []port{first, second, c.nodes[1].port} {
		writer := &client{id: readerCount + number, port: p, history: w.history}
		clients.Go(func() { w.write(ctx, writer, p == c.nodes[1].port) })
	}
	return w
}

func (w *workload) read(ctx context.Context, c *client) {
	defer c.close()
	err := c.open()
	for ; err == nil && ctx.Err() == nil; time.Sleep(rand.N(2 * readPause)) {
		q := cachedRead
		if w.isMixed.Load() && rand.N(uncachedOneIn) == 0 {
			q = []query{volatileRead, lockingRead}[rand.N(2)]
		}
		err = c.read(q, rand.N(registerCount))
	}
	if err != nil {
		w.t.Errorf("a reader has failed: %v", err)
	}
}

// write accepts errors only at a node, because no statement through a sidecar depends on the cluster.
func (w *workload) write(ctx context.Context, c *client, isAtNode bool) {
	defer c.close()
	for ; ctx.Err() == nil; time.Sleep(rand.N(2 * writePause)) {
		if !w.takePermit() {
			continue
		}
		err := c.open()
		if err == nil {
			err = c.write(commitStyles[rand.N(len(commitStyles))], rand.Perm(registerCount)[:1+rand.N(2)]...)
		}
		switch {
		case err == nil:
			w.commits.Add(1)
		case errors.Is(err, errUnconfirmed):
			w.unconfirmed.Add(1)
		case !isAtNode:
			w.t.Errorf("a write through a sidecar has failed: %v", err)
			return
		}
	}
}

func (w *workload) takePermit() bool {
	left := w.permits.Load()
	return left > 0 && w.permits.CompareAndSwap(left, left-1)
}

func (w *workload) check() {
	w.stop()
	w.t.Logf("%d confirmed and %d unconfirmed commits; the readers' port: %+v",
		w.commits.Load(), w.unconfirmed.Load(), w.readers.mustCount(w.t))
	w.history.expect(w.t, porcupine.Ok)
}

// awaitHits paces the writers by the hits. On a slow machine, their commits would otherwise keep the
// nodes in a bypass.
func (w *workload) awaitHits() {
	w.t.Helper()
	w.permits.Store(0)
	defer w.permits.Store(math.MaxInt64)
	before, granted := w.readers.mustCount(w.t).hits, 0
	eventually(w.t, fmt.Sprint("the readers have ", before+hitsPerStep, " hits"), func() bool {
		hits := w.readers.mustCount(w.t).hits - before
		w.permits.Add(int64(hits/hitsPerWrite - granted))
		granted = hits / hitsPerWrite
		return hits >= hitsPerStep
	})
}

func (w *workload) awaitCommits() {
	w.t.Helper()
	wanted := w.commits.Load() + commitsPerStep
	eventually(w.t, "the cluster confirms commits", func() bool { return w.commits.Load() >= wanted })
}

// note puts a fault on the clock of the history.
func (w *workload) note(format string, args ...any) {
	w.t.Helper()
	w.t.Logf("%v: %s", time.Duration(w.history.now()).Round(time.Millisecond), fmt.Sprintf(format, args...))
}

func (w *workload) killNode(round int) {
	victim := w.cluster.nodes[round%nodeCount]
	w.note("killing node %d", round%nodeCount)
	victim.stop()
	w.awaitCommits()
	w.awaitHits()
	w.note("restarting it")
	victim.start()
	victim.awaitReady()
	w.awaitCommits()
}

// pauseReaders stops the readers' sidecar while it has local copies and a lease.
func (w *workload) pauseReaders(int) {
	w.awaitLocalHit()
	w.note("pausing the readers' sidecar")
	w.readers.sidecar.signal(syscall.SIGSTOP)
	w.awaitCommits()
	w.note("resuming it")
	w.readers.sidecar.signal(syscall.SIGCONT)
}

// cutReadersOff leaves the readers' sidecar running with its local copies, but without a node.
func (w *workload) cutReadersOff(int) {
	w.awaitLocalHit()
	w.note("cutting the readers' sidecar off")
	defer w.readers.link.cut()()
	relayed := w.readers.mustCount(w.t).relayed
	w.awaitCommits()
	eventually(w.t, "Postgres answers the readers", func() bool {
		return w.readers.mustCount(w.t).relayed >= relayed+hitsPerStep
	})
	w.note("healing its link")
}

// awaitLocalHit stops the writers meanwhile, because their commits drop the copies.
func (w *workload) awaitLocalHit() {
	w.permits.Store(0)
	defer w.permits.Store(math.MaxInt64)
	before := w.readers.mustCount(w.t).localHits
	eventually(w.t, "the readers hit local copies", func() bool { return w.readers.mustCount(w.t).localHits > before })
}

// pauseNode cuts the readers' sidecar off from the node of its local copies in one of the rounds.
func (w *workload) pauseNode(round int) {
	victim := w.cluster.nodes[round%nodeCount]
	w.note("pausing node %d", round%nodeCount)
	victim.signal(syscall.SIGSTOP)
	w.awaitCommits()
	w.note("resuming it")
	victim.signal(syscall.SIGCONT)
	w.cluster.awaitSettled()
}

// loadInBulk commits a large transaction, which the feed must decode before any later commit.
func (w *workload) loadInBulk(int) {
	w.cluster.postgres.exec("INSERT INTO ballast SELECT n, 'filler' FROM generate_series(1, $1::int) n", bulkRows)
	w.note("committed a bulk load")
	w.awaitCommits()
	w.cluster.postgres.exec("TRUNCATE ballast")
}

func (w *workload) holdFeed(int) {
	release := w.holdFeedWhenWarm()
	w.awaitCommits()
	w.note("releasing it")
	release()
}

// holdFeedWhenWarm first lets the readers cache all registers, unless the round is mixed. A load
// ahead of the held feed would be a sign, and send all later reads to Postgres.
func (w *workload) holdFeedWhenWarm() (release func()) {
	const quietHits = 10 * registerCount
	w.permits.Store(0)
	defer w.permits.Store(math.MaxInt64)
	since := w.readers.mustCount(w.t)
	eventually(w.t, "reads hit without a barrier", func() bool {
		now := w.readers.mustCount(w.t)
		if now.barriers != since.barriers || now.relayed != since.relayed {
			since = now
		}
		return w.isMixed.Load() || now.hits >= since.hits+quietHits
	})
	w.note("holding the feed")
	return w.cluster.postgres.holdFeed()
}

func (w *workload) pauseFeed(int) {
	w.note("pausing the feed")
	w.cluster.feed("pause")
	w.awaitCommits()
	w.note("resuming it")
	w.cluster.feed("resume")
}

// killNodeWithHeldFeed restarts a node during a bypass, which the new process has not been told of.
func (w *workload) killNodeWithHeldFeed(round int) {
	victim := w.cluster.nodes[round%nodeCount]
	release := w.holdFeedWhenWarm()
	w.awaitCommits()
	w.note("killing and restarting node %d", round%nodeCount)
	victim.stop()
	victim.start()
	victim.awaitReady()
	w.awaitCommits()
	w.note("releasing the feed")
	release()
}
