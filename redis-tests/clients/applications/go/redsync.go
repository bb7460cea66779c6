// The lock redsync on go-redis. The lock never has two holders within a lease, and its holder can
// extend and release it unless a fault interferes.

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

const (
	lockWorkers = 4
	// A test injects at most four faults, and each can affect the turn of each worker.
	mostInterruptedTurns = 4 * lockWorkers
)

type lockCheck struct {
	locks *redsync.Redsync
	mutex sync.Mutex
	// leaseEnds has the end of the lease of each holder.
	leaseEnds         map[*redsync.Mutex]time.Time
	held, interrupted int
}

func runRedsync(address string, rounds *rounds) {
	pool := goredis.NewPool(redis.NewClient(&redis.Options{Addr: address}))
	check := &lockCheck{locks: redsync.New(pool), leaseEnds: map[*redsync.Mutex]time.Time{}}
	rounds.repeat(slices.Repeat([]func(int){check.turn}, lockWorkers))
	version := moduleVersion("github.com/go-redsync/redsync/v4")
	fmt.Printf("redsync %s: lock held %d times, %d turns interrupted\n", version, check.held, check.interrupted)
}

func (c *lockCheck) turn(int) {
	lock := c.locks.NewMutex("account")
	for start := time.Now(); !lockSucceeded(lock.Lock()); {
		if time.Since(start) > time.Minute {
			fail("the lock is never free")
		}
	}
	c.enter(lock)
	isExtended, err := lock.Extend()
	isExtended = lockSucceeded(err) && isExtended
	c.mutex.Lock()
	delete(c.leaseEnds, lock)
	c.mutex.Unlock()
	if isReleased, err := lock.Unlock(); !lockSucceeded(err) || !isReleased || !isExtended {
		c.noteInterruption()
	}
	// Gives the other workers a chance.
	time.Sleep(5 * time.Millisecond)
}

func (c *lockCheck) enter(lock *redsync.Mutex) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for _, end := range c.leaseEnds {
		if now := time.Now(); now.Before(end) && now.Before(lock.Until()) {
			fail("the lock has two holders")
		}
	}
	c.leaseEnds[lock] = lock.Until()
	c.held++
}

func (c *lockCheck) noteInterruption() {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.interrupted++; c.interrupted > mostInterruptedTurns {
		fail("the holder could not extend or release the lock %d times", c.interrupted)
	}
}

// lockSucceeded fails the program if neither another holder nor a fault explains the error.
func lockSucceeded(err error) bool {
	var failure *redsync.RedisError
	if errors.As(err, &failure) {
		isLate := errors.Is(failure.Err, redsync.ErrLockAlreadyExpired) || errors.Is(failure.Err, context.DeadlineExceeded)
		if !isLate && !isFailureOfTheServer(failure.Err) {
			fail("%v", err)
		}
	}
	return err == nil
}
