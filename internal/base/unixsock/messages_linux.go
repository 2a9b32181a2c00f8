package unixsock

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"syscall"
	"time"
)

// Send sends a message on a SOCK_SEQPACKET link, with a copy of socket unless that is nil.
func Send(link *net.UnixConn, message []byte, socket syscall.Conn) error {
	if socket == nil {
		_, err := link.Write(message)
		return err
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return err
	}
	controlErr := raw.Control(func(fd uintptr) {
		_, _, err = link.WriteMsgUnix(message, syscall.UnixRights(int(fd)), nil)
	})
	return cmp.Or(controlErr, err)
}

// Receive returns the next message, which is not empty, and its socket if it has one.
func Receive(link *net.UnixConn, buf []byte) (message []byte, socket *os.File, err error) {
	control := make([]byte, syscall.CmsgSpace(4))
	n, controlSize, _, _, err := link.ReadMsgUnix(buf, control)
	if err != nil || n == 0 {
		return nil, nil, errors.Join(err, net.ErrClosed)
	}
	if messages, _ := syscall.ParseSocketControlMessage(control[:controlSize]); len(messages) > 0 {
		if fds, _ := syscall.ParseUnixRights(&messages[0]); len(fds) > 0 {
			socket = os.NewFile(uintptr(fds[0]), "socket")
		}
	}
	return buf[:n], socket, nil
}

// Reply is the result of a request.
type Reply struct {
	Text string
	Conn net.Conn // may be nil
}

// Handler answers a request. The server closes its copy of the reply's connection.
type Handler func(ctx context.Context, link *net.UnixConn, request string) (Reply, error)

const (
	maxMessage       = 512 // bytes
	requestTimeout   = time.Minute
	acceptRetryDelay = 50 * time.Millisecond
)

// The first byte of a reply.
const (
	replyOK      = '+'
	replyRefused = 'R' // ECONNREFUSED, which callers distinguish from other errors
	replyFailed  = '-'
)

// Serve answers one request on each connection to a SOCK_SEQPACKET listener, until that is closed.
func Serve(l *net.UnixListener, handle Handler) {
	for {
		link, err := l.AcceptUnix()
		switch {
		case err == nil:
			go answer(link, handle)
		case errors.Is(err, net.ErrClosed):
			return
		default: // out of file descriptors or memory
			time.Sleep(acceptRetryDelay)
		}
	}
}

func answer(link *net.UnixConn, handle Handler) {
	defer link.Close()
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { link.Close() })()
	request := make([]byte, maxMessage)
	n, err := link.Read(request)
	if err != nil {
		return
	}
	reply, err := handle(ctx, link, string(request[:n]))
	status := byte(replyOK)
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		status = replyRefused
	case err != nil:
		status, reply.Text = replyFailed, err.Error()
	}
	if reply.Conn != nil {
		defer reply.Conn.Close()
	}
	socket, _ := reply.Conn.(syscall.Conn)
	_ = Send(link, append([]byte{status}, reply.Text...), socket) // the client may have stopped waiting
}

// Ask sends a request to [Serve], returns the reply, and closes link.
func Ask(ctx context.Context, link *net.UnixConn, request string) (Reply, error) {
	defer link.Close()
	defer context.AfterFunc(ctx, func() { link.Close() })()
	if err := Send(link, []byte(request), nil); err != nil {
		return Reply{}, cmp.Or(ctx.Err(), err)
	}
	message, socket, err := Receive(link, make([]byte, maxMessage))
	if err != nil {
		return Reply{}, cmp.Or(ctx.Err(), err)
	}
	reply := Reply{Text: string(message[1:])}
	switch {
	case message[0] == replyRefused:
		return Reply{}, &net.OpError{Op: "dial", Net: "tcp", Err: os.NewSyscallError("connect", syscall.ECONNREFUSED)}
	case message[0] != replyOK:
		return Reply{}, errors.New(reply.Text)
	case socket != nil:
		defer socket.Close()
		reply.Conn, err = net.FileConn(socket)
	}
	return reply, err
}

// AskForConn is like [Ask], for a request whose reply is a connection.
func AskForConn(ctx context.Context, link *net.UnixConn, request string) (net.Conn, error) {
	reply, err := Ask(ctx, link, request)
	if err == nil && reply.Conn == nil { // the kernel drops a socket for which the receiver has no descriptor
		return nil, os.NewSyscallError("recvmsg", syscall.EMFILE)
	}
	return reply.Conn, err
}

// IsTrusted reports whether the process at the other end of link belongs to root or to this process's user.
func IsTrusted(link *net.UnixConn) bool {
	raw, err := link.SyscallConn()
	if err != nil {
		return false
	}
	var peer *syscall.Ucred
	controlErr := raw.Control(func(fd uintptr) {
		peer, err = syscall.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, syscall.SO_PEERCRED)
	})
	if controlErr != nil || err != nil {
		return false
	}
	return peer.Uid == 0 || int(peer.Uid) == os.Geteuid()
}
