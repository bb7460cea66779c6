package main

import (
	"database/sql"
	"fmt"

	"github.com/lib/pq"
)

type pqDriver struct {
	connection  *sql.Conn
	transaction *sql.Tx
	// It is nil if the mode is not "prepared".
	statements map[string]*sql.Stmt
}

func openPq(url, mode string) driver {
	d := &pqDriver{connection: must(must(sql.Open("postgres", url+"?sslmode=disable")).Conn(ctx))}
	if mode == "prepared" {
		d.statements = map[string]*sql.Stmt{}
	}
	return d
}

func (d *pqDriver) query(text string, values []any) (any, error) {
	rows, err := d.rows(text, withArrays(values))
	if err != nil {
		return nil, err
	}
	var result []any
	columns := must(rows.ColumnTypes())
	for _, column := range columns {
		result = append(result, column.Name(), column.DatabaseTypeName(), fmt.Sprint(column.DecimalSize()))
	}
	for rows.Next() {
		row := make([]any, len(columns))
		for i := range row {
			row[i] = new(any)
		}
		if err := rows.Scan(row...); err != nil {
			return nil, err
		}
		for _, value := range row {
			result = append(result, fmt.Sprintf("%T %[1]v", *value.(*any)))
		}
	}
	return result, rows.Err()
}

func (d *pqDriver) rows(text string, values []any) (*sql.Rows, error) {
	if d.statements == nil {
		return d.connection.QueryContext(ctx, text, values...)
	}
	if d.statements[text] == nil {
		statement, err := d.connection.PrepareContext(ctx, text)
		if err != nil {
			return nil, err
		}
		d.statements[text] = statement
	}
	return d.statements[text].Query(values...)
}

func withArrays(values []any) []any {
	for i, value := range values {
		switch value.(type) {
		case []int64, []string:
			values[i] = pq.Array(value)
		}
	}
	return values
}

func (d *pqDriver) execute(text string, values []any) (any, error) {
	result, err := d.connection.ExecContext(ctx, text, values...)
	if err != nil {
		return nil, err
	}
	return result.RowsAffected()
}

func (d *pqDriver) begin() (err error) {
	d.transaction, err = d.connection.BeginTx(ctx, nil)
	return err
}

func (d *pqDriver) commit() error { return d.transaction.Commit() }

func (d *pqDriver) rollback() error { return d.transaction.Rollback() }

func (d *pqDriver) copyIn(text string, row []string) error {
	transaction := must(d.connection.BeginTx(ctx, nil))
	statement := must(transaction.Prepare(text))
	must(statement.Exec(row[0], row[1]))
	must(statement.Exec())
	return transaction.Commit()
}
