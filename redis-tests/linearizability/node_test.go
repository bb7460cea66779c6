package linearizability

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
)

const nodeCount = 3

// A node is a Forebay process, and a client for the commands that enter no history.
type node struct {
	*process
	admin *redis.Client
}

func init() {
	// go-redis would log each refused connection.
	logging.Disable()
}

func (n *node) connectAdmin(address string) {
	n.admin = redis.NewClient(&redis.Options{Addr: address, Dialer: n.namespace.dial, ReadTimeout: timeout})
	n.t.Cleanup(func() { n.admin.Close() })
}

func (n *node) debug(args ...any) {
	must(n.t, n.admin.Do(n.t.Context(), append([]any{"DEBUG"}, args...)...).Err())
}

func (n *node) setGuard(name string, isOn bool) {
	n.debug("GUARD", name, isOn)
}

// info returns a field of INFO, or "" if the node does not answer.
func (n *node) info(section, name string) string {
	return field(n.admin.Info(n.t.Context(), section).Val(), name)
}

// isSettled is true if the node knows of an owner and replicas for all slots.
func (n *node) isSettled() bool {
	return n.info("cluster", "cluster_settled") == "1"
}

func (n *node) awaitSettled() {
	eventually(n.t, "the cluster has settled", n.isSettled)
}

// field finds a value in lines of the form `name:value`.
func field(lines, name string) string {
	for line := range strings.Lines(lines) {
		if value, isNamed := strings.CutPrefix(line, name+":"); isNamed {
			return strings.TrimSpace(value)
		}
	}
	return ""
}

func binary(t *testing.T) string {
	path, err := filepath.Abs(cmp.Or(os.Getenv("FOREBAY_BIN"), "../../target/debug/forebay"))
	must(t, err)
	return path
}
