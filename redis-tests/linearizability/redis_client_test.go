package linearizability

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

// A route is a client library's way to the cluster. Route n is the open port of node n.
type route int

const (
	// The route of the cluster client, which sends each command to the cluster port of the key's owner.
	clusterRoute route = nodeCount
	routeCount         = nodeCount + 1
)

const (
	// The cluster client gives up early, so that it leaves a paused owner while the pause lasts. The
	// other clients wait, so that the paused node finds their requests when it continues.
	clusterClientTimeout = time.Second
	// Without a redirection, go-redis keeps the topology for a minute by default.
	topologyReloadInterval = 500 * time.Millisecond
	// In go-redis, 0 selects the default number of retries.
	noRetries = -1
)

// After these errors, a command has changed nothing (docs/errors.md).
var definiteErrors = []string{"CLUSTERDOWN", "TRYAGAIN", "NOREPLICAS", "MOVED", "LOADING", "UNBLOCKED"}

// An outcome says what a client knows about its command.
type outcome string

const (
	replied outcome = "replied"
	// The node has answered with a definite error.
	refused outcome = "refused"
	// The client got no connection.
	unsent outcome = "unsent"
	// The connection was reset or timed out, so the command may have run, or may still run.
	unanswered outcome = "unanswered"
)

func (r route) String() string {
	if r == clusterRoute {
		return "the cluster client"
	}
	return fmt.Sprint("node ", int(r))
}

// connect returns a go-redis client for each route. They send each command once.
func (c *redisCluster) connect() (clients [routeCount]redis.UniversalClient) {
	dial := c.network.clients.dial
	var seeds []string
	for number := range c.nodes {
		clients[number] = redis.NewClient(&redis.Options{Addr: host(number) + openPort, Dialer: dial,
			PoolSize: keysPerTrial, MaxRetries: noRetries, DialerRetries: 1, ReadTimeout: timeout})
		seeds = append(seeds, host(number)+clusterPort)
	}
	// After MOVED, this client returns the error and reloads the topology.
	clients[clusterRoute] = redis.NewClusterClient(&redis.ClusterOptions{Addrs: seeds, Dialer: dial,
		PoolSize: keysPerTrial, MaxRetries: noRetries, MaxRedirects: noRetries, DialerRetries: 1,
		ReadTimeout: clusterClientTimeout, ClusterStateReloadInterval: topologyReloadInterval})
	for _, client := range clients {
		c.t.Cleanup(func() { client.Close() })
	}
	return clients
}

// send returns an error only for a reply that no fault explains.
func send(client redis.UniversalClient, key string, c call) (reply string, o outcome, err error) {
	value, err := client.Do(context.Background(), c.request(key, c)...).Result()
	if err == nil || errors.Is(err, redis.Nil) {
		reply = asText(value)
		if c.name == bRPop.name {
			reply = strings.TrimPrefix(reply, key+" ")
		}
		return reply, replied, nil
	}
	if failure, ok := errors.AsType[*net.OpError](err); ok && failure.Op == "dial" {
		return "", unsent, nil
	}
	if failure, ok := errors.AsType[redis.Error](err); ok {
		if code, _, _ := strings.Cut(failure.Error(), " "); !slices.Contains(definiteErrors, code) {
			return "", unanswered, err
		}
		return "", refused, nil
	}
	return "", unanswered, nil
}

// asText returns a reply in the notation of the models.
func asText(reply any) string {
	switch reply := reply.(type) {
	case nil:
		return ""
	case []any:
		return strings.TrimSpace(fmt.Sprintln(reply...))
	default:
		return fmt.Sprint(reply)
	}
}
