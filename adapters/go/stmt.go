package forebay

import (
	"context"
	"database/sql/driver"
	"fmt"
)

// stmt is a prepared statement. database/sql calls only its methods with a context.
type stmt struct {
	driver.Stmt
	conn *conn
	text string
	kind kind
}

func (s *stmt) QueryContext(ctx context.Context, args []driver.NamedValue) (driver.Rows, error) {
	inner, ok := s.Stmt.(driver.StmtQueryContext)
	if !ok {
		return nil, fmt.Errorf("forebay: %T returns no rows", s.Stmt)
	}
	return s.conn.query(ctx, request{s.text, args, func() (driver.Rows, error) {
		return inner.QueryContext(ctx, args)
	}})
}

func (s *stmt) ExecContext(ctx context.Context, args []driver.NamedValue) (driver.Result, error) {
	k := s.conn.start(ctx, s.text, s.kind)
	result, err := s.exec(ctx, args)
	s.conn.finish(k, err)
	return result, err
}

func (s *stmt) exec(ctx context.Context, args []driver.NamedValue) (driver.Result, error) {
	if inner, ok := s.Stmt.(driver.StmtExecContext); ok {
		return inner.ExecContext(ctx, args)
	}
	// lib/pq's COPY takes no context.
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	values := make([]driver.Value, len(args))
	for i, arg := range args {
		values[i] = arg.Value
	}
	return s.Exec(values)
}
