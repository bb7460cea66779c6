package forebay

import (
	"bytes"
	"cmp"
	"database/sql/driver"
	"io"
	"math"
	"reflect"
	"slices"
)

// driverRows is what the rows of pgx and lib/pq have in common.
type driverRows interface {
	driver.RowsColumnTypeDatabaseTypeName
	driver.RowsColumnTypeLength
	driver.RowsColumnTypePrecisionScale
	driver.RowsColumnTypeScanType
}

// streamedRows are the driver's rows. They tell the connection when and how the statement ends.
type streamedRows struct {
	driverRows
	conn *conn
	kind kind
	err  error
}

func (r *streamedRows) Next(values []driver.Value) error {
	err := r.driverRows.Next(values)
	if err != nil && err != io.EOF {
		r.err = err
	}
	return err
}

func (r *streamedRows) HasNextResultSet() bool {
	sets, ok := r.driverRows.(driver.RowsNextResultSet)
	return ok && sets.HasNextResultSet()
}

func (r *streamedRows) NextResultSet() error {
	if sets, ok := r.driverRows.(driver.RowsNextResultSet); ok {
		return sets.NextResultSet()
	}
	return io.EOF
}

func (r *streamedRows) Close() error {
	err := r.driverRows.Close()
	r.conn.hasOpenRows = false
	r.conn.finish(r.kind, cmp.Or(r.err, err))
	return err
}

// column is the driver's description of a column.
type column struct {
	name, typeName           string
	scanType                 reflect.Type
	length, precision, scale int64
	hasLength, hasPrecision  bool
}

// bufferedRows is a whole result in memory.
type bufferedRows struct {
	columns []column
	rows    [][]driver.Value
}

// buffer reads and closes rows.
func buffer(rows driverRows) (*bufferedRows, error) {
	result := &bufferedRows{columns: describe(rows)}
	for {
		row := make([]driver.Value, len(result.columns))
		if err := rows.Next(row); err == io.EOF {
			return result, rows.Close()
		} else if err != nil {
			return nil, cmp.Or(err, rows.Close())
		}
		for i, value := range row {
			// The driver reuses its buffers for the next row.
			if data, ok := value.([]byte); ok {
				row[i] = bytes.Clone(data)
			}
		}
		result.rows = append(result.rows, row)
	}
}

func describe(rows driverRows) (columns []column) {
	for i, name := range rows.Columns() {
		c := column{name: name, typeName: rows.ColumnTypeDatabaseTypeName(i)}
		c.scanType = rows.ColumnTypeScanType(i)
		c.length, c.hasLength = rows.ColumnTypeLength(i)
		c.precision, c.scale, c.hasPrecision = rows.ColumnTypePrecisionScale(i)
		columns = append(columns, c)
	}
	return columns
}

func (r *bufferedRows) equal(to *bufferedRows) bool {
	sameRow := func(a, b []driver.Value) bool { return slices.EqualFunc(a, b, sameValue) }
	return slices.Equal(r.columns, to.columns) && slices.EqualFunc(r.rows, to.rows, sameRow)
}

func sameValue(a, b driver.Value) bool {
	return reflect.DeepEqual(a, b) || isNaN(a) && isNaN(b)
}

func isNaN(value driver.Value) bool {
	number, ok := value.(float64)
	return ok && math.IsNaN(number)
}

func (r *bufferedRows) Next(values []driver.Value) error {
	if len(r.rows) == 0 {
		return io.EOF
	}
	copy(values, r.rows[0])
	r.rows = r.rows[1:]
	return nil
}

func (r *bufferedRows) Columns() []string {
	names := make([]string, len(r.columns))
	for i, c := range r.columns {
		names[i] = c.name
	}
	return names
}

func (r *bufferedRows) ColumnTypeLength(i int) (int64, bool) {
	return r.columns[i].length, r.columns[i].hasLength
}

func (r *bufferedRows) ColumnTypePrecisionScale(i int) (int64, int64, bool) {
	return r.columns[i].precision, r.columns[i].scale, r.columns[i].hasPrecision
}

func (r *bufferedRows) ColumnTypeDatabaseTypeName(i int) string { return r.columns[i].typeName }
func (r *bufferedRows) ColumnTypeScanType(i int) reflect.Type   { return r.columns[i].scanType }
func (r *bufferedRows) Close() error                            { return nil }
