package main

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"

	"github.com/redis/rueidis"
	"github.com/valkey-io/valkey-go"
)

// outcome is how often the server has carried out a step, as far as the application knows.
type outcome int

const (
	once outcome = iota
	atLeastOnce
	unknown
)

// steps has the outcome of each step, by its name.
type steps struct {
	mutex    sync.Mutex
	outcomes map[string]outcome
	errors   map[string]int
}

func newSteps() *steps {
	return &steps{outcomes: map[string]outcome{}, errors: map[string]int{}}
}

// note stores the outcome of a step. wasRepeated is true if the library may have sent the step
// several times.
func (s *steps) note(name string, err error, wasRepeated bool) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	switch {
	case err != nil && !isFailureOfTheServer(err):
		fail("%s: %v", name, err)
	case err != nil:
		s.outcomes[name] = unknown
		s.errors[err.Error()]++
	case wasRepeated:
		s.outcomes[name] = atLeastOnce
	default:
		s.outcomes[name] = once
	}
}

// isFailureOfTheServer is false for errors that no failure of a server explains, such as a wrong
// type.
func isFailureOfTheServer(err error) bool {
	var network net.Error
	isReply := func(code string) bool { return strings.HasPrefix(err.Error(), code+" ") }
	// DoCache returns these if it loses the connection.
	isAborted := errors.Is(err, rueidis.ErrDoCacheAborted) || errors.Is(err, valkey.ErrDoCacheAborted)
	return errors.Is(err, io.EOF) || errors.As(err, &network) || isAborted ||
		slices.ContainsFunc([]string{"CLUSTERDOWN", "TRYAGAIN", "UNSURE", "NOREPLICAS"}, isReply)
}

// check compares the outcomes with the number of times that the server has carried out each step.
func (s *steps) check(counts map[string]int) {
	for name, outcome := range s.outcomes {
		if counts[name] == 0 && outcome != unknown {
			fail("%s is lost", name)
		}
		if counts[name] > 1 && outcome == once {
			fail("%s was carried out %d times", name, counts[name])
		}
	}
	for name := range counts {
		if _, isKnown := s.outcomes[name]; !isKnown {
			fail("unexpected: %s", name)
		}
	}
}

func (s *steps) String() string {
	counts := map[outcome]int{}
	for _, outcome := range s.outcomes {
		counts[outcome]++
	}
	text := fmt.Sprintf("%d once, %d at least once, %d with an error", counts[once], counts[atLeastOnce], counts[unknown])
	for _, err := range slices.Sorted(maps.Keys(s.errors)) {
		text += fmt.Sprintf("\n    %d × %s", s.errors[err], err)
	}
	return text
}
