package shim

import (
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"os"
	"syscall"
	"time"
)

const (
	replyTimeout     = time.Minute
	acceptRetryDelay = 100 * time.Millisecond
	maxExecOutput    = 4 << 10
)

// accept waits for a connection.
func accept(listener *os.File) (int, error) {
	raw, err := listener.SyscallConn()
	if err != nil {
		return 0, err
	}
	var conn int
	waitErr := raw.Read(func(fd uintptr) bool {
		conn, _, err = syscall.Accept4(int(fd), syscall.SOCK_CLOEXEC|syscall.SOCK_NONBLOCK)
		return !errors.Is(err, syscall.EAGAIN)
	})
	return conn, cmp.Or(waitErr, err)
}

func acceptEach(listener *os.File, handle func(conn int)) {
	for {
		conn, err := accept(listener)
		if err != nil {
			time.Sleep(acceptRetryDelay)
			continue
		}
		handle(conn)
	}
}

// serve handles a connection's requests until the host closes it.
func (s *shim) serve(conn *os.File, requests *json.Decoder) {
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.watchers, conn)
		conn.Close()
	}()
	for {
		var req Request
		if requests.Decode(&req) != nil {
			return
		}
		switch req.Op {
		case OpWatch:
			s.watch(conn)
		case OpTerminate, OpKill:
			s.stops <- req.Op
		case OpExec:
			_ = reply(conn, s.exec(req.Command, conn)) // the host may have stopped waiting
			return
		case OpAttach:
			_ = reply(conn, s.attach(req, conn, requests))
			return
		case OpStart:
			_ = reply(conn, ExecResult{Failure: s.group.startMember(req.Name)})
			return
		case OpExpose:
			_ = reply(conn, ExecResult{Failure: s.expose(req.Expose)})
			return
		case OpSignal:
			s.signalMain(req)
		}
	}
}

func (s *shim) watch(conn *os.File) {
	s.mu.Lock()
	defer s.mu.Unlock()
	status := s.status
	status.Started = s.group.started()
	if reply(conn, status) == nil {
		s.watchers[conn] = true
	}
}

func reply(conn *os.File, message any) error {
	if err := conn.SetWriteDeadline(time.Now().Add(replyTimeout)); err != nil {
		return err
	}
	return json.NewEncoder(conn).Encode(message)
}

// exec runs a command until it exits or conn is closed, and then kills its process group.
func (s *shim) exec(cmd Command, conn io.Reader) (result ExecResult) {
	r, w, err := os.Pipe()
	if err != nil {
		return ExecResult{Failure: asFailure(err)}
	}
	defer r.Close()
	defer w.Close()
	pid, exited, err := s.children.spawn(cmd, w.Fd(), closedFD)
	if err != nil {
		return ExecResult{Failure: asFailure(err)}
	}
	var head headWriter
	output := copyOutput(r, &head)
	closed := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, conn)
		close(closed)
	}()
	select {
	case result.Status = <-exited:
	case <-closed:
	}
	s.children.signalGroup(pid, syscall.SIGKILL)
	output.finish()
	result.Output = head
	return result
}

// headWriter keeps the first maxExecOutput bytes that are written to it.
type headWriter []byte

func (h *headWriter) Write(p []byte) (int, error) {
	*h = append(*h, p[:min(len(p), maxExecOutput-len(*h))]...)
	return len(p), nil
}

func asFailure(err error) *Failure {
	if f, ok := errors.AsType[*Failure](err); ok {
		return f
	}
	return &Failure{Message: err.Error()}
}
