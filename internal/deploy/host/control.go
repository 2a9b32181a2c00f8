package host

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/logs"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/servicepb"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/platform/retry"
)

// controlClient keeps a session with the control-plane leader, and passes the commands that the
// fence accepts to the host's other components.
type controlClient struct {
	cfg       Config
	log       *slog.Logger
	ctx       context.Context
	session   string // identifies this host process
	dir       *statedir.Dir
	fence     storedFence
	leader    atomic.Pointer[grpc.ClientConn] // nil between sessions
	departure departure

	slots       slotManager
	prepare     func(context.Context, service.Template) error
	setGateways func(addresses map[string]string) error
	setRelays   func(addresses []string)
	logs        logs.Sender
}

// slotManager is the part of the supervisor that the control plane drives.
type slotManager interface {
	assign(service.Assignment) error
	stop(service.Stop) error
	fullReport() *pb.HostReport
	nextReport() *pb.HostReport
	reportPending() <-chan struct{}
}

func (c *controlClient) connected() bool { return c.leader.Load() != nil }

func (c *controlClient) applyGateways(m *pb.GatewayList) error {
	if err := c.fence.admit(wire.Epoch(m.GetEpoch())); err != nil {
		return fmt.Errorf("cannot apply the gateway list: %w", err)
	}
	addresses := map[string]string{}
	for _, g := range m.GetGateways() {
		addresses[g.GetName()] = g.GetPollAddress()
	}
	return c.setGateways(addresses)
}

// attach keeps a stream to control as long as the host lives. A lost control
// plane changes nothing for what runs.
func (c *controlClient) attach() {
	defer close(c.departure.detached)
	away := logthrottle.Outage{After: logthrottle.Moment}
	for turn := 0; c.ctx.Err() == nil && !isClosed(c.departure.stopped) && len(c.cfg.Control) > 0; turn++ {
		addr := c.cfg.Control[turn%len(c.cfg.Control)]
		err := c.attachTo(addr, &away)
		if c.ctx.Err() != nil || isClosed(c.departure.stopped) {
			return
		}
		if now := time.Now(); away.Failed(now) {
			c.log.Warn("no stream to control; what runs goes on", "address", addr, "error", err, "for", away.For(now).Round(time.Second))
		}
		wait := retry.FullJitter(c.cfg.Timing.Redial)
		if turn%len(c.cfg.Control) != len(c.cfg.Control)-1 {
			wait = 0 // the next address may lead
		}
		if !retry.Sleep(c.ctx, wait) {
			return
		}
	}
}

// attachTo runs one stream to its end.
func (c *controlClient) attachTo(addr string, away *logthrottle.Outage) error {
	conn, err := grpc.NewClient(addr, c.cfg.DialControl...)
	if err != nil {
		return fmt.Errorf("cannot dial control: %w", err)
	}
	defer conn.Close()
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	stream, err := pb.NewHostControlServiceClient(conn).Attach(ctx)
	if err != nil {
		return fmt.Errorf("cannot attach to control: %w", err)
	}
	deaf := time.AfterFunc(deafAfter, cancel)
	defer deaf.Stop()
	if err := c.greet(stream); err != nil {
		return err
	}
	c.leader.Store(conn)
	defer c.leader.CompareAndSwap(conn, nil)
	s := &session{client: c, conn: conn, ctx: ctx, cancel: cancel, stream: stream, lanes: map[string][]*pb.HostCommand{}}
	defer s.work.Wait()
	defer cancel()
	c.log.Info("attached to control", "address", addr, "away", away.Back(time.Now()).Round(time.Millisecond))
	s.work.Go(s.report)
	return s.receive(deaf)
}

