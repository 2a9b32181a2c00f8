package process

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/listen"
	"github.com/fairlead-platform/fairlead/internal/base/unixsock"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

// startShim starts a shim and returns its first connection. The socket is created before the process,
// so whenever the host crashes, its successor can reach every shim that exists.
func startShim(ref driver.Ref, ownNetwork bool) (*os.Process, *shimConn, error) {
	listener, err := listenForShim(ref.StateDir)
	if err != nil {
		return nil, nil, err
	}
	defer listener.Close()
	r, w, err := os.Pipe()
	if err != nil {
		return nil, nil, err
	}
	defer r.Close()
	defer w.Close()
	if err := w.Chmod(0o622); err != nil { // lets a workload of any user open /dev/stdout
		return nil, nil, err
	}
	// Without this file, as on a full disk, killOrphans still has its other criteria.
	_ = os.WriteFile(filepath.Join(ref.StateDir, filePipe), []byte(pipeID(os.Getpid(), w.Fd())), 0o600)
	conn, err := dialShim(ref.StateDir)
	if err != nil {
		return nil, nil, err
	}
	child, err := os.StartProcess(shim.ThisProgram, []string{shim.Name, ref.ID}, &os.ProcAttr{
		Dir: "/", Env: []string{"GOMAXPROCS=1", "GOGC=25", envStateDir + "=" + ref.StateDir}, Files: []*os.File{r, w, w, listener},
		Sys: shimAttributes(ownNetwork),
	})
	if err != nil {
		conn.Close()
		return nil, nil, cmp.Or(errors.Unwrap(err), err) // without the path, which means nothing to users
	}
	return child, conn, nil
}

// shimAttributes returns the settings of a shim's process. Without root, one that creates a network needs a user
// namespace, in which the host's user keeps its IDs.
func shimAttributes(ownNetwork bool) *syscall.SysProcAttr {
	attr := &syscall.SysProcAttr{Setsid: true}
	if uid, gid := os.Geteuid(), os.Getegid(); ownNetwork && uid != 0 {
		attr.Cloneflags = unix.CLONE_NEWUSER
		attr.AmbientCaps = []uintptr{unix.CAP_SYS_ADMIN, unix.CAP_NET_ADMIN, unix.CAP_NET_RAW, unix.CAP_NET_BIND_SERVICE}
		attr.UidMappings = []syscall.SysProcIDMap{{ContainerID: uid, HostID: uid, Size: 1}}
		attr.GidMappings = []syscall.SysProcIDMap{{ContainerID: gid, HostID: gid, Size: 1}}
	}
	return attr
}

func listenForShim(stateDir string) (*os.File, error) {
	l, err := unixsock.Listen("unix", filepath.Join(stateDir, fileSocket))
	if err != nil {
		return nil, err
	}
	defer l.Close()
	return l.File()
}

// shimConn is a connection to a shim. Methods that take a context close it when that is done.
type shimConn struct {
	net.Conn
	replies *json.Decoder
}

func dialShim(stateDir string) (*shimConn, error) {
	conn, err := listen.DialUnix(context.Background(), filepath.Join(stateDir, fileSocket))
	if err != nil {
		return nil, err
	}
	return &shimConn{Conn: conn, replies: json.NewDecoder(conn)}, nil
}

func (c *shimConn) send(request any) error { return json.NewEncoder(c).Encode(request) }

func (c *shimConn) receive(ctx context.Context, reply any) error {
	stop := context.AfterFunc(ctx, func() { c.Close() })
	err := c.replies.Decode(reply)
	if !stop() {
		return ctx.Err()
	}
	return err
}

func (c *shimConn) call(ctx context.Context, request, reply any) error {
	stop := context.AfterFunc(ctx, func() { c.Close() })
	err := c.send(request)
	if !stop() || err != nil {
		return cmp.Or(ctx.Err(), err)
	}
	return c.receive(ctx, reply)
}

// isShimGone reports whether an error from dialing or sending means that the shim has exited.
func isShimGone(err error) bool {
	return errors.Is(err, os.ErrNotExist) || errors.Is(err, net.ErrClosed) || errors.Is(err, syscall.EPIPE) ||
		errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ECONNRESET)
}
