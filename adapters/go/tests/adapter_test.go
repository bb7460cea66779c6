// What is particular to database/sql and its drivers. adapters/cases checks the shared rules.

package tests

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"net"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/stdlib"

	"forebay"
)

const (
	selectName = "SELECT name FROM go_users WHERE id = $1"
	rename     = "UPDATE go_users SET name = $1 WHERE id = 1"
	schema     = `
		DROP TABLE IF EXISTS go_users, go_values;
		DROP TYPE IF EXISTS go_mood;
		CREATE TABLE go_users (id int PRIMARY KEY, name text);
		INSERT INTO go_users VALUES (1, 'Ada');
		CREATE TYPE go_mood AS ENUM ('calm');
		CREATE TABLE go_values (id int PRIMARY KEY, yes bool, small int2, big int8, single float4,
			double float8, price numeric(6, 2), word text, code varchar(5), padded char(3), data bytea,
			day date, clock time, local timestamp(3), at timestamptz, span interval, key uuid,
			doc jsonb, tags text[], mood go_mood, object oid, host inet, zoned timetz);
		INSERT INTO go_values VALUES
			(1, true, -2, 9007199254740993, 0.1, 0.1, 1.50, 'é"', 'ab', 'a', '\x00ff', '2020-02-03',
			'04:05:06.7', '2020-02-03 04:05:06.789', '2020-07-03 04:05:06.789123+01', '1 day 2 hours',
			'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', '{"a": [1]}', '{x,"y z"}', 'calm', 7, '::1');
		INSERT INTO go_values (id, yes, single, double, word, data, at) VALUES
			(2, false, 'NaN', '-Infinity', '', '', '1890-01-01Z');
		INSERT INTO go_values (id) VALUES (3);
		INSERT INTO go_values (id, day, at, zoned) VALUES (4, 'infinity', '0044-03-15 BC', '04:05+01')`
	selectValues = "SELECT * FROM go_values WHERE id = $1"
	filterValues = `SELECT id FROM go_values WHERE id = ANY($1) AND word = ANY($2) AND at = $3
		AND yes = $4 AND double = $5 ORDER BY id`
)

type fixture struct {
	*testing.T
	Driver
	cache     *forebay.Cache
	db, plain *sql.DB
}

type querier interface {
	QueryContext(ctx context.Context, text string, args ...any) (*sql.Rows, error)
}

func TestMain(m *testing.M) {
	db := sql.OpenDB(must(pgxConnector(os.Getenv("DATABASE_URL"))))
	must(db.Exec(schema))
	m.Run()
}

func TestHitsEqualTheDriversResults(t *testing.T) {
	forEachDriver(t, func(f fixture) {
		// The NULLs come first, so the adapter has to learn their columns' types later.
		for _, id := range []int{3, 1, 2, 99} {
			hit := untilHit(f, func() Result { return f.show(f.db, selectValues, id) })
			f.equal(hit, f.show(f.plain, selectValues, id))
		}
	})
}

func TestValuesWithoutAnExactDecoderComeFromPostgres(t *testing.T) {
	forEachDriver(t, func(f fixture) {
		untilHit(f, func() Result { return f.show(f.db, selectValues, 1) })
		for _, id := range []int{4, 4, 4, 4, 1} {
			f.equal(f.show(f.db, selectValues, id), f.show(f.plain, selectValues, id))
		}
	})
}

