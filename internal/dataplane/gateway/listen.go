package gateway

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

// lockDir creates dir and locks it until the returned file is closed.
func lockDir(dir string) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("cannot create the gateway directory: %w", err)
	}
	f, err := fsutil.OpenLocked(filepath.Join(dir, "gateway.lock"), fsutil.TryLock)
	if err != nil {
		return nil, fmt.Errorf("cannot lock the gateway directory %s: %w", dir, err)
	}
	return f, nil
}

// listenForHosts opens the host listener. An automatically chosen port is persisted in dir and reused
// if it is still free. Hosts learn of a new port from the control plane.
func listenForHosts(addr, dir string, log *slog.Logger) (net.Listener, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, fmt.Errorf("cannot listen for hosts: %w", err)
	}
	if port != "0" && port != "" {
		l, err := net.Listen("tcp", addr)
		if err != nil {
			return nil, fmt.Errorf("cannot listen for hosts: %w", err)
		}
		return l, nil
	}
	file := filepath.Join(dir, "host-listen.port")
	saved, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cannot read the saved host listener port: %w", err)
	}
	if err == nil {
		l, err := net.Listen("tcp", net.JoinHostPort(host, strings.TrimSpace(string(saved))))
		if err == nil {
			return l, nil
		}
		log.Warn("cannot reuse the saved host listener port; choosing another", "error", err)
	}
	l, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		return nil, fmt.Errorf("cannot listen for hosts: %w", err)
	}
	if err := fsutil.RewriteFile(file, fmt.Appendln(nil, l.Addr().(*net.TCPAddr).Port)); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

// upgrades tracks hijacked client connections, which http.Server does not close at shutdown.
type upgrades struct {
	mu      sync.Mutex
	open    map[net.Conn]struct{}
	stopped bool
	empty   chan struct{} // created by shutdown; closed when open is empty
}

// add tracks c. It returns false after shutdown has started.
func (u *upgrades) add(c net.Conn) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.stopped {
		return false
	}
	if u.open == nil {
		u.open = map[net.Conn]struct{}{}
	}
	u.open[c] = struct{}{}
	return true
}

func (u *upgrades) remove(c net.Conn) {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.open, c)
	if u.stopped && len(u.open) == 0 {
		close(u.empty)
	}
}

// shutdown waits for the connections to close, and closes those that remain when ctx is done.
func (u *upgrades) shutdown(ctx context.Context) {
	u.mu.Lock()
	u.stopped, u.empty = true, make(chan struct{})
	n := len(u.open)
	u.mu.Unlock()
	if n == 0 {
		return
	}
	select {
	case <-u.empty:
	case <-ctx.Done():
		u.mu.Lock()
		for c := range u.open {
			c.Close()
		}
		u.mu.Unlock()
	}
}
