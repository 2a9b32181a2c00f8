// Package unixsocket listens on and dials UNIX sockets, including those whose path is longer than
// the kernel allows.
package unixsocket

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// Dial dials a UNIX socket, by a short way where its path is too long.
func Dial(ctx context.Context, path string) (net.Conn, error) {
	short, release, err := ShortPath(path)
	if err != nil {
		return nil, err
	}
	defer release()
	return (&net.Dialer{}).DialContext(ctx, "unix", short)
}

// maxSocketPath is the kernel's limit in bytes.
const maxSocketPath = 107

// ShortPath returns a path to a UNIX socket that the kernel takes, which
// ends at 107 bytes: a longer one is reached through its folder's descriptor.
// The path is good until release.
func ShortPath(path string) (short string, release func(), err error) {
	if len(path) <= maxSocketPath {
		return path, func() {}, nil
	}
	fd, err := unix.Open(filepath.Dir(path), unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", nil, fmt.Errorf("cannot open the folder of socket %s: %w", path, err)
	}
	release = func() { _ = unix.Close(fd) } // a descriptor that only names a folder
	return fmt.Sprintf("/proc/self/fd/%d/%s", fd, filepath.Base(path)), release, nil
}

// CheckUnused refuses a path that is anything but a socket at which nobody
// listens any more: what is there is removed.
func CheckUnused(path string) error {
	info, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil && info.Mode()&fs.ModeSocket == 0 {
		err = errors.New("something else is there")
	}
	if err != nil {
		return errcode.New(errcode.Invalid, "name another path by --socket", "cannot listen at %s: %w", path, err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	conn, err := Dial(ctx, path)
	if err != nil {
		return nil // who listened there is gone
	}
	return errors.Join(errcode.New(errcode.Conflict, "stop that one, or name another path by --socket", "cannot listen at %s: another process listens there", path), conn.Close())
}

// Listener is a UNIX listener that only its owner may dial.
type Listener struct {
	net.Listener
	Path string
}

// Listen takes the place of a dead socket. Who holds the data folder's
// lock is the only one to have a live one there.
func Listen(path string) (*Listener, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cannot replace socket %s: %w", path, err)
	}
	short, release, err := ShortPath(path)
	if err != nil {
		return nil, err
	}
	defer release()
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: short, Net: "unix"})
	if err != nil {
		return nil, fmt.Errorf("cannot listen on socket %s: %w", path, err)
	}
	// The short path is gone when it is closed; Close removes the real one.
	l.SetUnlinkOnClose(false)
	// The folder is private (0700) before the socket is made, and stays so.
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(fmt.Errorf("cannot protect socket %s: %w", path, err), l.Close())
	}
	return &Listener{Listener: l, Path: path}, nil
}

func (s *Listener) Close() error {
	err := s.Listener.Close()
	if rerr := os.Remove(s.Path); rerr != nil && !errors.Is(rerr, fs.ErrNotExist) {
		err = errors.Join(err, rerr)
	}
	return err
}
