// The task queue asynq: plain, scheduled and retried tasks.
//
// No task is lost, and a task runs again only if a fault interrupts it. asynq recovers such a task
// after up to two minutes. No setting shortens that time, so only the final check waits for it.
//
// Not the default: a retry follows after 1 s instead of 15 s or more.

package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"sync"
	"time"

	"github.com/hibiken/asynq"
)

const (
	tasksPerRound = 5
	// A test injects at most four faults, and each can affect the round that is in progress.
	mostRepeatedTasks = 4 * tasksPerRound
	taskPatience      = 10 * time.Second
	taskRecovery      = 3 * time.Minute
)

// asynq passes errors on as text, so the program tells them apart by their text.
var (
	asynqFault   = regexp.MustCompile(`UNSURE|CLUSTERDOWN|TRYAGAIN|NOREPLICAS|EOF|(dial|read|write) tcp`)
	asynqRefusal = regexp.MustCompile(`\b(ERR|WRONGTYPE|CROSSSLOT|MOVED|NOSCRIPT|NOPERM|EXECABORT)\b`)
)

type taskQueue struct {
	client    *asynq.Client
	inspector *asynq.Inspector
	ids       []string
	mutex     sync.Mutex
	runs      map[string]int
}

func runAsynq(address string, rounds *rounds) {
	options := asynq.RedisClientOpt{Addr: address}
	queue := &taskQueue{client: asynq.NewClient(options), inspector: asynq.NewInspector(options), runs: map[string]int{}}
	retryDelay := func(int, error, *asynq.Task) time.Duration { return time.Second }
	failOn(asynq.NewServer(options, asynq.Config{RetryDelayFunc: retryDelay, Logger: asynqLog{}}).Start(queue))
	rounds.repeat([]func(int){queue.round})

	deadline, repeated := time.Now().Add(taskRecovery), 0
	for _, id := range queue.ids {
		if !queue.completesBy(deadline, id) {
			fail("%s has not completed", id)
		}
		queue.mutex.Lock()
		runs := queue.runs[id]
		queue.mutex.Unlock()
		if runs == 0 {
			fail("%s has completed without a run", id)
		}
		repeated += runs - 1
	}
	if repeated > mostRepeatedTasks {
		fail("%d extra runs", repeated)
	}
	fmt.Printf("asynq %s: %d tasks, %d extra runs\n", moduleVersion("github.com/hibiken/asynq"), len(queue.ids), repeated)
}

func (q *taskQueue) ProcessTask(ctx context.Context, task *asynq.Task) error {
	if retries, _ := asynq.GetRetryCount(ctx); task.Type() == "retried" && retries == 0 {
		return errors.New("the first attempt fails")
	}
	q.mutex.Lock()
	defer q.mutex.Unlock()
	q.runs[string(task.Payload())]++
	return nil
}

func (q *taskQueue) round(int) {
	q.enqueue("scheduled", asynq.ProcessIn(time.Second))
	q.enqueue("retried")
	for range tasksPerRound - 2 {
		q.enqueue("plain")
	}
	// If a fault has interrupted the task, another task shows that the queue works.
	for start := time.Now(); !q.completesBy(time.Now().Add(taskPatience), q.ids[len(q.ids)-1]); {
		if time.Since(start) > time.Minute {
			fail("no task completes")
		}
		q.enqueue("plain")
	}
}

// enqueue adds a task with an id, so that a repeated call adds no second task.
func (q *taskQueue) enqueue(kind string, options ...asynq.Option) {
	id := fmt.Sprintf("%s-%d", kind, len(q.ids))
	q.ids = append(q.ids, id)
	task := asynq.NewTask(kind, []byte(id), asynq.TaskID(id), asynq.Retention(time.Hour))
	for {
		_, err := q.client.Enqueue(task, options...)
		if err == nil || errors.Is(err, asynq.ErrTaskIDConflict) {
			return
		}
		tolerateAsynqFault(err)
		time.Sleep(50 * time.Millisecond)
	}
}

func (q *taskQueue) completesBy(deadline time.Time, id string) bool {
	for ; time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		task, err := q.inspector.GetTaskInfo("default", id)
		if err != nil {
			tolerateAsynqFault(err)
		} else if task.State == asynq.TaskStateCompleted {
			return true
		}
	}
	return false
}

func tolerateAsynqFault(err error) {
	if !asynqFault.MatchString(err.Error()) {
		fail("%v", err)
	}
}

// asynqLog fails the program if the server refuses a command of asynq's background work.
type asynqLog struct{}

func (asynqLog) Debug(...any)        {}
func (asynqLog) Info(...any)         {}
func (l asynqLog) Warn(parts ...any) { l.Error(parts...) }
func (asynqLog) Fatal(parts ...any)  { fail("%s", fmt.Sprint(parts...)) }
func (l asynqLog) Error(parts ...any) {
	if text := fmt.Sprint(parts...); asynqRefusal.MatchString(text) && !asynqFault.MatchString(text) {
		l.Fatal(text)
	}
}
