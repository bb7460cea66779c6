package forebay

import (
	"log/slog"
	"sync"
	"time"
)

const (
	// One failure can be a stale connection, but two in a row mean that the cache is in trouble.
	failuresToOpen = 2
	firstPause     = time.Second
	longestPause   = 30 * time.Second
)

// circuitBreaker stops calls to a failing cache, so that it delays only the first few requests.
type circuitBreaker struct {
	mutex    sync.Mutex
	failures int
	pause    time.Duration
	retryAt  time.Time
	trying   bool
}

// admit reports whether a call may start, and whether it is the one trial of an open breaker.
func (b *circuitBreaker) admit() (admitted, isTrial bool) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	if !b.isOpen() {
		return true, false
	}
	if b.trying || time.Now().Before(b.retryAt) {
		return false, false
	}
	b.trying = true
	return true, true
}

func (b *circuitBreaker) record(err error, isTrial bool) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	if isTrial {
		b.trying = false
	}
	if err == nil {
		b.succeed()
	} else if isTrial || !b.isOpen() {
		// Calls that were under way when the breaker opened don't lengthen the pause.
		b.fail(err)
	}
}

func (b *circuitBreaker) isOpen() bool {
	return b.failures >= failuresToOpen
}

func (b *circuitBreaker) succeed() {
	if b.isOpen() {
		slog.Info("forebay: the cache answers again")
	}
	b.failures, b.pause = 0, 0
}

func (b *circuitBreaker) fail(err error) {
	b.failures++
	if !b.isOpen() {
		return
	}
	b.pause = min(max(2*b.pause, firstPause), longestPause)
	b.retryAt = time.Now().Add(b.pause)
	slog.Warn("forebay: the cache failed, so reads go to Postgres", "pause", b.pause, "error", err)
}
