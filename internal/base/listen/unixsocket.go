package listen

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/unixsock"
)

// This file listens on and dials Unix sockets, including those whose path is longer than the
// kernel allows.

// DialUnix connects to the Unix socket at path, which may exceed the kernel's length limit.
func DialUnix(ctx context.Context, path string) (net.Conn, error) {
	conn, err := unixsock.Dial(ctx, "unix", path)
	if err != nil {
		return nil, err
	}
	return conn, nil
}

// CheckSocketUnused returns an error unless path is missing or is a socket on which nothing listens.
func CheckSocketUnused(path string) error {
	info, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil && info.Mode()&fs.ModeSocket == 0 {
		err = errors.New("the path exists and is not a socket")
	}
	if err != nil {
		return errcode.New(errcode.Invalid, "choose another path with --socket", "cannot listen on %s: %w", path, err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	conn, err := DialUnix(ctx, path)
	if errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, fs.ErrNotExist) {
		return nil // stale socket
	}
	if err != nil {
		// The socket may belong to another user, or have a full backlog.
		return errcode.New(errcode.Conflict, "remove it if it is unused, or choose another path with --socket",
			"cannot check whether socket %s is in use: %w", path, err)
	}
	inUse := errcode.New(errcode.Conflict, "stop that process, or choose another path with --socket",
		"cannot listen on %s: the socket is in use by another process", path)
	return errors.Join(inUse, conn.Close())
}

// UnixListener is a Unix socket listener to which only its owner can connect.
type UnixListener struct {
	net.Listener
	Path string
}

// Unix creates a socket at path, replacing any existing file. The caller must ensure that the path
// is unused, by holding the data directory's lock or calling CheckSocketUnused.
func Unix(path string) (*UnixListener, error) {
	l, err := listenUnix("unix", path)
	if err != nil {
		return nil, err
	}
	return &UnixListener{Listener: l, Path: path}, nil
}

// UnixPackets is like [Unix], but for SOCK_SEQPACKET. Closing the listener leaves the file.
func UnixPackets(path string) (*net.UnixListener, error) { return listenUnix("unixpacket", path) }

func listenUnix(network, path string) (*net.UnixListener, error) {
	if err := os.Remove(path); fsutil.IgnoreNotExist(err) != nil {
		return nil, fmt.Errorf("cannot replace socket %s: %w", path, err)
	}
	l, err := unixsock.Listen(network, path)
	if err != nil {
		return nil, fmt.Errorf("cannot listen on socket %s: %w", path, err)
	}
	// The directory's 0700 mode protects the socket until Chmod.
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(fmt.Errorf("cannot set the permissions of socket %s: %w", path, err), l.Close())
	}
	return l, nil
}

func (l *UnixListener) Close() error {
	return errors.Join(l.Listener.Close(), fsutil.IgnoreNotExist(os.Remove(l.Path)))
}
