package linearizability

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"strconv"
	"strings"
	"testing"
)

// A cluster is three nodes in front of their own Postgres.
type cluster struct {
	t        *testing.T
	postgres *postgres
	nodes    []*portNode
	// The ids of all registers so far are below this one.
	nextRegister int
}

// A portNode is a node with a Postgres port.
type portNode struct {
	node
	port
	resp, http, peer string
}

// A port is the Postgres port of a node or a sidecar.
type port struct {
	sql, metrics string
	// Only a sidecar has these two.
	sidecar *process
	link    *link
}

// The counters of a port.
type counters struct {
	hits, localHits, relayed, barriers, lateReads, unconfirmed int
}

func startCluster(t *testing.T, flags ...string) *cluster {
	c := &cluster{t: t, postgres: startPostgres(t)}
	for range nodeCount {
		own := port{sql: freePort(t), metrics: freePort(t)}
		c.nodes = append(c.nodes, &portNode{port: own, resp: freePort(t), http: freePort(t), peer: freePort(t)})
	}
	for number, n := range c.nodes {
		args := []string{binary(t), "--bind", "127.0.0.1", "--port", n.resp, "--http-port", n.http,
			"--peer-port", n.peer, "--raft-port", freePort(t), "--direct-port", freePort(t),
			"--metrics-port", n.metrics, "--postgres-port", n.sql, "--postgres-bind", "127.0.0.1",
			"--data-dir", t.TempDir(), "--bootstrap-expect", fmt.Sprint(nodeCount), "--queries",
			"--threads", "1", "--origin", databaseURL(c.postgres.port), "--enable-debug-command", "yes",
			// The audit would repair a stale entry, and a busy machine must not count as an outage.
			"--audit-interval", "off", "--origin-load-timeout", "10s", "--node-timeout", "4s"}
		for _, other := range c.nodes {
			if other != n {
				args = append(args, "--join", loopback(other.peer))
			}
		}
		n.process = newProcess(t, fmt.Sprint("node-", number), append(args, flags...)...)
		n.connectAdmin(loopback(n.resp))
		n.start()
	}
	for _, n := range c.nodes {
		n.awaitReady()
	}
	c.awaitSettled()
	return c
}

// startSidecar starts a sidecar that lives as long as t. It knows the given nodes, or all.
func (c *cluster) startSidecar(t *testing.T, name string, nodes ...*portNode) port {
	if nodes == nil {
		nodes = c.nodes
	}
	p := port{sql: freePort(t), metrics: freePort(t), link: &link{t: t}}
	args := []string{binary(t), "sidecar", "--origin", databaseURL(c.postgres.port), "--bind", "127.0.0.1",
		"--postgres-bind", "127.0.0.1", "--postgres-port", p.sql, "--metrics-port", p.metrics}
	for _, n := range nodes {
		args = append(args, "--cache", "redis://"+p.link.to(loopback(n.resp)))
	}
	p.sidecar = newProcess(t, name, args...)
	p.sidecar.start()
	eventually(t, name+" can use the cache", p.hasCache)
	return p
}

// newRegisters adds the rows for a history. They hold 0, and no node has cached them.
func (c *cluster) newRegisters() *history {
	first := c.nextRegister
	c.nextRegister += registerCount
	c.postgres.exec("INSERT INTO registers SELECT generate_series($1::int, $2::int), 0", first, c.nextRegister-1)
	return newHistory(first)
}

func (c *cluster) awaitSettled() {
	for _, n := range c.nodes {
		n.awaitSettled()
	}
}

func (c *cluster) setGuard(name string, isOn bool) {
	for _, n := range c.nodes {
		n.setGuard(name, isOn)
	}
}

// feed runs `forebay feed pause` or `forebay feed resume`.
func (c *cluster) feed(action string) {
	ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
	defer cancel()
	command := exec.CommandContext(ctx, binary(c.t), "feed", action, "--node", loopback(c.nodes[0].peer))
	if output, err := command.CombinedOutput(); err != nil {
		c.t.Fatalf("feed %s: %v\n%s", action, err, output)
	}
}

// awaitReady also lets reads wait a second for a barrier, so that a busy machine has hits.
func (n *portNode) awaitReady() {
	eventually(n.t, "the node is ready", func() bool {
		_, err := get(n.http, "/ready")
		return err == nil
	})
	n.debug("LEARN-AT-FIRST-SIGHT")
}

func (p port) hasCache() bool {
	metrics, _ := get(p.metrics, "/metrics")
	return strings.Contains(metrics, "\nforebay_port_cache_up 1")
}

func (p port) counters() (counters, error) {
	var c counters
	metrics, err := get(p.metrics, "/metrics")
	if err != nil {
		return c, err
	}
	for name, counter := range map[string]*int{"hits": &c.hits, "local_hits": &c.localHits, "relayed": &c.relayed,
		"barriers": &c.barriers, "late_reads": &c.lateReads, "unconfirmed_commits": &c.unconfirmed} {
		_, rest, _ := strings.Cut(metrics, "\nforebay_port_"+name+"_total ")
		value, _, _ := strings.Cut(rest, "\n")
		if *counter, err = strconv.Atoi(value); err != nil {
			return c, fmt.Errorf("the metric of %s: %w", name, err)
		}
	}
	return c, nil
}

func (p port) mustCount(t *testing.T) counters {
	t.Helper()
	c, err := p.counters()
	must(t, err)
	return c
}

func get(port, path string) (string, error) {
	client := http.Client{Timeout: timeout}
	response, err := client.Get("http://" + loopback(port) + path)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s: %s", path, response.Status)
	}
	return string(body), err
}
