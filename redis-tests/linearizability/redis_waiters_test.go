package linearizability

import (
	"fmt"
	"sync"
	"testing"
	"time"
)

// An owner holds the request of a waiting client for a second, and then keeps its place in the queue
// for 200 ms. A later BRPOP must not time out behind that place while the list has an element. The
// random clients rarely find this, because one of them pushes an element within that second.
func TestRedisPopsDoNotTimeOutBehindAClientOfAPausedNode(t *testing.T) {
	// Each queue gets its element at another time after the start of the waits.
	const firstPush, pushInterval = time.Second, 25 * time.Millisecond
	longPop := &command{"BRPOP", func(key string, _ call) []any { return []any{"BRPOP", key, 5} }, pop}
	c := startRedisCluster(t)
	r := &trial{t: t, cluster: c, victim: (c.raftLeader() + 1) % nodeCount}
	owner, owners := others(r.victim)[0], c.awaitWhole()
	for range keysPerTrial {
		r.addKey(queue, true, owner, owners)
	}
	var waiters, consumers sync.WaitGroup
	began := time.Now()
	for _, k := range r.keys {
		waiters.Go(func() { r.try(k, 0, route(r.victim), call{command: longPop}) })
	}
	eventually(t, "the owner holds all requests", func() bool {
		return c.nodes[owner].info("clients", "total_blocking_keys") == fmt.Sprint(keysPerTrial)
	})
	resume := r.suspend()
	for number, k := range r.keys {
		consumers.Go(func() {
			time.Sleep(time.Until(began.Add(firstPush + time.Duration(number)*pushInterval)))
			for _, c := range []call{{command: lPush, value: "1"}, {command: bRPop}, {command: rPop}} {
				r.try(k, 0, route(owner), c)
			}
		})
	}
	consumers.Wait()
	resume()
	waiters.Wait()
	r.expectLinearizable()
}
