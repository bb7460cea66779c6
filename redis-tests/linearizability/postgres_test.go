package linearizability

import (
	"context"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"
)

// A postgres is a private server with the tables `registers` and `ballast`.
type postgres struct {
	t     *testing.T
	port  string
	admin *pgx.Conn
}

func startPostgres(t *testing.T) *postgres {
	// The user `postgres` cannot enter the parent of t.TempDir().
	data, err := os.MkdirTemp("", "forebay-linearizability-")
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(data) })
	programs, owner := postgresPrograms(t), unprivilegedUser(t)
	if owner != nil {
		must(t, os.Chown(data, int(owner.Uid), int(owner.Gid)))
	}
	initdb := exec.Command(filepath.Join(programs, "initdb"), "--pgdata", data,
		"--username=postgres", "--auth=trust", "--encoding=UTF8", "--locale=C", "--no-sync")
	initdb.Dir, initdb.SysProcAttr = data, &syscall.SysProcAttr{Credential: owner}
	if output, err := initdb.CombinedOutput(); err != nil {
		t.Fatalf("initdb: %v\n%s", err, output)
	}

	p := &postgres{t: t, port: freePort(t)}
	server := newProcess(t, "postgres", filepath.Join(programs, "postgres"), "-D", data, "-p", p.port,
		"--listen_addresses=127.0.0.1", "--unix_socket_directories=", "--wal_level=logical",
		"--fsync=off", "--max_connections=200")
	server.credential, server.stopSignal = owner, syscall.SIGQUIT
	server.start()
	eventually(t, "Postgres accepts connections", func() bool {
		p.admin, err = connect(p.port)
		return err == nil
	})
	t.Cleanup(func() { p.admin.Close(context.Background()) })
	p.exec("CREATE TABLE registers (id int PRIMARY KEY, v bigint NOT NULL)")
	p.exec("CREATE TABLE ballast (n int, filler text)")
	return p
}

func (p *postgres) exec(sql string, args ...any) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), timeout)
	defer cancel()
	_, err := p.admin.Exec(ctx, sql, args...)
	must(p.t, err)
}

// holdFeed stops the WAL sender of this server, so that the feed falls behind without an error.
func (p *postgres) holdFeed() (release func()) {
	var pid int
	eventually(p.t, "the feed streams", func() bool {
		const sender = "SELECT pid FROM pg_stat_replication WHERE state = 'streaming'"
		return p.admin.QueryRow(p.t.Context(), sender).Scan(&pid) == nil
	})
	must(p.t, syscall.Kill(pid, syscall.SIGSTOP))
	release = sync.OnceFunc(func() { _ = syscall.Kill(pid, syscall.SIGCONT) })
	p.t.Cleanup(release)
	return release
}

func databaseURL(port string) string {
	return "postgres://postgres@" + loopback(port) + "/postgres?sslmode=disable"
}

func connect(port string) (*pgx.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return pgx.Connect(ctx, databaseURL(port))
}

// postgresPrograms looks in POSTGRES_BIN, the PATH, and Debian's packages, the newest first.
func postgresPrograms(t *testing.T) string {
	if named := os.Getenv("POSTGRES_BIN"); named != "" {
		return named
	}
	packages, _ := filepath.Glob("/usr/lib/postgresql/[1-9][0-9]/bin")
	slices.Reverse(packages)
	for _, directory := range append(filepath.SplitList(os.Getenv("PATH")), packages...) {
		if _, err := os.Stat(filepath.Join(directory, "postgres")); err == nil {
			return directory
		}
	}
	t.Fatal("the PostgreSQL server is missing: install it, or set POSTGRES_BIN to the directory of initdb")
	return ""
}

// unprivilegedUser returns nil unless the tests run as root, which Postgres refuses.
func unprivilegedUser(t *testing.T) *syscall.Credential {
	if os.Geteuid() != 0 {
		return nil
	}
	account, err := user.Lookup("postgres")
	if err != nil {
		account, err = user.Lookup("nobody")
	}
	must(t, err)
	uid, _ := strconv.Atoi(account.Uid)
	gid, _ := strconv.Atoi(account.Gid)
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
}
