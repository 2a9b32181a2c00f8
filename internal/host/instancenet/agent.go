package instancenet

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/splice"
	"github.com/fairlead-platform/fairlead/internal/base/unixsock"
)

// This file connects an instance to the host's agent. The instance's side owns the sockets, so that connections and
// lookups wait while the agent restarts.

// The first byte of each message to the agent. A message carries one socket. An instance may be older than the agent,
// so their meaning must not change.
const (
	MessageHello   = 'H' // the first; the socket, if any, receives lookups over UDP
	MessageCall    = 'C' // a connection to a service; the IPv4 address and big-endian port follow
	MessageLookup  = 'L' // a connection to the name server
	MessageInbound = 'I' // a connection to the inbound address
	// MessageMayCall asks whether the instance may call the workload whose name follows. The agent writes
	// [AnswerAllowed] or another byte to the socket.
	MessageMayCall = 'M'
)

// AnswerAllowed is the positive answer to [MessageMayCall].
const AnswerAllowed = 1

// maxQueued and maxQueueTime limit the messages that wait for the agent.
const (
	maxQueued    = 4096
	maxQueueTime = 15 * time.Second
)

// agentLink passes messages to whichever agent is running.
type agentLink struct {
	path    string
	hello   []byte
	lookups syscall.Conn // may be nil
	queue   chan handoff
	unsent  *atomic.Int64 // see [relays]
}

// handoff is a message that waits to be sent.
type handoff struct {
	message []byte
	socket  interface {
		syscall.Conn
		Close() error
	}
	queued time.Time
}

func callMessage(to netip.AddrPort) []byte {
	return binary.BigEndian.AppendUint16(append([]byte{MessageCall}, to.Addr().AsSlice()...), to.Port())
}

// pass takes ownership of a connection.
func (a *agentLink) pass(message []byte, conn *net.TCPConn) {
	a.enqueue(handoff{message: message, socket: conn})
}

func (a *agentLink) enqueue(h handoff) {
	h.queued = time.Now()
	a.unsent.Add(1)
	select {
	case a.queue <- h:
	default:
		a.discard(h)
	}
}

func (a *agentLink) discard(h handoff) {
	if conn, ok := h.socket.(*net.TCPConn); ok {
		splice.Reset(conn)
	}
	a.finish(h)
}

func (a *agentLink) finish(h handoff) {
	_ = h.socket.Close()
	a.unsent.Add(-1)
}

// mayCall returns an error unless the agent says that the instance may call a workload.
func (a *agentLink) mayCall(ctx context.Context, workload string) error {
	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_NONBLOCK|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("socketpair", err)
	}
	answers := os.NewFile(uintptr(pair[0]), "answers")
	defer answers.Close()
	defer context.AfterFunc(ctx, func() { answers.Close() })()
	a.enqueue(handoff{message: append([]byte{MessageMayCall}, workload...), socket: os.NewFile(uintptr(pair[1]), "question")})
	answer := make([]byte, 1)
	if _, err := answers.Read(answer); err != nil {
		return errors.New("the port belongs to another instance, and the host's agent did not say whether it may be called")
	}
	if answer[0] != AnswerAllowed {
		return errDenied
	}
	return nil
}

// run sends the queued messages. It does not return.
func (a *agentLink) run() {
	var next *handoff
	for pause := time.Millisecond; ; pause = min(2*pause, 100*time.Millisecond) {
		if link, err := unixsock.Dial(context.Background(), "unixpacket", a.path); err == nil {
			next, pause = a.sendOn(link, next), time.Millisecond
		}
		time.Sleep(pause)
		next = a.discardExpired(next)
	}
}

// discardExpired takes messages from the queue, beginning with next unless it is nil, until one may wait longer.
func (a *agentLink) discardExpired(next *handoff) *handoff {
	for {
		if next == nil && len(a.queue) > 0 {
			next = new(<-a.queue)
		}
		if next == nil || time.Since(next.queued) <= maxQueueTime {
			return next
		}
		a.discard(*next)
		next = nil
	}
}

// sendOn sends next, unless it is nil, and then the queue, until the agent closes link. It returns the message that it
// could not send.
func (a *agentLink) sendOn(link *net.UnixConn, next *handoff) *handoff {
	defer link.Close()
	closed := make(chan struct{})
	go func() {
		_, _ = link.Read(make([]byte, 1)) // the agent sends nothing
		close(closed)
	}()
	if unixsock.Send(link, append([]byte{MessageHello}, a.hello...), a.lookups) != nil {
		return next
	}
	for ; ; next = nil {
		if next == nil {
			select {
			case h := <-a.queue:
				next = &h
			case <-closed:
				return nil
			}
		}
		if unixsock.Send(link, next.message, next.socket) != nil {
			return next
		}
		a.finish(*next)
	}
}
