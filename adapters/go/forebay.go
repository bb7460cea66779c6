// Package forebay caches the reads of database/sql in Forebay, a read-through cache for Postgres.
//
// It wraps a connector of pgx or lib/pq. Writes go straight to Postgres, and so do reads whenever
// the cache fails or could give another result.
//
//	cache, err := forebay.Open("redis://cache:6379")
//	…
//	connector, err := cache.Wrap(stdlib.GetConnector(*config))
//	…
//	db := sql.OpenDB(connector)
package forebay

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"sync/atomic"
)

// Wrap returns a connector whose connections read through the cache. The inner connector must come
// straight from pgx's stdlib or from lib/pq, so add other wrappers around the result.
func (c *Cache) Wrap(inner driver.Connector) (driver.Connector, error) {
	dialect, err := dialectOf(inner.Driver())
	if err != nil {
		return nil, err
	}
	return &connector{Connector: inner, cache: c, dialect: dialect}, nil
}

type connector struct {
	driver.Connector
	cache   *Cache
	dialect dialect
	// The key is Forebay's description of the columns.
	layouts boundedMap[layout]
}

func (c *connector) Connect(ctx context.Context) (driver.Conn, error) {
	opened, err := c.Connector.Connect(ctx)
	if err != nil {
		return nil, err
	}
	inner, ok := opened.(driverConn)
	if !ok {
		return nil, errors.Join(fmt.Errorf("forebay: %T is not supported", opened), opened.Close())
	}
	return &conn{inner: inner, connector: c}, nil
}

type uncachedKey struct{}

// Uncached returns a context whose reads go to Postgres. Its writes still wait for SYNC.
func Uncached(ctx context.Context) context.Context {
	return context.WithValue(ctx, uncachedKey{}, true)
}

// Raw is like [sql.Conn.Raw], but passes the connection of pgx or lib/pq instead of the adapter's.
// The adapter cannot see what f runs, so it then waits for SYNC and checks the connection again.
func Raw(sqlConn *sql.Conn, f func(driverConn any) error) error {
	return sqlConn.Raw(func(outer any) error {
		c, ok := outer.(*conn)
		if !ok {
			return f(outer)
		}
		defer c.finish(opaque, nil)
		return f(c.inner)
	})
}

// Counters describes the use of a [Cache] since it was opened.
type Counters struct {
	Hits        uint64 `json:"hits"`        // reads that Forebay answered
	Bypasses    uint64 `json:"bypasses"`    // reads that went to Postgres
	Failures    uint64 `json:"failures"`    // calls to Forebay that failed
	Comparisons uint64 `json:"comparisons"` // results that shadow mode compared
	Differences uint64 `json:"differences"` // compared results that still differed after a SYNC
}

type counts struct {
	hits, bypasses, failures, comparisons, differences atomic.Uint64
}

// Counters returns the current counters.
func (c *Cache) Counters() Counters {
	return Counters{
		Hits:        c.counts.hits.Load(),
		Bypasses:    c.counts.bypasses.Load(),
		Failures:    c.counts.failures.Load(),
		Comparisons: c.counts.comparisons.Load(),
		Differences: c.counts.differences.Load(),
	}
}
