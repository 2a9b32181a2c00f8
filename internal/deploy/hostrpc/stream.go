package hostrpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// heartbeatInterval is well below the 5 s after which a host gives up on a silent leader.
	heartbeatInterval = 2 * time.Second
	sendQueueSize     = 64
	// A running host sends a message every hostHeartbeat. One that is silent for hostSilence may have lost power.
	hostHeartbeat = time.Second
	hostSilence   = 5 * hostHeartbeat / 2
)

type attachStream = grpc.BidiStreamingServer[pb.AttachRequest, pb.AttachResponse]

// conn is one host's connection. Each has its own sending goroutine, so hosts cannot block each
// other.
type conn struct {
	name        string
	process     string // identifies the host's process
	opened      time.Time
	sendQueue   chan *pb.AttachResponse
	closed      chan struct{}
	once        sync.Once
	closeReason string // if not empty, sent to the host before closing

	host    fleet.Host
	entry   *hostEntry
	contact *contact

	pendingCommands sync.Map // pendingCommand by command ID
	sessions        sync.Map // *Session by ID
}

// close signals the sender to close the stream. Only the first call has an effect.
func (c *conn) close(reason string) {
	c.once.Do(func() {
		c.closeReason = reason
		close(c.closed)
	})
}

// Attach admits a host, then sends it commands and receives its reports until it disconnects.
func (s *Server) Attach(st attachStream) error {
	h, hello, err := s.receiveHello(st)
	if err != nil {
		return err
	}
	if err := s.checkDuplicate(h, hello.GetSession()); err != nil {
		return errcode.ToGRPC(err)
	}
	hostEpoch := wire.Epoch(hello.GetEpoch())
	epoch, stepDownCount, err := s.admit(st.Context(), h, hostEpoch)
	if err != nil {
		level := slog.LevelWarn
		if errors.Is(err, errcode.Unavailable) {
			level = slog.LevelDebug // routine on a standby; the host retries
		}
		s.log.Log(st.Context(), level, "host rejected", "name", h.Name, "error", err)
		return st.Send(rejectionMessage(err.Error()))
	}
	obsolete := s.cfg.ObsoleteSlots(hostEpoch, storedSlots(hello))
	welcome := &pb.HostWelcome{Epoch: wire.EpochProto(epoch), Relays: s.cfg.Relays(), ObsoleteSlots: obsolete}
	if welcome.UnreadablePods, err = s.unreadablePods(h, hello.GetCapacity().GetDeniedNamespaces()); err != nil {
		return st.Send(rejectionMessage(err.Error()))
	}
	if err := st.Send(&pb.AttachResponse{Message: &pb.AttachResponse_Welcome{Welcome: welcome}}); err != nil {
		return err
	}
	c := s.addConn(h, hello, stepDownCount)
	if c == nil {
		return st.Send(rejectionMessage("this replica is no longer the leader"))
	}
	defer s.removeConn(c)
	received := make(chan error, 1)
	go func() { received <- s.receiveLoop(st, c) }() // exits when this handler returns
	return s.sendLoop(st, c, received)
}

