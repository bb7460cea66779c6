package linearizability

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"testing"

	"github.com/anishathalye/porcupine"
	"github.com/jackc/pgx/v5/pgconn"
)

// The registers of a schedule. At its start, the nodes have cached only the first one.
const warm, cold = 0, 1

// The clients of a schedule.
const (
	readerID = iota
	witnessID
	writerID
	outsiderID
)

const divisionByZero = "22012"

// A stage has the clients of a schedule. The reader and the witness share a port.
type stage struct {
	t                       *testing.T
	cluster                 *cluster
	history                 *history
	reader, witness, writer *client
}

// Each schedule runs while the feed is held, and is followed by a cached read of the warm register.
var schedules = []struct {
	guard, name string
	run         func(*stage)
}{
	{"commit-waits", "returned_commit", (*stage).commitAtOtherPort},
	{"bypass", "returned_commit", (*stage).commitAtOtherPort},
	{"signs", "rows", func(s *stage) { s.seeRows(volatileRead) }},
	{"signs", "locked_rows", func(s *stage) { s.seeRows(lockingRead) }},
	{"signs", "error", (*stage).seeError},
	{"signs", "notification", (*stage).seeNotification},
	{"positions", "load_ahead_of_feed", (*stage).loadAheadOfFeed},
}

func TestEachGuardIsNeeded(t *testing.T) {
	// Entries must not expire while the feed is held, however slow the machine is.
	c := startCluster(t, "--feed-down-ttl", "10m")
	for _, schedule := range schedules {
		for _, state := range []string{"on", "off"} {
			t.Run(schedule.guard+"/"+schedule.name+"/"+state, func(t *testing.T) {
				c.setGuard(schedule.guard, state == "on")
				defer c.setGuard(schedule.guard, true)
				s := newStage(t, c)
				defer c.postgres.holdFeed()()
				schedule.run(s)
				must(t, s.reader.read(cachedRead, warm))
				t.Logf("the readers' port: %+v", s.reader.port.mustCount(t))
				if state == "on" {
					s.history.expect(t, porcupine.Ok)
				} else {
					s.history.expect(t, porcupine.Illegal)
				}
			})
		}
	}
}

// newStage starts new sidecars, because a running one learns of a switched guard only at its next poll.
func newStage(t *testing.T, c *cluster) *stage {
	s := &stage{t: t, cluster: c, history: c.newRegisters()}
	readers, writers := c.startSidecar(t, "readers"), c.startSidecar(t, "writers")
	s.reader, s.witness = s.connect(readerID, readers), s.connect(witnessID, readers)
	s.writer = s.connect(writerID, writers)
	// A connection's first read needs a probe and a description, which could count as signs later.
	must(t, s.witness.read(cachedRead, warm))
	_, err := s.witness.connection.Exec(t.Context(), "LISTEN written")
	must(t, err)
	s.awaitPlainHits(s.reader, warm)
	return s
}

func (s *stage) connect(id int, p port) *client {
	c := &client{id: id, port: p, history: s.history}
	must(s.t, c.open())
	s.t.Cleanup(c.close)
	return c
}

// awaitPlainHits returns when the register is cached, and its reads need no barrier.
func (s *stage) awaitPlainHits(reader *client, register int) {
	const reads = 5
	eventually(s.t, "reads hit without a barrier", func() bool {
		before := reader.port.mustCount(s.t)
		for range reads {
			must(s.t, reader.read(cachedRead, register))
		}
		after := reader.port.mustCount(s.t)
		return after.hits == before.hits+reads && after.barriers == before.barriers
	})
}

func (s *stage) commitAtOtherPort() {
	must(s.t, s.writer.write(autocommit, warm))
}

// commitUnannounced commits directly at Postgres, and records the write as still under way. That is
// the state of any commit before its port has told the cluster, but it lasts.
func (s *stage) commitUnannounced(registers ...int) int64 {
	a, ids := s.history.newWrite(registers)
	s.history.addIndeterminate(outsiderID, a, s.history.now())
	s.cluster.postgres.exec(update, a.value, ids)
	return a.value
}

func (s *stage) seeRows(q query) {
	s.commitUnannounced(warm)
	must(s.t, s.witness.read(q, warm))
}

// seeError lets the witness learn the register's value from a division by zero.
func (s *stage) seeError() {
	const divide = "SELECT 1 / (v - $2) FROM registers WHERE id = $1 AND random() >= 0"
	value, called := s.commitUnannounced(warm), s.history.now()
	_, err := s.witness.connection.Exec(s.t.Context(), divide, s.history.firstID+warm, value)
	if failure, ok := errors.AsType[*pgconn.PgError](err); !ok || failure.Code != divisionByZero {
		s.t.Fatalf("the division must fail, and has returned %v", err)
	}
	s.noteSeen("error", value, called)
}

func (s *stage) seeNotification() {
	value, called := s.commitUnannounced(warm), s.history.now()
	s.cluster.postgres.exec("SELECT pg_notify('written', $1)", fmt.Sprint(value))
	ctx, cancel := context.WithTimeout(s.t.Context(), timeout)
	defer cancel()
	notification, err := s.witness.connection.WaitForNotification(ctx)
	must(s.t, err)
	seen, err := strconv.ParseInt(notification.Payload, 10, 64)
	must(s.t, err)
	s.noteSeen("notification", seen, called)
}

func (s *stage) noteSeen(kind string, value, called int64) {
	s.history.add(witnessID, access{kind: kind, registers: []int{warm}, value: value}, called, s.history.now())
}

// loadAheadOfFeed shows the witness one half of a transaction, in a result that the cache has loaded.
func (s *stage) loadAheadOfFeed() {
	s.commitUnannounced(warm, cold)
	before := s.witness.port.mustCount(s.t)
	must(s.t, s.witness.read(cachedRead, cold))
	if s.witness.port.mustCount(s.t).hits == before.hits {
		s.t.Fatal("the cache must load the cold register, but the port has relayed the read")
	}
}
