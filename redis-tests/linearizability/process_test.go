package linearizability

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

const (
	// The limit of each wait. It only ends a test that hangs, so it is generous.
	timeout      = 60 * time.Second
	pollInterval = 100 * time.Millisecond

	// The last lines of each process that a failed test prints.
	printedLines = 40

	// Linux gives the ports from 32,768 on to outgoing connections.
	firstPort, lastPort = 10_000, 32_767
)

// A process is a server that lives at most as long as its test.
type process struct {
	t          *testing.T
	args       []string
	log        string
	credential *syscall.Credential
	stopSignal syscall.Signal
	// Without a namespace, the process uses the network of the test.
	namespace *namespace
	running   *exec.Cmd
}

func newProcess(t *testing.T, name string, args ...string) *process {
	directory, err := os.MkdirTemp(t.ArtifactDir(), name+"-")
	must(t, err)
	p := &process{t: t, args: args, log: filepath.Join(directory, "output"), stopSignal: syscall.SIGKILL}
	t.Cleanup(func() {
		p.stop()
		if t.Failed() {
			output, _ := os.ReadFile(p.log)
			lines := bytes.SplitAfter(output, []byte("\n"))
			t.Logf("the output of %s:\n%s", name, bytes.Join(lines[max(0, len(lines)-printedLines):], nil))
		}
	})
	return p
}

func (p *process) start() {
	log, err := os.OpenFile(p.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	must(p.t, err)
	defer log.Close()
	command := exec.Command(p.args[0], p.args[1:]...)
	command.Dir, command.Stdout, command.Stderr = os.TempDir(), log, log
	// A node reads its settings from these variables.
	command.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "FOREBAY_") })
	command.SysProcAttr = &syscall.SysProcAttr{Credential: p.credential, Pdeathsig: p.stopSignal}
	must(p.t, p.namespace.do(command.Start))
	p.running = command
}

func (p *process) signal(signal syscall.Signal) {
	must(p.t, p.running.Process.Signal(signal))
}

func (p *process) stop() {
	if p.running != nil {
		_ = p.running.Process.Signal(p.stopSignal)
		_ = p.running.Wait()
		p.running = nil
	}
}

// freePort reserves a TCP port by binding the UDP port of that number, as the Rust tests do.
func freePort(t *testing.T) string {
	for range lastPort - firstPort {
		port := fmt.Sprint(firstPort + rand.IntN(lastPort-firstPort))
		reservation, err := net.ListenPacket("udp", loopback(port))
		if err != nil {
			continue
		}
		t.Cleanup(func() { reservation.Close() })
		if listener, err := net.Listen("tcp", loopback(port)); err == nil {
			listener.Close()
			return port
		}
	}
	t.Fatal("no port is free")
	return ""
}

func loopback(port string) string {
	return "127.0.0.1:" + port
}

func eventually(t *testing.T, condition string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(timeout); !holds(); time.Sleep(pollInterval) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", condition)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