func TestParametersMeanTheSameAsToTheDriver(t *testing.T) {
	forEachDriver(t, func(f fixture) {
		at := time.Date(2020, 7, 3, 5, 5, 6, 789123400, time.FixedZone("", 2*3600))
		words := []string{`é"`, `x,\`}
		args := []any{[]int64{1, 2}, words, &at, sql.NullBool{Bool: true, Valid: true}, 0.1}
		hit := untilHit(f, func() Result { return f.show(f.db, filterValues, args...) })
		f.equal(hit, f.show(f.plain, filterValues, args...))
		f.equal(hit.Count, int64(1))
	})
}

func TestPreparedStatementsHitAndSync(t *testing.T) {
	forEachDriver(t, func(f fixture) {
		reading, writing := must(f.db.Prepare(selectName)), must(f.db.Prepare(rename))
		read := func() (name string) {
			check(reading.QueryRow(1).Scan(&name))
			return name
		}
		untilHit(f, read)
		must(writing.Exec(f.Name()))
		f.equal(read(), f.Name())
	})
}

func TestReturningIsVisibleBeforeItsRowsAreClosed(t *testing.T) {
	forEachDriver(t, func(f fixture) {
		f.warm(f.db)
		rows := must(f.db.Query(rename+" RETURNING id", f.Name()))
		f.equal(f.name(f.db), f.Name())
		check(rows.Close())
	})
}

func TestTransactionHitsUntilItsFirstWrite(t *testing.T) {
	forEachDriver(t, func(f fixture) {
		before := f.warm(f.db)
		tx := must(f.db.BeginTx(f.Context(), &sql.TxOptions{Isolation: sql.LevelReadCommitted}))
		f.warm(tx)
		must(tx.Exec(rename, f.Name()))
		f.equal(f.name(tx), f.Name())
		f.equal(f.name(f.db), before)
		check(tx.Commit())
		f.equal(f.name(f.db), f.Name())
	})
}

func TestStricterTransactionNeverHits(t *testing.T) {
	forEachDriver(t, func(f fixture) {
		f.warm(f.db)
		tx := must(f.db.BeginTx(f.Context(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead}))
		f.withoutHit(func() { f.name(tx) })
		check(tx.Rollback())
		f.warm(f.db)
	})
}

func TestTransactionInsideSeveralStatementsIsFound(t *testing.T) {
	forEachDriver(t, func(f fixture) {
		conn := must(f.db.Conn(f.Context()))
		before := f.warm(conn)
		must(conn.ExecContext(f.Context(), "BEGIN; UPDATE go_users SET name = ';' WHERE id = 1"))
		f.equal(f.name(conn), ";")
		must(conn.ExecContext(f.Context(), "SELECT 1; ROLLBACK"))
		f.equal(f.warm(conn), before)
		check(conn.Close())
	})
}

func TestCopyIsVisible(t *testing.T) {
	forEachDriver(t, func(f fixture) {
		conn := must(f.db.Conn(f.Context()))
		must(f.db.Exec("DELETE FROM go_users WHERE id = 2"))
		untilHit(f, func() Result { return f.show(f.db, selectName, 2) })
		check(f.Copy(f.Context(), conn, "COPY go_users FROM STDIN", "2\tGrace\n"))
		f.equal(f.show(f.db, selectName, 2).Count, int64(1))
		check(conn.Close())
	})
}

func TestRawLeavesTheSessionUnknown(t *testing.T) {
	forEachDriver(t, func(f fixture) {
		conn := must(f.db.Conn(f.Context()))
		f.warm(conn)
		check(forebay.Raw(conn, func(inner any) error {
			const hide = "CREATE TEMPORARY TABLE go_users AS SELECT 1 AS id, 'temporary' AS name"
			_, err := inner.(driver.ExecerContext).ExecContext(f.Context(), hide, nil)
			return err
		}))
		f.equal(f.name(conn), "temporary")
		check(conn.Close())
	})
}

func TestUncachedContextReadsFromPostgres(t *testing.T) {
	forEachDriver(t, func(f fixture) {
		f.warm(f.db)
		f.withoutHit(func() {
			must(Show(f.db.QueryContext(forebay.Uncached(f.Context()), selectName, 1)))
		})
	})
}

func TestSilentCacheFailsNoQuery(t *testing.T) {
	silent := must(net.Listen("tcp", "127.0.0.1:0"))
	cache := must(forebay.Open("redis://" + silent.Addr().String()))
	db := sql.OpenDB(must(cache.Wrap(must(pgxConnector(os.Getenv("DATABASE_URL"))))))
	must(Show(db.Query(selectName, 1)))
	if counters := cache.Counters(); counters.Failures == 0 || counters.Bypasses != 1 {
		t.Errorf("got %+v", counters)
	}
	check(db.Close())
	check(cache.Close())
	check(silent.Close())
}

type foreignConnector struct{ driver.Connector }
type foreignDriver struct{ *stdlib.Driver }

func (foreignConnector) Driver() driver.Driver { return foreignDriver{} }

func TestWrongSettingsAreRefusedAtOnce(t *testing.T) {
	address := os.Getenv("FOREBAY_URL")
	for _, wrong := range []string{"postgres://127.0.0.1", address + "?shadow=yes", "redis://:secret@["} {
		if _, err := forebay.Open(wrong); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: got %v", wrong, err)
		}
	}
	if _, err := must(forebay.Open(address)).Wrap(foreignConnector{}); err == nil {
		t.Error("an unknown driver was accepted")
	}
}

func forEachDriver(t *testing.T, test func(fixture)) {
	for name, d := range Drivers {
		t.Run(name, func(t *testing.T) {
			cache := must(forebay.Open(os.Getenv("FOREBAY_URL")))
			connector := must(d.Connector(os.Getenv("DATABASE_URL")))
			f := fixture{t, d, cache, sql.OpenDB(must(cache.Wrap(connector))), sql.OpenDB(connector)}
			test(f)
			check(f.db.Close())
			check(f.plain.Close())
			check(cache.Close())
		})
	}
}

// untilHit repeats a read until it hits, and returns that result.
func untilHit[T any](f fixture, read func() T) T {
	f.Helper()
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); {
		hits := f.cache.Counters().Hits
		if result := read(); f.cache.Counters().Hits > hits {
			return result
		}
		time.Sleep(20 * time.Millisecond)
	}
	panic(f.Name() + ": the read never hit")
}

func (f fixture) withoutHit(block func()) {
	f.Helper()
	hits := f.cache.Counters().Hits
	block()
	f.equal(f.cache.Counters().Hits, hits)
}

func (f fixture) warm(from querier) string {
	return untilHit(f, func() string { return f.name(from) })
}

func (f fixture) name(from querier) (name string) {
	rows := must(from.QueryContext(f.Context(), selectName, 1))
	for rows.Next() {
		check(rows.Scan(&name))
	}
	check(rows.Err())
	return name
}

func (f fixture) show(from querier, text string, args ...any) Result {
	return must(Show(from.QueryContext(f.Context(), text, args...)))
}

func (f fixture) equal(got, want any) {
	f.Helper()
	if !reflect.DeepEqual(got, want) {
		f.Errorf("got  %v\nwant %v", got, want)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}
