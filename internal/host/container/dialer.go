package container

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/listen"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/shim"
)

// This file lets the host probe the ports of sidecars, which are not forwarded. A rootless host cannot enter the
// instance's network, so a helper in it makes each connection. The host sends a port to fileDialer, and receives
// the connected socket or the text of an error.

const (
	stageEnter = "fairlead-enter"
	stageDial  = "fairlead-dial"

	fileDialer  = "dialer.sock"
	dialTimeout = time.Minute
)

// enterCommand returns a command that runs this program with args, under the nsenter command enter. The program
// is passed as standard input, because its file may have been replaced.
func enterCommand(ref driver.Ref, name string, enter []string, args ...string) shim.Command {
	cmd := hostCommand(ref, slices.Concat([]string{name, stageEnter}, enter, []string{"/proc/self/fd/0"}, args)...)
	cmd.Path = shim.ThisProgram
	return cmd
}

func init() {
	var err error
	switch args := os.Args; {
	case len(args) > 2 && args[1] == stageEnter:
		err = execWithSelf(args[2:])
	case len(args) == 2 && args[1] == stageDial:
		err = serveDials()
	default:
		return
	}
	fmt.Fprintln(os.Stderr, "cannot run a helper in the container's namespaces:", err)
	os.Exit(1)
}

func execWithSelf(args []string) error {
	self, err := syscall.Open(shim.ThisProgram, syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	if err := syscall.Dup3(self, syscall.Stdin, 0); err != nil {
		return err
	}
	return syscall.Exec(args[0], args, os.Environ())
}

func serveDials() error {
	ln, err := net.ListenUnix("unix", &net.UnixAddr{Name: fileDialer})
	if err != nil {
		return err
	}
	if _, err := syscall.Write(readyFD, []byte{1}); err != nil {
		return err
	}
	for {
		host, err := ln.AcceptUnix()
		if err != nil { // out of file descriptors or memory
			time.Sleep(retryDelay)
			continue
		}
		go func() {
			defer host.Close()
			if err := dialFor(host); err != nil {
				_, _ = io.WriteString(host, err.Error()) // the host may have stopped waiting
			}
		}()
	}
}

func dialFor(host *net.UnixConn) error {
	port, err := io.ReadAll(host)
	if err != nil {
		return err
	}
	conn, err := net.DialTimeout("tcp", "127.0.0.1:"+string(port), dialTimeout)
	for _, ip := range []string{containerIP, "::1"} { // the program may have resolved its host name, or localhost
		if errors.Is(err, syscall.ECONNREFUSED) {
			if other, otherErr := net.DialTimeout("tcp", net.JoinHostPort(ip, string(port)), dialTimeout); otherErr == nil {
				conn, err = other, nil
			}
		}
	}
	if err != nil {
		return err
	}
	defer conn.Close()
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		return err
	}
	controlErr := raw.Control(func(fd uintptr) { _, _, err = host.WriteMsgUnix([]byte{0}, syscall.UnixRights(int(fd)), nil) })
	return errors.Join(controlErr, err)
}

// Dial implements [driver.Group].
func (inst *instance) Dial(ctx context.Context, _, address string) (net.Conn, error) {
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	conn, err := listen.DialUnix(ctx, bundlePath(inst.ref.StateDir, fileDialer))
	if err != nil {
		return nil, err
	}
	helper := conn.(*net.UnixConn)
	defer helper.Close()
	defer context.AfterFunc(ctx, func() { helper.Close() })()
	_, err = io.WriteString(helper, port)
	if err := errors.Join(err, helper.CloseWrite()); err != nil {
		return nil, err
	}
	text, control := make([]byte, 256), make([]byte, syscall.CmsgSpace(4))
	n, controlSize, _, _, err := helper.ReadMsgUnix(text, control)
	if err != nil {
		return nil, err
	}
	messages, _ := syscall.ParseSocketControlMessage(control[:controlSize])
	if len(messages) == 0 {
		return nil, errors.New(string(text[:n]))
	}
	fds, err := syscall.ParseUnixRights(&messages[0])
	if err != nil {
		return nil, err
	}
	socket := os.NewFile(uintptr(fds[0]), "probe")
	defer socket.Close()
	return net.FileConn(socket)
}
