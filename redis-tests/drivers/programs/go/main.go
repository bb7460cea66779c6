// Answers the requests of a scene with pgx or lib/pq. The arguments are the driver and its mode.
package main

import (
	"bufio"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

type driver interface {
	query(sql string, values []any) (any, error)
	execute(sql string, values []any) (any, error)
	begin() error
	commit() error
	rollback() error
	copyIn(sql string, row []string) error
}

func main() {
	open := map[string]func(url, mode string) driver{"pgx": openPgx, "pq": openPq}[os.Args[1]]
	connection := open(os.Getenv("DATABASE_URL"), os.Args[2])
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fields := strings.Split(lines.Text(), "\t")
		result, err := answer(connection, fields[0], fields[1:])
		var refusal interface{ SQLState() string }
		if errors.As(err, &refusal) {
			fmt.Printf("error %s %q\n", refusal.SQLState(), err)
		} else {
			fmt.Printf("%q\n", fmt.Sprint(must(result, err)))
		}
	}
}

func answer(connection driver, action string, fields []string) (any, error) {
	switch action {
	case "query":
		return connection.query(fields[0], values(fields[1:]))
	case "execute":
		return connection.execute(fields[0], values(fields[1:]))
	case "begin":
		return nil, connection.begin()
	case "commit":
		return nil, connection.commit()
	case "rollback":
		return nil, connection.rollback()
	case "copy-in":
		return nil, connection.copyIn(fields[0], fields[1:])
	}
	return nil, fmt.Errorf("unknown action %q", action)
}

func values(parameters []string) (all []any) {
	for _, parameter := range parameters {
		kind, text, _ := strings.Cut(parameter, ":")
		all = append(all, value(kind, text))
	}
	return all
}

func value(kind, text string) any {
	switch kind {
	case "int":
		return must(strconv.Atoi(text))
	case "float":
		return must(strconv.ParseFloat(text, 64))
	case "bool":
		return text == "true"
	case "null":
		return nil
	case "bytes":
		return must(hex.DecodeString(text))
	case "date":
		return must(time.Parse(time.DateOnly, text))
	case "time":
		return must(time.Parse(time.RFC3339, text))
	case "texts":
		return strings.Split(text, ",")
	case "ints":
		var numbers []int64
		for number := range strings.SplitSeq(text, ",") {
			numbers = append(numbers, must(strconv.ParseInt(number, 10, 64)))
		}
		return numbers
	}
	return text
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
