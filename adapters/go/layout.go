package forebay

import (
	"database/sql/driver"
	"encoding/hex"
	"encoding/json"
	"strconv"
	"strings"
	"time"
)

// layout is how the driver presents a list of columns.
//
// Neither driver exports its decoders, and their types and descriptions vary with the release and
// the configuration. The adapter therefore reads each list of columns from Postgres once more, and
// copies the descriptions, Go types and time zones from the driver's result.
type layout struct {
	columns []column
	// A column has no decoder until the driver has returned a value for it.
	decoders []decoder
}

// decoder converts a value from the text format, or returns nil if it cannot do that exactly.
type decoder func(text string) driver.Value

// The oids of the types that need more than their Go type to be decoded.
const (
	byteaOid       = 17
	float4Oid      = 700
	dateOid        = 1082
	timeOid        = 1083
	timestampOid   = 1114
	timestamptzOid = 1184
)

// decode returns the rows that the driver would return, or nil if Postgres must run the query.
func (c *connector) decode(cached *table) *bufferedRows {
	known := c.layouts.get(cached.columns)
	if known.decoders == nil {
		return nil
	}
	rows := make([][]driver.Value, len(cached.rows))
	for i, texts := range cached.rows {
		if rows[i] = known.decodeRow(texts); rows[i] == nil {
			return nil
		}
	}
	return &bufferedRows{columns: known.columns, rows: rows}
}

func (l layout) decodeRow(texts []*string) []driver.Value {
	if len(texts) != len(l.decoders) {
		return nil
	}
	row := make([]driver.Value, len(texts))
	for i, text := range texts {
		if text == nil {
			continue
		}
		if l.decoders[i] == nil {
			return nil
		}
		if row[i] = l.decoders[i](*text); row[i] == nil {
			return nil
		}
	}
	return row
}

// learn records the layout of the driver's result for the same query as cached.
func (c *connector) learn(cached *table, sample *bufferedRows) {
	var described [][6]any
	err := json.Unmarshal([]byte(cached.columns), &described)
	if err != nil || len(described) != len(sample.columns) {
		return
	}
	decoders := make([]decoder, len(described))
	copy(decoders, c.layouts.get(cached.columns).decoders)
	for i, field := range described {
		oid, _ := field[3].(float64)
		if field[0] != sample.columns[i].name {
			return
		}
		for _, row := range sample.rows {
			if decode := c.dialect.decoderLike(row[i], uint32(oid)); decode != nil {
				decoders[i] = decode
				break
			}
		}
	}
	c.layouts.set(cached.columns, layout{columns: sample.columns, decoders: decoders})
}

// decoderLike returns a decoder of values like sample, or nil if there is none.
func (d dialect) decoderLike(sample driver.Value, oid uint32) decoder {
	if sample, ok := sample.(time.Time); ok {
		return d.timeDecoder(oid, sample.Location())
	}
	if oid == dateOid || oid == timestampOid || oid == timestamptzOid {
		// The drivers return infinity as text, unlike the other values of its column.
		return nil
	}
	switch sample.(type) {
	case string:
		return func(text string) driver.Value { return text }
	case bool:
		return func(text string) driver.Value { return text == "t" }
	case int64:
		return func(text string) driver.Value { return orNil(strconv.ParseInt(text, 10, 64)) }
	case float64:
		bits := 64
		if oid == float4Oid && d == pgx {
			bits = 32
		}
		return func(text string) driver.Value { return orNil(strconv.ParseFloat(text, bits)) }
	case []byte:
		if oid == byteaOid {
			return decodeBytea
		}
		return func(text string) driver.Value { return []byte(text) }
	default:
		return nil
	}
}

func decodeBytea(text string) driver.Value {
	digits, isHex := strings.CutPrefix(text, `\x`)
	if !isHex {
		return nil
	}
	return orNil(hex.DecodeString(digits))
}

func (d dialect) timeDecoder(oid uint32, zone *time.Location) decoder {
	inZone := func(format string) decoder {
		return func(text string) driver.Value {
			return orNil(time.ParseInLocation(format, text, zone))
		}
	}
	switch oid {
	case dateOid:
		return inZone(time.DateOnly)
	case timeOid:
		return inZone(time.TimeOnly)
	case timestampOid:
		return inZone(time.DateTime)
	case timestamptzOid:
		return func(text string) driver.Value { return d.decodeTimestamptz(text, zone) }
	default:
		return nil
	}
}

func (d dialect) decodeTimestamptz(text string, zone *time.Location) driver.Value {
	for _, offset := range []string{"-07", "-07:00", "-07:00:00"} {
		parsed, err := time.Parse(time.DateTime+offset, text)
		if err != nil {
			continue
		}
		local := parsed.In(zone)
		// lib/pq keeps Postgres' offset if its own zone has another.
		if d == pq && offsetOf(local) != offsetOf(parsed) {
			return nil
		}
		return local
	}
	return nil
}

func offsetOf(t time.Time) int {
	_, seconds := t.Zone()
	return seconds
}

func orNil[T any](value T, err error) driver.Value {
	if err != nil {
		return nil
	}
	return value
}
