package postgrestest

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

var pgBouncers atomic.Int32

// StartPgBouncer runs PgBouncer from PATH in front of the server until the test finishes, and returns
// its URL. settings are NAME=VALUE lines of its configuration, such as pool_mode=session.
func (s *Server) StartPgBouncer(t testing.TB, settings ...string) string {
	t.Helper()
	port := 6432 + pgBouncers.Add(1) // only names the Unix socket
	config, users := filepath.Join(s.Dir, fmt.Sprintf("pgbouncer-%d.ini", port)), filepath.Join(s.Dir, "users.txt")
	text := fmt.Sprintf("[databases]\n* = host=%s\n[pgbouncer]\nunix_socket_dir=%[1]s\nlisten_port=%d\nauth_type=trust\nauth_file=%s\n"+
		"log_connections=0\nlog_disconnections=0\n%s\n", s.Dir, port, users, strings.Join(settings, "\n"))
	cmd := s.Command("pgbouncer", config)
	cmd.Stderr = t.Output()
	if err := errors.Join(os.WriteFile(config, []byte(text), 0o644), os.WriteFile(users, []byte(`"postgres" ""`+"\n"), 0o644), cmd.Start()); err != nil {
		t.Fatalf("cannot start PgBouncer: %v", err)
	}
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	for deadline := time.Now().Add(waitTimeout); ; time.Sleep(10 * time.Millisecond) {
		conn, err := net.Dial("unix", fmt.Sprintf("%s/.s.PGSQL.%d", s.Dir, port))
		if err == nil {
			_ = conn.Close()
			return strings.Replace(s.URL, "port=5432", fmt.Sprintf("port=%d", port), 1)
		}
		if time.Now().After(deadline) {
			t.Fatalf("PgBouncer did not start: %v", err)
		}
	}
}
