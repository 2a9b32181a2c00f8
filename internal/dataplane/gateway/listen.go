package gateway

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"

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
