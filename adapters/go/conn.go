package forebay

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"time"
)

// driverConn is what the connections of pgx and lib/pq have in common.
type driverConn interface {
	driver.Conn
	driver.ConnBeginTx
	driver.ConnPrepareContext
	driver.ExecerContext
	driver.QueryerContext
	driver.Pinger
	driver.SessionResetter
}

// conn passes statements to the driver and records their effects. read.go has its use of the cache.
// It needs no lock, because database/sql serializes the calls of a connection and of its rows.
type conn struct {
	*connector
	inner       driverConn
	transaction transaction
	// The driver is busy until the application has closed its rows.
	hasOpenRows    bool
	checkExpiresAt time.Time
	// Why the last check failed, or "".
	mismatch string
}

var (
	_ driverConn               = (*conn)(nil)
	_ driver.NamedValueChecker = (*conn)(nil)
	_ driver.Validator         = (*conn)(nil)
)

func (c *conn) QueryContext(
	ctx context.Context, text string, args []driver.NamedValue,
) (driver.Rows, error) {
	return c.query(ctx, request{text, args, func() (driver.Rows, error) {
		return c.inner.QueryContext(ctx, text, args)
	}})
}

func (c *conn) ExecContext(
	ctx context.Context, text string, args []driver.NamedValue,
) (driver.Result, error) {
	k := c.start(ctx, text, classify(text))
	result, err := c.inner.ExecContext(ctx, text, args)
	c.finish(k, err)
	return result, err
}

func (c *conn) PrepareContext(ctx context.Context, text string) (driver.Stmt, error) {
	inner, err := c.inner.PrepareContext(ctx, text)
	c.finish(harmless, err)
	if err != nil {
		return nil, err
	}
	return &stmt{Stmt: inner, conn: c, text: text, kind: classify(text)}, nil
}

func (c *conn) BeginTx(ctx context.Context, options driver.TxOptions) (driver.Tx, error) {
	k := beginStrict
	level := sql.IsolationLevel(options.Isolation)
	if level == sql.LevelDefault || level == sql.LevelReadCommitted {
		k = begin
	}
	inner, err := c.inner.BeginTx(ctx, options)
	c.finish(k, err)
	if err != nil {
		return nil, err
	}
	return &tx{inner: inner, conn: c}, nil
}

func (c *conn) CheckNamedValue(value *driver.NamedValue) error {
	if checker, ok := c.inner.(driver.NamedValueChecker); ok {
		return checker.CheckNamedValue(value)
	}
	return driver.ErrSkip
}

func (c *conn) IsValid() bool {
	validator, ok := c.inner.(driver.Validator)
	return !ok || validator.IsValid()
}

func (c *conn) Prepare(text string) (driver.Stmt, error) {
	return c.PrepareContext(context.Background(), text)
}

func (c *conn) Begin() (driver.Tx, error) {
	return c.BeginTx(context.Background(), driver.TxOptions{})
}

func (c *conn) Ping(ctx context.Context) error         { return c.inner.Ping(ctx) }
func (c *conn) ResetSession(ctx context.Context) error { return c.inner.ResetSession(ctx) }
func (c *conn) Close() error                           { return c.inner.Close() }

// start counts a statement that goes to Postgres, and returns the kind that it counts as.
func (c *conn) start(ctx context.Context, text string, k kind) kind {
	if k != read {
		return k
	}
	c.cache.counts.bypasses.Add(1)
	if c.cache.onlyReads(ctx, text) {
		return read
	}
	return other
}

// finish records the end of a statement, and waits for SYNC if it may have committed a write.
func (c *conn) finish(k kind, err error) {
	if k == other || k == opaque {
		c.checkExpiresAt = time.Time{}
	}
	if c.transaction.finish(k, err != nil) {
		c.cache.sync()
	}
}

type tx struct {
	inner driver.Tx
	conn  *conn
}

func (t *tx) Commit() error {
	err := t.inner.Commit()
	t.conn.finish(commit, err)
	return err
}

func (t *tx) Rollback() error {
	err := t.inner.Rollback()
	t.conn.finish(rollback, err)
	return err
}
