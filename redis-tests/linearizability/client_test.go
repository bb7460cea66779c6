package linearizability

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// A query reads one register.
type query struct {
	kind, sql string
}

var (
	cachedRead   = query{"cached", "SELECT v FROM registers WHERE id = $1"}
	volatileRead = query{"volatile", "SELECT v FROM registers WHERE id = $1 AND random() >= 0"}
	lockingRead  = query{"locking", "SELECT v FROM registers WHERE id = $1 FOR SHARE"}
)

// A commitStyle writes $1 to the rows with the ids in $2. The port must notice each kind of commit.
type commitStyle func(ctx context.Context, connection *pgx.Conn, value int64, ids []int) error

// All writers lock rows in one order, so that they cannot deadlock.
const update = `UPDATE registers SET v = $1
	WHERE id IN (SELECT id FROM registers WHERE id = ANY($2::int[]) ORDER BY id FOR UPDATE)`

var commitStyles = []commitStyle{autocommit, inSimpleProtocol, inTransaction, inSelect}

func autocommit(ctx context.Context, connection *pgx.Conn, value int64, ids []int) error {
	_, err := connection.Exec(ctx, update, value, ids)
	return err
}

func inSimpleProtocol(ctx context.Context, connection *pgx.Conn, value int64, ids []int) error {
	_, err := connection.Exec(ctx, update, pgx.QueryExecModeSimpleProtocol, value, ids)
	return err
}

func inTransaction(ctx context.Context, connection *pgx.Conn, value int64, ids []int) error {
	return pgx.BeginFunc(ctx, connection, func(pgx.Tx) error { return autocommit(ctx, connection, value, ids) })
}

func inSelect(ctx context.Context, connection *pgx.Conn, value int64, ids []int) error {
	_, err := connection.Exec(ctx, "WITH w AS ("+update+" RETURNING 1) SELECT count(*) FROM w", value, ids)
	return err
}

// A client is one connection at a port, whose operations enter a history.
type client struct {
	id         int
	port       port
	history    *history
	connection *pgx.Conn
	// The port's unconfirmed commits before the next write.
	unconfirmed int
}

var errUnconfirmed = errors.New("the cluster has not confirmed the commit")

// open connects, unless the client has a connection.
func (c *client) open() error {
	if c.connection != nil && !c.connection.IsClosed() {
		return nil
	}
	counters, err := c.port.counters()
	if err != nil {
		return err
	}
	c.unconfirmed = counters.unconfirmed
	c.connection, err = connect(c.port.sql)
	return err
}

func (c *client) close() {
	if c.connection != nil {
		c.connection.Close(context.Background())
	}
}

func (c *client) read(q query, register int) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	a, called := access{kind: q.kind, registers: []int{register}}, c.history.now()
	if err := c.connection.QueryRow(ctx, q.sql, c.history.firstID+register).Scan(&a.value); err != nil {
		return fmt.Errorf("a %s read: %w", q.kind, err)
	}
	c.history.add(c.id, a, called, c.history.now())
	return nil
}

// write records a failed or unconfirmed commit as indeterminate. The client must be the only writer
// at its port, so that the port's counter of unconfirmed commits is its own.
func (c *client) write(style commitStyle, registers ...int) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	a, ids := c.history.newWrite(registers)
	called := c.history.now()
	err := style(ctx, c.connection, a.value, ids)
	returned := c.history.now()
	if err == nil {
		err = c.checkConfirmed()
	}
	if err != nil {
		c.history.addIndeterminate(c.id, a, called)
		return err
	}
	c.history.add(c.id, a, called, returned)
	return nil
}

func (c *client) checkConfirmed() error {
	counters, err := c.port.counters()
	if err != nil {
		return err
	}
	before := c.unconfirmed
	if c.unconfirmed = counters.unconfirmed; c.unconfirmed != before {
		return errUnconfirmed
	}
	return nil
}
