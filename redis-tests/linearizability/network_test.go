package linearizability

import (
	"context"
	"fmt"
	"net"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"
)

// No interface has this hardware address, so packets for it are lost without an error.
const unusedHardwareAddress = "02:00:00:00:00:00"

// A network has a namespace for each node, and one with a bridge for the clients. It has no link to
// the machine's own network, and the kernel removes it when the test exits.
type network struct {
	clients *namespace
	nodes   [nodeCount]*namespace
}

func newNetwork(t *testing.T) *network {
	n := &network{clients: newNamespace(t)}
	n.clients.ip("link add name hub up type bridge")
	n.clients.ip("address add %s/24 dev hub", host(nodeCount))
	for number := range n.nodes {
		own := newNamespace(t)
		n.clients.ip("link add name node%d up master hub type veth peer name eth0 netns %d", number, own.thread)
		own.ip("address add %s/24 dev eth0", host(number))
		own.ip("link set eth0 up")
		own.ip("link set lo up")
		n.nodes[number] = own
	}
	return n
}

// host is the address of a node, in the range that RFC 2544 reserves for tests.
func host(number int) string {
	return fmt.Sprint("198.18.0.", number+1)
}

// cut drops the packets between two nodes. The clients still reach both.
func (n *network) cut(a, b int) {
	const misdirect = "neighbour replace %s lladdr %s nud permanent dev eth0"
	n.nodes[a].ip(misdirect, host(b), unusedHardwareAddress)
	n.nodes[b].ip(misdirect, host(a), unusedHardwareAddress)
}

func (n *network) heal() {
	for _, own := range n.nodes {
		own.ip("neighbour flush dev eth0 nud permanent")
	}
}

// A namespace is a thread in a network namespace of its own. The sockets and processes that the
// thread creates belong to that namespace. A nil namespace is the machine's own.
type namespace struct {
	t      *testing.T
	thread int
	calls  chan func()
	closed chan struct{}
}

func newNamespace(t *testing.T) *namespace {
	n := &namespace{t: t, calls: make(chan func()), closed: make(chan struct{})}
	created := make(chan error)
	go func() {
		// The thread stays locked, so that it exits with this goroutine and runs no other.
		runtime.LockOSThread()
		n.thread = syscall.Gettid()
		created <- syscall.Unshare(syscall.CLONE_NEWNET)
		for {
			select {
			case call := <-n.calls:
				call()
			case <-n.closed:
				return
			}
		}
	}()
	t.Cleanup(func() { close(n.closed) })
	if err := <-created; err != nil {
		t.Fatalf("the test needs root to create a network namespace: %v", err)
	}
	return n
}

func (n *namespace) do(call func() error) error {
	if n == nil {
		return call()
	}
	result := make(chan error)
	select {
	case n.calls <- func() { result <- call() }:
		return <-result
	case <-n.closed:
		return net.ErrClosed
	}
}

// dial needs an IP address, because Go resolves names and dials their addresses on other threads.
func (n *namespace) dial(ctx context.Context, protocol, address string) (connection net.Conn, err error) {
	err = n.do(func() error {
		connection, err = new(net.Dialer).DialContext(ctx, protocol, address)
		return err
	})
	return connection, err
}

func (n *namespace) ip(format string, args ...any) {
	command := exec.Command("ip", strings.Fields(fmt.Sprintf(format, args...))...)
	must(n.t, n.do(func() error {
		if output, err := command.CombinedOutput(); err != nil {
			return fmt.Errorf("%v: %w\n%s", command, err, output)
		}
		return nil
	}))
}
