// Command matrix is the driver for the Go libraries. README.md in the folder above describes the
// requests.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"runtime/debug"
	"strings"
	"sync"
)

// client is the common interface of all libraries.
type client interface {
	set(key, value string) error
	// get returns `missing` if there is no such key.
	get(key string) (string, error)
	// transaction increments both keys within MULTI and EXEC, and returns their counts.
	transaction(first, second string) ([]int64, error)
	// info returns the field redis_version of INFO.
	info() (string, error)
	close()
}

type library struct {
	module string
	open   func(kind, feature string, urls []string) (client, error)
}

const missing = "nil"

var (
	libraries = map[string]library{
		"go-redis":  {"github.com/redis/go-redis/v9", openGoRedis},
		"rueidis":   {"github.com/redis/rueidis", openRueidis},
		"valkey-go": {"github.com/valkey-io/valkey-go", openValkey},
		"redigo":    {"github.com/gomodule/redigo", openRedigo},
	}
	clients       sync.Map
	ctx           = context.Background()
	errNotOffered = errors.New("the library does not have the feature")
)

func main() {
	library := libraries[os.Args[1]]
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		go library.answer(strings.Fields(lines.Text()))
	}
}

func (l library) answer(words []string) {
	result, err := l.run(words[1], words[2:])
	switch {
	case err == nil:
		fmt.Println(words[0], "ok", result)
	case errors.Is(err, errNotOffered):
		fmt.Println(words[0], "not-offered")
	default:
		fmt.Println(words[0], "error", strings.Join(strings.Fields(err.Error()), " "))
	}
}

func (l library) run(verb string, words []string) (string, error) {
	switch verb {
	case "version":
		return l.version()
	case "open":
		opened, err := l.open(words[1], words[2], words[3:])
		clients.Store(words[0], opened)
		return "", err
	}
	stored, _ := clients.Load(words[0])
	client := stored.(client)
	switch verb {
	case "set":
		return "", client.set(words[1], words[2])
	case "get":
		return client.get(words[1])
	case "transaction":
		counts, err := client.transaction(words[1], words[2])
		return strings.Trim(fmt.Sprint(counts), "[]"), err
	case "info":
		return client.info()
	case "close":
		client.close()
		return "", nil
	}
	return "", fmt.Errorf("there is no verb %s", verb)
}

func (l library) version() (string, error) {
	build, _ := debug.ReadBuildInfo()
	for _, module := range build.Deps {
		if module.Path == l.module {
			return strings.TrimPrefix(module.Version, "v"), nil
		}
	}
	return "", fmt.Errorf("the program has no module %s", l.module)
}

// serverVersion reads the text of INFO, for libraries that have no parser for it.
func serverVersion(info string, err error) (string, error) {
	if found := regexp.MustCompile(`(?m)^redis_version:(\S+)`).FindStringSubmatch(info); found != nil {
		return found[1], err
	}
	return missing, err
}