// checkDuplicate refuses a process while another one is connected as the same host from elsewhere, as after a disk was
// cloned. The host may also have moved, so it waits to see whether the old connection still carries messages.
func (s *Server) checkDuplicate(h fleet.Host, process string) error {
	var old *conn
	s.mu.Lock()
	if entry := s.hosts[h.Name]; entry != nil {
		old = entry.conn
	}
	s.mu.Unlock()
	if old == nil || old.process == process || old.host.IP == h.IP && !h.Kubernetes {
		return nil
	}
	// After an outage both connect at about the same time, and the older process is the original. IDs sort by time.
	if process < old.process && time.Since(old.opened) < s.cfg.ReconnectTime {
		return nil
	}
	for asked := time.Now(); ; time.Sleep(hostHeartbeat / 20) {
		if seen := *old.contact.lastSeen.Load(); notify.IsClosed(old.closed) || time.Since(seen) > hostSilence {
			return nil
		} else if seen.Sub(asked) > hostHeartbeat {
			break
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hosts[h.Name] == old.entry { // otherwise this replica has stepped down
		old.entry.duplicateAt, old.entry.duplicateIP = time.Now(), h.IP
		s.markChangedLocked(old.entry)
	}
	return errcode.New(errcode.Conflict, "if this machine is a copy, delete its data directory, and join with a new token and name",
		"another process is connected as host %s", h.Name).WithReason(fleet.ReasonDuplicateHost)
}

// unreadablePods returns the pods that a runtime last reported as live in the denied namespaces, and that still have a slot.
func (s *Server) unreadablePods(host fleet.Host, denied []string) (pods []*pb.UnreadablePod, _ error) {
	s.mu.Lock()
	entry := s.hosts[host.Name]
	s.mu.Unlock()
	if entry == nil || len(denied) == 0 {
		return nil, nil
	}
	for _, i := range entry.listing.Load().instances {
		if namespace, _, _ := strings.Cut(i.Pod, "/"); i.State != fleet.InstanceLive || !slices.Contains(denied, namespace) {
			continue
		}
		a, ok := s.cfg.AssignmentOf(*i)
		if !ok {
			continue
		}
		assign, err := s.assignCommand(host, a)
		if err != nil {
			return nil, err
		}
		pods = append(pods, &pb.UnreadablePod{Assignment: assign, Report: &pb.InstanceReport{
			Id: i.ID, Address: i.Address, PodAddress: i.PodAddress, Node: i.Node, Zone: i.Zone, Restarts: int32(i.Restarts),
		}})
	}
	return pods, nil
}

// storedSlots presents each slot in a hello as an instance, which is dormant unless it is running.
func storedSlots(hello *pb.HostHello) (out []fleet.Instance) {
	for _, s := range hello.GetStoredSlots() {
		i := fleet.Instance{
			Host: hello.GetName(), Slot: s.GetSlot(), Service: s.GetService(), Revision: s.GetRevision(),
			RevisionUID: s.GetRevisionUid(), State: fleet.InstanceDormant,
		}
		if s.GetRunning() {
			i.State = fleet.InstanceLive
		}
		out = append(out, i)
	}
	return out
}

func rejectionMessage(reason string) *pb.AttachResponse {
	return &pb.AttachResponse{Message: &pb.AttachResponse_Rejection{Rejection: &pb.HostRejection{Reason: reason}}}
}

// receiveHello reads a host's first message, and checks that the name in it matches its certificate.
func (s *Server) receiveHello(st attachStream) (fleet.Host, *pb.HostHello, error) {
	peer, err := s.cfg.PeerName(st.Context())
	if err != nil {
		return fleet.Host{}, nil, errcode.ToGRPC(errcode.New(errcode.Unauthenticated, "", "cannot authenticate the host: %w", err))
	}
	m, err := st.Recv()
	if err != nil {
		return fleet.Host{}, nil, err
	}
	hello := m.GetHello()
	switch {
	case hello == nil:
		err = errcode.New(errcode.Invalid, "", "cannot attach: the first message must be a hello")
	case hello.GetName() != peer:
		err = errcode.New(errcode.Forbidden, "", "cannot attach as host %q: the certificate is for %q", hello.GetName(), peer)
	case hello.GetIp() != "" && net.ParseIP(hello.GetIp()) == nil:
		err = errcode.New(errcode.Invalid, "", "cannot attach: %.64q is not an IP address", hello.GetIp())
	}
	ip := hello.GetIp()
	h := fleet.Host{Name: hello.GetName(), Zone: hello.GetZone(), IP: ip, IPConfirmed: connectsFrom(st.Context(), ip), Local: connectsLocally(st.Context())}
	h.Kubernetes = hello.GetKubernetes()
	return h, hello, errcode.ToGRPC(err)
}

// admit checks that a host may connect. hostEpoch is the highest epoch that the host has saved. The
// caller passes stepDownCount to addConn, which uses it to detect a loss of leadership in between.
func (s *Server) admit(ctx context.Context, h fleet.Host, hostEpoch view.Epoch) (leaderEpoch view.Epoch, stepDownCount int, err error) {
	s.mu.Lock()
	reason, stepDownCount := s.stepDownReason, s.stepDownCount
	s.mu.Unlock()
	if reason != "" {
		return view.Epoch{}, 0, errcode.New(errcode.Unavailable, "", "%s", reason)
	}
	leaderEpoch, err = s.cfg.Admit(ctx, h, hostEpoch)
	return leaderEpoch, stepDownCount, err
}

// sendLoop writes queued messages and heartbeats to a host until c closes or recvErr yields an error.
func (s *Server) sendLoop(st attachStream, c *conn, recvErr <-chan error) error {
	heartbeat := time.NewTicker(heartbeatInterval)
	defer heartbeat.Stop()
	for {
		var m *pb.AttachResponse
		select {
		case m = <-c.sendQueue:
		case <-heartbeat.C:
			beat := &pb.HostHeartbeat{Relays: s.cfg.Relays(), StoreUnavailable: s.cfg.StoreUnavailable != nil && s.cfg.StoreUnavailable()}
			m = &pb.AttachResponse{Message: &pb.AttachResponse_Heartbeat{Heartbeat: beat}}
		case err := <-recvErr:
			return err
		case <-c.closed:
			if c.closeReason == "" {
				return nil
			}
			return st.Send(rejectionMessage(c.closeReason))
		}
		if err := st.Send(m); err != nil {
			return err
		}
	}
}

// receiveLoop applies a host's reports, command results and heartbeats until the stream fails.
func (s *Server) receiveLoop(st attachStream, c *conn) error {
	for {
		m, err := st.Recv()
		if err != nil {
			return err
		}
		switch {
		case m.GetReport() != nil:
			s.applyReport(c, m.GetReport())
		case m.GetResult() != nil:
			if p, ok := c.pendingCommands.LoadAndDelete(m.GetResult().GetId()); ok {
				p.(pendingCommand).result <- m.GetResult()
			}
		}
		s.updateHost(c, m.GetHeartbeat(), m.GetLeaving())
	}
}

// enqueue queues a message for sending. On error, the message was not sent.
func (c *conn) enqueue(ctx context.Context, m *pb.AttachResponse) error {
	if notify.IsClosed(c.closed) {
		return unreachableError(c.name, ErrNotConnected)
	}
	select {
	case c.sendQueue <- m:
		return nil
	case <-c.closed:
		return unreachableError(c.name, ErrNotConnected)
	case <-ctx.Done():
		return errcode.New(errcode.Unavailable, "", "cannot reach host %q: send queue is full: %w", c.name, ctx.Err())
	}
}

// FetchArtifact streams an artifact to an authorized host.
func (s *Server) FetchArtifact(r *pb.FetchArtifactRequest, st grpc.ServerStreamingServer[pb.FetchArtifactResponse]) error {
	if err := s.authorizeArtifact(st.Context(), r.GetDigest()); err != nil {
		return errcode.ToGRPC(err)
	}
	body, err := s.cfg.OpenArtifact(st.Context(), r.GetDigest())
	if err != nil {
		return errcode.ToGRPC(err)
	}
	defer body.Close()
	buf := make([]byte, 256<<10)
	for {
		n, err := body.Read(buf)
		if n > 0 {
			if serr := st.Send(&pb.FetchArtifactResponse{Chunk: buf[:n]}); serr != nil {
				return serr
			}
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return errcode.ToGRPC(fmt.Errorf("cannot read artifact %q: %w", r.GetDigest(), err))
		}
	}
}

// authorizeArtifact returns an error unless the calling host may download the artifact.
func (s *Server) authorizeArtifact(ctx context.Context, digest string) error {
	host, err := s.cfg.PeerName(ctx)
	if err != nil {
		return errcode.Wrap(errcode.Unauthenticated, "", err)
	}
	if s.isPreparing(host, func(t workload.Template) bool { return slices.Contains(t.Artifacts(), digest) }) {
		return nil
	}
	return s.cfg.AuthorizeArtifact(ctx, host, digest)
}
