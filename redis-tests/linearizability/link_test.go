package linearizability

import (
	"io"
	"net"
	"sync"
	"testing"
)

// A link carries the connections from a sidecar to the nodes. While it is cut, it holds back all
// bytes and reports no error, as a network does that loses packets.
type link struct {
	t *testing.T
	// A cut has the write lock.
	traffic sync.RWMutex
}

// to returns an address that leads through the link to target.
func (l *link) to(target string) string {
	listener, err := net.Listen("tcp", loopback(freePort(l.t)))
	must(l.t, err)
	l.t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			go l.carry(near, target)
		}
	}()
	return listener.Addr().String()
}

func (l *link) cut() (heal func()) {
	l.traffic.Lock()
	return l.traffic.Unlock
}

func (l *link) carry(near net.Conn, target string) {
	far, err := net.Dial("tcp", target)
	if err != nil {
		near.Close()
		return
	}
	pass := func(from, to net.Conn) {
		_, _ = io.Copy(to, heldReader{l, from})
		to.Close()
	}
	go pass(near, far)
	pass(far, near)
}

// A heldReader also holds back the end of its connection.
type heldReader struct {
	link   *link
	source io.Reader
}

func (r heldReader) Read(buffer []byte) (int, error) {
	count, err := r.source.Read(buffer)
	r.link.traffic.RLock()
	defer r.link.traffic.RUnlock()
	return count, err
}
