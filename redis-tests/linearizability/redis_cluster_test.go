package linearizability

import (
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
)

// The default ports. Each node has a network namespace, so they are always free.
const openPort, clusterPort, peerPort = ":6379", ":6380", ":8001"

// The owner of a slot that no node serves.
const noOwner = -1

// A redisCluster is three nodes without a database, in a network of their own.
type redisCluster struct {
	t       *testing.T
	network *network
	nodes   [nodeCount]*node
	clients [routeCount]redis.UniversalClient
	// The zero of the histories' clock.
	began time.Time
}

// startRedisCluster uses the default of each setting, apart from the flags.
func startRedisCluster(t *testing.T, flags ...string) *redisCluster {
	c := &redisCluster{t: t, network: newNetwork(t), began: time.Now()}
	for number := range c.nodes {
		// Without a password, a node listens on another address than localhost only with --insecure.
		args := []string{binary(t), "--bind", host(number), "--insecure", "--data-dir", t.TempDir(),
			"--bootstrap-expect", fmt.Sprint(nodeCount)}
		for _, other := range others(number) {
			args = append(args, "--join", host(other)+peerPort)
		}
		n := &node{process: newProcess(t, fmt.Sprint("node-", number), append(args, flags...)...)}
		n.namespace = c.network.nodes[number]
		n.connectAdmin(host(number) + openPort)
		n.start()
		c.nodes[number] = n
	}
	c.awaitWhole()
	c.clients = c.connect()
	return c
}

func others(number int) []int {
	return []int{(number + 1) % nodeCount, (number + 2) % nodeCount}
}

// awaitWhole returns when all nodes have the same settled state, in which each of them owns slots.
// It returns the owners of that state.
func (c *redisCluster) awaitWhole() (owners []int) {
	eventually(c.t, "the cluster is whole", func() bool {
		epoch := c.nodes[0].epoch()
		owners = c.nodes[0].owners()
		for number, n := range c.nodes {
			if !n.isSettled() || !slices.Contains(owners, number) || n.epoch() != epoch {
				return false
			}
		}
		return true
	})
	return owners
}

func (c *redisCluster) raftLeader() (number int) {
	eventually(c.t, "Raft has a leader", func() bool {
		number = slices.IndexFunc(c.nodes[:], func(n *node) bool { return n.info("cluster", "raft_role") == "leader" })
		return number >= 0
	})
	return number
}

// epoch is the version of the cluster's state that the node has, or 0 if it does not answer.
func (n *node) epoch() int {
	epoch, _ := strconv.Atoi(field(n.admin.ClusterInfo(n.t.Context()).Val(), "cluster_current_epoch"))
	return epoch
}

// owners returns the number of each slot's owner, as the node reports it.
func (n *node) owners() []int {
	const slotCount = 16384
	owners := slices.Repeat([]int{noOwner}, slotCount)
	for _, slots := range n.admin.ClusterSlots(n.t.Context()).Val() {
		for number := range nodeCount {
			if slots.Nodes[0].Addr == host(number)+openPort {
				for slot := slots.Start; slot <= slots.End; slot++ {
					owners[slot] = number
				}
			}
		}
	}
	return owners
}

func (n *node) slotOf(key string) int {
	slot, err := n.admin.ClusterKeySlot(n.t.Context(), key).Result()
	must(n.t, err)
	return int(slot)
}
