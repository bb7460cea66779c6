// Package tests has what the tests and the agent share. It is a module of its own, so that the
// adapter does not depend on the drivers.
package tests

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/lib/pq"

	"forebay"
)

// Driver is the part of pgx or lib/pq that database/sql does not unify.
type Driver struct {
	Connector func(url string) (driver.Connector, error)
	// Copy runs COPY FROM STDIN with data in the text format.
	Copy func(ctx context.Context, conn *sql.Conn, statement, data string) error
}

// Drivers lists the supported drivers by name.
var Drivers = map[string]Driver{"pgx": {pgxConnector, pgxCopy}, "pq": {pqConnector, pqCopy}}

func pgxConnector(url string) (driver.Connector, error) {
	config, err := pgx.ParseConfig(url)
	if err != nil {
		return nil, err
	}
	return stdlib.GetConnector(*config), nil
}

func pgxCopy(ctx context.Context, conn *sql.Conn, statement, data string) error {
	return forebay.Raw(conn, func(inner any) error {
		_, err := inner.(*stdlib.Conn).Conn().PgConn().CopyFrom(ctx, strings.NewReader(data), statement)
		return err
	})
}

func pqConnector(url string) (driver.Connector, error) {
	return pq.NewConnector(url)
}

func pqCopy(ctx context.Context, conn *sql.Conn, statement, data string) error {
	tx, err := conn.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	if err := copyLines(tx, statement, data); err != nil {
		return errors.Join(err, tx.Rollback())
	}
	return tx.Commit()
}

func copyLines(tx *sql.Tx, statement, data string) error {
	stmt, err := tx.Prepare(statement)
	if err != nil {
		return err
	}
	for line := range strings.Lines(data) {
		var row []any
		for field := range strings.SplitSeq(strings.TrimSuffix(line, "\n"), "\t") {
			row = append(row, field)
		}
		if _, err := stmt.Exec(row...); err != nil {
			return err
		}
	}
	_, err = stmt.Exec()
	return err
}

// Result is everything that an application can see of a result, as text.
type Result struct {
	Columns []string   `json:"columns"`
	Rows    [][]string `json:"rows"`
	Count   int64      `json:"count"`
}

// Show reads and closes rows.
func Show(rows *sql.Rows, err error) (Result, error) {
	result := Result{Columns: []string{}, Rows: [][]string{}}
	if err != nil {
		return result, err
	}
	types, err := rows.ColumnTypes()
	for _, column := range types {
		result.Columns = append(result.Columns, showColumn(column))
	}
	for err == nil && rows.Next() {
		row := make([]string, len(types))
		targets := make([]any, len(types))
		for i := range row {
			targets[i] = (*shown)(&row[i])
		}
		err = rows.Scan(targets...)
		result.Rows = append(result.Rows, row)
		result.Count++
	}
	return result, errors.Join(err, rows.Err(), rows.Close())
}

// ShowCount returns the result of a statement without rows.
func ShowCount(done sql.Result, err error) (Result, error) {
	result := Result{Columns: []string{}, Rows: [][]string{}}
	if err == nil {
		result.Count, err = done.RowsAffected()
	}
	return result, err
}

func showColumn(c *sql.ColumnType) string {
	return fmt.Sprintln(c.Name(), c.DatabaseTypeName(), c.ScanType(),
		fmt.Sprint(c.Length()), fmt.Sprint(c.DecimalSize()), fmt.Sprint(c.Nullable()))
}

type shown string

func (s *shown) Scan(value any) error {
	*s = shown(fmt.Sprintf("%T %#[1]v", value))
	if data, ok := value.([]byte); ok {
		*s += shown(fmt.Sprintf(" %q", data))
	}
	return nil
}
