package proxy

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/base/unixsock"
	"github.com/fairlead-platform/fairlead/internal/host/instancenet"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// Host serves the instances of a host, whose shims pass it their lookups and connections.
type Host struct {
	Proxy   *Proxy
	Revoked *identity.RevocationList
	// RunCaller creates the Caller of a revision's instances, and a function that runs it until ctx is done.
	RunCaller func(ctx context.Context, a fleet.Attachment, own credential.Source) (_ *Caller, run func())

	running   sync.WaitGroup
	mu        sync.Mutex
	workloads map[string]*workload // by the directory of their certificate
	attached  int
}

// workload is a revision that has instances on the host.
type workload struct {
	caller     *Caller
	credential credential.Source
	instances  int
	stop       context.CancelFunc
}

// Attached returns the number of instances that are connected.
func (h *Host) Attached() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.attached
}

// Wait waits for the functions from RunCaller, after Serve has returned.
func (h *Host) Wait() { h.running.Wait() }

// Serve accepts shims until accepting is done, and then closes l. It returns once it has taken every
// connection that they sent, so that none is lost on the way to a successor. Calls go on until ctx is done.
func (h *Host) Serve(ctx, accepting context.Context, l *net.UnixListener) {
	var links sync.WaitGroup
	defer links.Wait()
	defer l.Close()
	// After a shutdown, the kernel refuses new shims, but those that are queued can still be accepted.
	raw, err := l.SyscallConn()
	if err != nil {
		return
	}
	stopped := make(chan struct{})
	context.AfterFunc(accepting, func() {
		_ = raw.Control(func(fd uintptr) { _ = syscall.Shutdown(int(fd), syscall.SHUT_RD) })
		_ = l.SetDeadline(time.Now().Add(50 * time.Millisecond))
		close(stopped)
	})
	for {
		link, err := l.AcceptUnix()
		if err == nil {
			links.Go(func() { h.serveLink(ctx, accepting, link) })
		} else if !retry.Sleep(accepting, 50*time.Millisecond) { // no file descriptor is free, or it has stopped
			<-stopped
			return
		}
	}
}

// maxMessageBytes holds any message after the first, such as one with the name of a workload.
const maxMessageBytes = 512

// serveLink handles the messages of one shim.
func (h *Host) serveLink(ctx, accepting context.Context, link *net.UnixConn) {
	defer link.Close()
	defer context.AfterFunc(accepting, func() { _ = link.CloseRead() })() // queued messages remain readable
	buf := make([]byte, fleet.MaxAttachmentBytes)
	message, file, err := unixsock.Receive(link, buf)
	var a fleet.Attachment
	if err != nil || message[0] != instancenet.MessageHello || json.Unmarshal(message[1:], &a) != nil {
		_ = file.Close()
		return
	}
	w := h.attach(ctx, a)
	attached, detach := context.WithCancel(accepting)
	defer detach()
	if file != nil {
		if lookups, err := net.FilePacketConn(file); err == nil {
			w.caller.ServeLookups(attached, lookups, a.User)
		}
		file.Close()
	}
	in := &inbound{
		p: h.Proxy, service: a.Workload, backend: a.Backend, http1: a.HTTP1, credential: w.credential, revoked: h.Revoked,
		open: inboundConns{}, further: furtherPorts{Tunnel: a.Tunnel, application: a.Application, attached: time.Now()},
	}
	in.dial = in.dialLoopback
	switch {
	case a.NetworkSocket != "":
		in.hasNetwork = true
		in.dial = func(ctx context.Context, port int) (net.Conn, error) {
			return instancenet.Dial(ctx, a.NetworkSocket, uint16(port))
		}
	case a.Container: // its port belongs to a forwarder
		in.owner = new(uint32(os.Geteuid()))
	case a.User != 0:
		in.owner = &a.User
	}
	running, exited := context.WithCancel(ctx)
	if a.InboundPort != 0 || a.Backend != "" {
		go func() {
			for retry.Sleep(running, time.Second) {
				in.enforcePolicy()
			}
		}()
	}
	for buf = make([]byte, maxMessageBytes); ; {
		if message, file, err = unixsock.Receive(link, buf); err != nil {
			break
		} else if file == nil { // no file descriptor was free, so the kernel has closed the connection
			continue
		}
		if message[0] == instancenet.MessageMayCall {
			go w.caller.answerMayCall(ctx, string(message[1:]), file)
			continue
		}
		generic, _ := net.FileConn(file)
		file.Close()
		switch conn, ok := generic.(*net.TCPConn); {
		case !ok:
		case message[0] == instancenet.MessageCall && len(message) == 7:
			w.caller.Connect(conn, netip.AddrPortFrom(netip.AddrFrom4([4]byte(message[1:])), binary.BigEndian.Uint16(message[5:])))
		case message[0] == instancenet.MessageLookup:
			w.caller.ServeLookupStream(conn)
		case message[0] == instancenet.MessageInbound:
			in.serve(conn)
		default:
			conn.Close()
		}
	}
	if accepting.Err() == nil { // the instance has exited, as opposed to moving to a successor
		exited()
		h.detach(a, w)
	} else {
		context.AfterFunc(ctx, exited)
	}
}

func (h *Host) attach(ctx context.Context, a fleet.Attachment) *workload {
	h.mu.Lock()
	defer h.mu.Unlock()
	w := h.workloads[a.Identity]
	if w == nil {
		if h.workloads == nil {
			h.workloads = map[string]*workload{}
		}
		w = &workload{}
		w.credential, _ = credential.Open(a.Identity) // it is read again at each use, and may not exist yet
		ctx, w.stop = context.WithCancel(ctx)
		caller, run := h.RunCaller(ctx, a, w.credential)
		w.caller, h.workloads[a.Identity] = caller, w
		h.running.Go(run)
	}
	w.instances++
	h.attached++
	return w
}

// exitGrace is how long a workload's calls continue after its last instance has exited. A program may exit as
// soon as it has written its data.
const exitGrace = 30 * time.Second

func (h *Host) detach(a fleet.Attachment, w *workload) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.attached--
	if w.instances--; w.instances > 0 {
		return
	}
	delete(h.workloads, a.Identity)
	go func() {
		defer w.stop()
		for deadline := time.Now().Add(exitGrace); w.caller.open.Load() > 0 && time.Now().Before(deadline); {
			time.Sleep(20 * time.Millisecond)
		}
	}()
}
