package forebay

import (
	"database/sql/driver"
	"encoding/json"
	"fmt"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// dialect is the wrapped driver, named by its package. The adapter imports neither, so that an
// application links only its own.
type dialect string

const (
	pgx dialect = "github.com/jackc/pgx/v5/stdlib"
	pq  dialect = "github.com/lib/pq"
)

func dialectOf(d driver.Driver) (dialect, error) {
	found := dialect(reflect.Indirect(reflect.ValueOf(d)).Type().PkgPath())
	if found != pgx && found != pq {
		return "", fmt.Errorf("forebay: the connector must be of %s or %s, not of %T", pgx, pq, d)
	}
	return found, nil
}

// encode returns the parameters of FOREBAY.QUERY. The drivers encode a value for the type of its
// parameter, which the adapter doesn't know. It accepts only values whose text suits every type.
func (d dialect) encode(args []driver.NamedValue) (parameters []byte, ok bool) {
	texts := make([]*string, len(args))
	for i, arg := range args {
		value, ok := underlying(arg.Value)
		if !ok || arg.Name != "" {
			return nil, false
		}
		if value == nil {
			continue
		}
		text, ok := d.format(value)
		if !ok {
			return nil, false
		}
		texts[i] = &text
	}
	parameters, err := json.Marshal(texts)
	return parameters, err == nil
}

// underlying resolves pointers and Valuers, which database/sql leaves to pgx.
func underlying(value any) (_ any, ok bool) {
	pointer := reflect.ValueOf(value)
	isPointer := pointer.Kind() == reflect.Pointer
	if isPointer && pointer.IsNil() {
		// A Valuer can give nil a value of its own, unless it only inherits the method.
		valuer := reflect.TypeFor[driver.Valuer]()
		return nil, !pointer.Type().Implements(valuer) || pointer.Type().Elem().Implements(valuer)
	}
	if valuer, ok := value.(driver.Valuer); ok {
		value, err := valuer.Value()
		return value, err == nil
	}
	if isPointer {
		return underlying(pointer.Elem().Interface())
	}
	return value, true
}

func (d dialect) format(value any) (text string, ok bool) {
	if t, ok := value.(time.Time); ok {
		return d.formatTime(t)
	}
	v := reflect.ValueOf(value)
	switch {
	case !v.IsValid() || reflect.PointerTo(v.Type()).NumMethod() > 0:
		// pgx lets a method such as String or MarshalJSON decide.
		return "", false
	case v.CanInt():
		return strconv.FormatInt(v.Int(), 10), true
	case v.CanUint():
		return strconv.FormatUint(v.Uint(), 10), true
	case v.Kind() == reflect.Float64:
		return strconv.FormatFloat(v.Float(), 'f', -1, 64), true
	case v.Kind() == reflect.Bool:
		return strconv.FormatBool(v.Bool()), true
	case v.Kind() == reflect.String:
		return v.String(), d.isPlainText(v.String())
	case v.Kind() == reflect.Slice:
		return d.formatArray(v)
	default:
		return "", false
	}
}

// Matches a text whose first backslash would be a valid escape in a bytea.
var byteaEscape = regexp.MustCompile(`^[^\\]*\\[\\0-3x]`)

func (d dialect) isPlainText(text string) bool {
	// For a bytea parameter, lib/pq sends a backslash as itself. An invalid escape is no risk,
	// because it fails in Forebay, and then Postgres runs the query.
	if d == pq && byteaEscape.MatchString(text) {
		return false
	}
	return utf8.ValidString(text) && !strings.Contains(text, "\x00")
}

func (d dialect) formatTime(t time.Time) (text string, ok bool) {
	if d == pgx {
		// Postgres would round instead.
		t = t.Truncate(time.Microsecond)
	}
	return t.Format("2006-01-02 15:04:05.999999999Z07:00"), t.Year() > 0 && offsetOf(t)%60 == 0
}

var arrayEscapes = strings.NewReplacer(`\`, `\\`, `"`, `\"`)

func (d dialect) formatArray(slice reflect.Value) (text string, ok bool) {
	// Bytes can be bytea or raw text, and an empty array is {} or, for a JSON parameter, [].
	element := slice.Type().Elem().Kind()
	if element == reflect.Uint8 || slice.Len() == 0 {
		return "", false
	}
	texts := make([]string, slice.Len())
	for i := range texts {
		value := slice.Index(i).Interface()
		text, ok := d.format(value)
		if !ok || reflect.TypeOf(value).Kind() == reflect.Slice {
			return "", false
		}
		texts[i] = `"` + arrayEscapes.Replace(text) + `"`
	}
	return "{" + strings.Join(texts, ",") + "}", true
}
