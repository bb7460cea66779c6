package forebay

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	// The longest that a failing cache delays a read, and a commit.
	readLimit = 250 * time.Millisecond
	syncLimit = time.Second
	// Bounds the memory of an application that puts its values into the text.
	maxTextBytes = 64 << 10
)

var errUnreadable = errors.New("unreadable reply")

// Cache is a client of Forebay, and is safe for concurrent use. Open one for the process, so that
// a failed SYNC stops the hits of all its connections.
type Cache struct {
	redis   *redis.Client
	shadow  bool
	breaker circuitBreaker
	memos   boundedMap[memo]
	counts  counts

	failedSyncs atomic.Uint64
	// The number of failed SYNCs that a later one has made up for.
	repairedSyncs atomic.Uint64
	repairing     atomic.Bool
}

// memo is what Forebay last said about a text.
type memo struct {
	digest      string
	onlyReads   bool
	pausedUntil time.Time
}

// table is a result from Forebay, with values in Postgres' text format.
type table struct {
	columns string // as JSON
	rows    [][]*string
}

// Open returns a client of the Forebay node at address, such as "redis://cache:6379". It connects
// at the first use. "?shadow=1" in the address turns on shadow mode.
func Open(address string) (*Cache, error) {
	parsed, err := url.Parse(address)
	if err != nil {
		// The outer error would print the password.
		return nil, fmt.Errorf("forebay: invalid URL: %w", errors.Unwrap(err))
	}
	query := parsed.Query()
	shadow := query.Get("shadow")
	if query.Has("shadow") && shadow != "0" && shadow != "1" {
		return nil, errors.New("forebay: shadow must be 0 or 1")
	}
	query.Del("shadow")
	parsed.RawQuery = query.Encode()
	options, err := redis.ParseURL(parsed.String())
	if err != nil {
		return nil, fmt.Errorf("forebay: %w", err)
	}
	options.ContextTimeoutEnabled = true
	// The circuit breaker decides when to try again.
	options.MaxRetries, options.DialerRetries = -1, 1
	// A user with only the adapter's permissions can run no other commands.
	options.Protocol, options.DisableIdentity = 2, true
	return &Cache{redis: redis.NewClient(options), shadow: shadow == "1"}, nil
}

// Close closes the connections to Forebay. Close the databases that use the cache first.
func (c *Cache) Close() error {
	return c.redis.Close()
}

// accepts reports whether text may be offered now. After a failed SYNC, it starts another one.
func (c *Cache) accepts(text string) bool {
	if c.repairedSyncs.Load() < c.failedSyncs.Load() {
		if c.repairing.CompareAndSwap(false, true) {
			go c.repair()
		}
		return false
	}
	return len(text) <= maxTextBytes && !time.Now().Before(c.memos.get(text).pausedUntil)
}

// query returns the result of a read, or nil if Postgres must run it.
func (c *Cache) query(ctx context.Context, text string, parameters []byte) *table {
	return await(ctx, func() (result *table) {
		c.guard(readLimit, func(ctx context.Context) error {
			known, name := c.memos.get(text), text
			if known.digest != "" {
				name = known.digest
			}
			reply, err := c.redis.Do(ctx, "FOREBAY.QUERY", name, parameters).StringSlice()
			if err == nil {
				result, err = c.readReply(text, reply)
				return err
			}
			c.memos.set(text, memo{onlyReads: known.onlyReads})
			if redis.HasErrorPrefix(err, "ORIGINERR") {
				return nil
			}
			return err
		})
		return result
	})
}

// onlyReads reports whether text has no effect. It asks Forebay if the text has not been offered.
func (c *Cache) onlyReads(ctx context.Context, text string) bool {
	if known := c.memos.get(text); known != (memo{}) || len(text) > maxTextBytes {
		return known.onlyReads
	}
	return await(ctx, func() bool {
		c.guard(readLimit, func(ctx context.Context) error {
			reply, err := c.redis.Do(ctx, "FOREBAY.QUERY", text).StringSlice()
			if err == nil {
				_, err = c.readReply(text, reply)
			}
			return err
		})
		return c.memos.get(text).onlyReads
	})
}

func (c *Cache) readReply(text string, reply []string) (*table, error) {
	if len(reply) != 4 {
		return nil, errUnreadable
	}
	if reply[0] == "rows" {
		result := &table{columns: reply[2]}
		if !json.Valid([]byte(reply[2])) || json.Unmarshal([]byte(reply[3]), &result.rows) != nil {
			return nil, errUnreadable
		}
		c.memos.set(text, memo{digest: reply[1], onlyReads: true})
		return result, nil
	}
	pause, err := strconv.Atoi(reply[2])
	if reply[0] != "bypass" || err != nil {
		return nil, errUnreadable
	}
	pausedUntil := time.Now().Add(time.Duration(pause) * time.Millisecond)
	c.memos.set(text, memo{onlyReads: reply[1] == "read", pausedUntil: pausedUntil})
	return nil, nil
}

// checkQuery returns the query that checks a connection, or "" if the cache fails.
func (c *Cache) checkQuery(ctx context.Context) string {
	return await(ctx, func() (query string) {
		c.guard(readLimit, func(ctx context.Context) (err error) {
			query, err = c.redis.Do(ctx, "FOREBAY.SESSION").Text()
			return err
		})
		return query
	})
}

// sync waits until all commits so far have taken effect. If that fails, reads go to Postgres.
// It takes no context, because a commit stands even if its request was canceled.
func (c *Cache) sync() {
	if !c.trySync() {
		c.failedSyncs.Add(1)
	}
}

func (c *Cache) repair() {
	defer c.repairing.Store(false)
	c.trySync()
}

func (c *Cache) trySync() bool {
	failedBefore := c.failedSyncs.Load()
	ok := c.guard(syncLimit, func(ctx context.Context) error {
		reply, err := c.redis.Do(ctx, "FOREBAY.SYNC", syncLimit.Milliseconds()).Text()
		if err == nil && reply != "OK" {
			return errUnreadable
		}
		return err
	})
	if ok {
		// An overtaken SYNC can lower the number again, which only costs another repair.
		c.repairedSyncs.Store(failedBefore)
	}
	return ok
}

// guard runs call with a time limit unless the breaker is open, and reports whether it succeeded.
func (c *Cache) guard(limit time.Duration, call func(context.Context) error) bool {
	admitted, isTrial := c.breaker.admit()
	if !admitted {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	err := call(ctx)
	if err != nil {
		c.counts.failures.Add(1)
	}
	c.breaker.record(err, isTrial)
	return err == nil
}

// await returns the result of call, or the zero value if the request cannot wait for it. A slow
// cache leaves half of the request's time to Postgres. The call goes on, for the breaker to judge.
func await[T any](ctx context.Context, call func() T) (result T) {
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}
	done := make(chan T, 1)
	go func() { done <- call() }()
	select {
	case result = <-done:
	case <-ctx.Done():
	}
	return result
}
