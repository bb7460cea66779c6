package forebay

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"log/slog"
	"time"
)

// A check expires, because rights and settings can change without a statement on this connection.
const checkInterval = 10 * time.Second

// request is a statement that returns rows.
type request struct {
	text string
	args []driver.NamedValue
	// send runs it in Postgres.
	send func() (driver.Rows, error)
}

func (c *conn) query(ctx context.Context, r request) (driver.Rows, error) {
	k := classify(r.text)
	if k == read && c.mayOffer(ctx, r.text) {
		if parameters, ok := c.dialect.encode(r.args); ok && c.passesCheck(ctx) {
			if cached := c.cache.query(ctx, r.text, parameters); cached != nil {
				return c.answer(ctx, r, parameters, cached)
			}
		}
	}
	k = c.start(ctx, r.text, k)
	if k == write && c.transaction.status != inTransaction {
		// The first row of a RETURNING shows the commit, so SYNC cannot wait for Close.
		return c.readAll(r, k)
	}
	return c.stream(r, k)
}

func (c *conn) mayOffer(ctx context.Context, text string) bool {
	if c.hasOpenRows || ctx.Value(uncachedKey{}) != nil || !c.cache.accepts(text) {
		return false
	}
	if c.transaction.status == unknown {
		c.resolveStatus(ctx)
	}
	return c.transaction.allowsCaching()
}

// resolveStatus asks Postgres whether a transaction is open. Only then does now() stand still.
func (c *conn) resolveStatus(ctx context.Context) {
	const now = "SELECT pg_catalog.now()::text"
	first, err := c.selectText(ctx, now)
	if err != nil {
		return
	}
	if second, err := c.selectText(ctx, now); err == nil {
		c.transaction.resolve(first == second)
	}
}

// passesCheck reports whether the connection gets the same results as Forebay.
func (c *conn) passesCheck(ctx context.Context) bool {
	if time.Now().Before(c.checkExpiresAt) {
		return c.mismatch == ""
	}
	query := c.cache.checkQuery(ctx)
	if query == "" {
		return false
	}
	mismatch, err := c.selectText(ctx, query)
	if ctx.Err() != nil {
		return false
	}
	if err != nil {
		mismatch = err.Error()
	}
	if mismatch != "" && mismatch != c.mismatch {
		slog.Warn("forebay: a connection bypasses the cache", "reason", mismatch)
	}
	c.mismatch, c.checkExpiresAt = mismatch, time.Now().Add(checkInterval)
	return mismatch == ""
}

// selectText runs a query of the adapter's own, and returns its one value, or "" for NULL.
func (c *conn) selectText(ctx context.Context, query string) (string, error) {
	send := func() (driver.Rows, error) { return c.inner.QueryContext(ctx, query, nil) }
	result, err := c.readAll(request{send: send}, harmless)
	switch {
	case err != nil:
		return "", err
	case len(result.rows) != 1 || len(result.columns) != 1:
		return "", errors.New("the query did not return one value")
	case result.rows[0][0] == nil:
		return "", nil
	default:
		return fmt.Sprintf("%s", result.rows[0][0]), nil
	}
}

// answer returns the cached table as the driver would, or else Postgres' result.
func (c *conn) answer(
	ctx context.Context, r request, parameters []byte, cached *table,
) (driver.Rows, error) {
	if !c.cache.shadow {
		if result := c.decode(cached); result != nil {
			c.cache.counts.hits.Add(1)
			return result, nil
		}
	}
	result, err := c.readAll(r, c.start(ctx, r.text, read))
	if err != nil {
		return nil, err
	}
	c.learn(cached, result)
	if c.cache.shadow {
		return c.compare(ctx, r, parameters, cached, result)
	}
	return result, nil
}

// compare counts whether a hit would have equaled Postgres' result, and returns the latter.
func (c *conn) compare(
	ctx context.Context, r request, parameters []byte, cached *table, result *bufferedRows,
) (driver.Rows, error) {
	hit := c.decode(cached)
	if hit == nil {
		return result, nil
	}
	c.cache.counts.comparisons.Add(1)
	if hit.equal(result) {
		return result, nil
	}
	// A commit between the two reads is no error.
	c.cache.sync()
	if !c.cache.accepts(r.text) {
		return result, nil
	}
	if cached = c.cache.query(ctx, r.text, parameters); cached == nil {
		return result, nil
	}
	result, err := c.readAll(r, read)
	if err != nil {
		return nil, err
	}
	if hit = c.decode(cached); hit != nil && !hit.equal(result) {
		c.cache.counts.differences.Add(1)
		slog.Warn("forebay: the cache and Postgres differ", "query", r.text)
	}
	return result, nil
}

// stream runs a statement in Postgres. It ends when the application closes the rows.
func (c *conn) stream(r request, k kind) (driver.Rows, error) {
	rows, err := open(r)
	if err != nil {
		c.finish(k, err)
		return nil, err
	}
	c.hasOpenRows = true
	return &streamedRows{driverRows: rows, conn: c, kind: k}, nil
}

// readAll runs a statement in Postgres to its end.
func (c *conn) readAll(r request, k kind) (result *bufferedRows, err error) {
	rows, err := open(r)
	if err == nil {
		result, err = buffer(rows)
	}
	c.finish(k, err)
	return result, err
}

func open(r request) (driverRows, error) {
	opened, err := r.send()
	if err != nil {
		return nil, err
	}
	rows, ok := opened.(driverRows)
	if !ok {
		return nil, errors.Join(fmt.Errorf("forebay: %T is not supported", opened), opened.Close())
	}
	return rows, nil
}
