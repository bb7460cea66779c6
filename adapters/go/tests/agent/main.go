// The agent runs the requests of adapters/cases: one JSON object a line, on stdin and stdout.
// Its argument names the driver: pgx or pq.
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"
	"strings"

	"forebay"
	"tests"
)

type request struct {
	Op, Connection, SQL, URL, Data string
	Parameters                     []any
	Uncached, Plain                bool
}

type agent struct {
	driver      tests.Driver
	cache       *forebay.Cache
	connections map[string]*sql.Conn
}

func main() {
	address := os.Getenv("FOREBAY_URL")
	if os.Getenv("FOREBAY_SHADOW") == "1" {
		address += "?shadow=1"
	}
	cache, err := forebay.Open(address)
	if err != nil {
		log.Fatal(err)
	}
	driver, ok := tests.Drivers[os.Args[1]]
	if !ok {
		log.Fatalf("unknown driver %q", os.Args[1])
	}
	a := agent{driver, cache, map[string]*sql.Conn{}}
	if err := a.serve(os.Stdin, os.Stdout); err != io.EOF {
		log.Fatal(err)
	}
}

func (a agent) serve(input io.Reader, output io.Writer) error {
	requests, answers := json.NewDecoder(input), json.NewEncoder(output)
	requests.UseNumber()
	for {
		r := request{URL: os.Getenv("DATABASE_URL")}
		if err := requests.Decode(&r); err != nil {
			return err
		}
		answer, err := a.run(context.Background(), r)
		if err != nil {
			answer = map[string]string{"error": err.Error()}
		}
		if err := answers.Encode(answer); err != nil {
			return err
		}
	}
}

func (a agent) run(ctx context.Context, r request) (any, error) {
	if r.Op == "counters" {
		return a.cache.Counters(), nil
	}
	conn, err := a.connection(ctx, r)
	if err != nil {
		return nil, err
	}
	if r.Op == "copy" {
		return struct{}{}, a.driver.Copy(ctx, conn, r.SQL, r.Data)
	}
	if r.Uncached {
		ctx = forebay.Uncached(ctx)
	}
	args := arguments(r.Parameters)
	if isPlainWrite(r.SQL) {
		return tests.ShowCount(conn.ExecContext(ctx, r.SQL, args...))
	}
	// pgx accepts several statements only in Exec.
	if len(args) == 0 && strings.Contains(r.SQL, "; ") && !strings.HasPrefix(r.SQL, "SELECT") {
		_, err := conn.ExecContext(ctx, r.SQL)
		return tests.Result{Columns: []string{}, Rows: [][]string{}}, err
	}
	return tests.Show(conn.QueryContext(ctx, r.SQL, args...))
}

func isPlainWrite(text string) bool {
	first, _, _ := strings.Cut(text, " ")
	return (first == "INSERT" || first == "UPDATE" || first == "DELETE") &&
		!strings.Contains(text, "RETURNING")
}

func arguments(parameters []any) []any {
	for i, parameter := range parameters {
		if number, ok := parameter.(json.Number); ok {
			if integer, err := number.Int64(); err == nil {
				parameters[i] = integer
			} else {
				parameters[i] = number.String()
			}
		}
	}
	return parameters
}

func (a agent) connection(ctx context.Context, r request) (*sql.Conn, error) {
	key := fmt.Sprint(r.Plain, r.Connection)
	if conn, ok := a.connections[key]; ok {
		return conn, nil
	}
	connector, err := a.driver.Connector(r.URL)
	if err == nil && !r.Plain {
		connector, err = a.cache.Wrap(connector)
	}
	if err != nil {
		return nil, err
	}
	conn, err := sql.OpenDB(connector).Conn(ctx)
	if err == nil {
		a.connections[key] = conn
	}
	return conn, err
}
