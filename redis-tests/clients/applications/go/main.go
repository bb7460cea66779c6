// Command applications runs an application of a Go client library against a server. Its arguments
// are NAME HOST PORT DIRECTORY. It appends a byte to DIRECTORY/rounds for each round, and ends when
// the test creates DIRECTORY/stop.
package main

import (
	"fmt"
	"net"
	"os"
	"runtime/debug"
)

func main() {
	name, address, directory := os.Args[1], net.JoinHostPort(os.Args[2], os.Args[3]), os.Args[4]
	applications := map[string]func(string, *rounds){
		"go-redis":  runTransactions,
		"asynq":     runAsynq,
		"redsync":   runRedsync,
		"rueidis":   func(address string, rounds *rounds) { runClientCache(name, newRueidis, address, rounds) },
		"valkey-go": func(address string, rounds *rounds) { runClientCache(name, newValkey, address, rounds) },
	}
	application, exists := applications[name]
	if !exists {
		fail("there is no application %s", name)
	}
	application(address, openRounds(directory))
}

// fail ends the program because of a fault of the server.
func fail(format string, arguments ...any) {
	fmt.Fprintf(os.Stderr, format+"\n", arguments...)
	os.Exit(1)
}

func failOn(err error) {
	if err != nil {
		fail("%v", err)
	}
}

// moduleVersion returns the version of a library that is linked into this binary.
func moduleVersion(path string) string {
	if build, exists := debug.ReadBuildInfo(); exists {
		for _, module := range build.Deps {
			if module.Path == path {
				return module.Version
			}
		}
	}
	return "of an unknown version"
}
