package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
)

var ctx = context.Background()

type pgxDriver struct {
	connection  *pgx.Conn
	transaction pgx.Tx
}

func openPgx(url, mode string) driver {
	return &pgxDriver{connection: must(pgx.Connect(ctx, url+"?default_query_exec_mode="+mode))}
}

// The answer has each value's bytes, because some decoded values contain pointers.
func (d *pgxDriver) query(sql string, values []any) (any, error) {
	rows, err := d.connection.Query(ctx, sql, values...)
	if err != nil {
		return nil, err
	}
	result := []any{fmt.Sprint(rows.FieldDescriptions())}
	for rows.Next() {
		for i, decoded := range must(rows.Values()) {
			result = append(result, fmt.Sprintf("%T %q", decoded, rows.RawValues()[i]))
			if number, ok := decoded.(int32); ok {
				result = append(result, number)
			} else if number, ok := decoded.(int64); ok {
				result = append(result, number)
			}
		}
	}
	return append(result, rows.CommandTag()), rows.Err()
}

func (d *pgxDriver) execute(sql string, values []any) (any, error) {
	return d.connection.Exec(ctx, sql, values...)
}

func (d *pgxDriver) begin() (err error) {
	d.transaction, err = d.connection.Begin(ctx)
	return err
}

func (d *pgxDriver) commit() error { return d.transaction.Commit(ctx) }

func (d *pgxDriver) rollback() error { return d.transaction.Rollback(ctx) }

func (d *pgxDriver) copyIn(sql string, row []string) error {
	_, err := d.connection.PgConn().CopyFrom(ctx, strings.NewReader(strings.Join(row, "\t")), sql)
	return err
}