// greet says who this is, and takes the leader's epoch, or the refusal.
func (c *controlClient) greet(stream controlStream) error {
	err := stream.Send(&pb.AttachRequest{Message: &pb.AttachRequest_Hello{Hello: &pb.HostHello{
		Name: c.cfg.Name, Zone: c.cfg.Zone, Session: c.session, Epoch: wire.EpochProto(c.fence.kept()),
		RunsAsRoot: os.Geteuid() == 0, Library: c.cfg.Library, Leaving: isClosed(c.departure.leaves), Room: c.room(),
		Ip: c.cfg.Advertise.String(),
	}}})
	if err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("cannot greet control: %w", err)
	}
	m, err := stream.Recv()
	if err != nil {
		return fmt.Errorf("control gave no welcome: %w", err)
	}
	if r := m.GetRefusal(); r != nil {
		return fmt.Errorf("control refuses this host: %s", r.GetReason())
	}
	if m.GetWelcome() == nil {
		return errors.New("control gave no welcome")
	}
	c.setRelays(m.GetWelcome().GetRelays())
	if err := c.fence.admit(wire.Epoch(m.GetWelcome().GetEpoch())); err != nil {
		return fmt.Errorf("cannot follow this leader: %w", err)
	}
	return nil
}

// obey does one command. Nil means that it is on disk.
func (c *controlClient) obey(ctx context.Context, cmd *pb.HostCommand) error {
	if err := c.fence.admit(wire.Epoch(cmd.GetEpoch())); err != nil {
		return err
	}
	switch {
	case cmd.GetPrepare() != nil:
		return c.prepare(ctx, servicepb.Template(cmd.GetPrepare().GetTemplate()))
	case cmd.GetAssign() != nil:
		return c.slots.assign(assignmentOf(cmd.GetAssign()))
	case cmd.GetStop() != nil:
		s := cmd.GetStop()
		return c.slots.stop(service.Stop{
			Slot: s.GetSlot(), Minted: s.GetMinted(), Drain: s.GetDrain().AsDuration(), Reason: s.GetReason(),
			KeepLogs: s.GetKeepLogs(),
		})
	case cmd.GetRelease() != nil:
		c.release(service.Release{Empty: cmd.GetRelease().GetEmpty(), Reason: cmd.GetRelease().GetReason()})
		return nil
	default:
		return errcode.New(errcode.Invalid, "", "cannot obey a command of an unknown kind")
	}
}

func assignmentOf(a *pb.AssignCommand) service.Assignment {
	return service.Assignment{
		Slot: a.GetSlot(), Service: a.GetService(), Revision: a.GetRevision(), Minted: a.GetMinted(), Group: a.GetGroup(),
		Template: servicepb.Template(a.GetTemplate()), Round: a.GetRound(), Dwell: a.GetDwell().AsDuration(),
		Token: a.GetAssignmentToken(),
	}
}

// fetchArtifact reads an artifact from the leader.
func (c *controlClient) fetchArtifact(ctx context.Context, digest string, to io.Writer) error {
	conn := c.leader.Load()
	if conn == nil {
		return errcode.New(errcode.Unavailable, "", "control is not connected")
	}
	stream, err := pb.NewHostControlServiceClient(conn).FetchArtifact(ctx, &pb.FetchArtifactRequest{Digest: digest})
	if err != nil {
		return err
	}
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if _, err := to.Write(m.GetChunk()); err != nil {
			return err
		}
	}
}

// leastRoom on the disk of its folder, in bytes, with which a host takes more instances.
const leastRoom = 16 << 20

// room is what the host can take, as it is told to control.
func (c *controlClient) room() *pb.HostRoom {
	if err := c.dir.Health(); err != nil {
		return &pb.HostRoom{Refuses: err.Error()}
	}
	dir, err := os.Open(c.dir.Root)
	if err != nil {
		return &pb.HostRoom{Refuses: fmt.Sprintf("its folder cannot be opened: %v", err)}
	}
	defer dir.Close()
	free, err := c.dir.Ballast.FreeSpace(dir)
	switch {
	case err != nil:
		return &pb.HostRoom{} // nothing is known, and nothing is refused for that
	case free < leastRoom:
		return &pb.HostRoom{FreeBytes: max(free, 1), Refuses: fmt.Sprintf("its disk is full: %d KiB are left of the %d that it keeps free (%s)", free>>10, leastRoom>>10, c.dir.Root)}
	}
	return &pb.HostRoom{FreeBytes: free}
}
