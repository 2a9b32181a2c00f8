package host

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/reconnect"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/host/credits"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/templatepb"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// controlClient keeps a session with the control-plane leader and passes its commands to the host's
// other components. It rejects commands from former leaders.
type controlClient struct {
	cfg       Config
	log       *slog.Logger
	ctx       context.Context
	sessionID string // identifies this host process
	fence     storedFence
	leader    leaderConn
	managed   atomic.Bool // the host has a leader that can write to the store, and so can make decisions
	shutdown  shutdownState
	duplicate chan error // receives the leader's refusal if another process has the host's identity
	welcomed  bool       // a leader has judged the slots from the disk; only run uses it
	// lastAnnounced is the greatest instance ID in any report so far. Sessions do not overlap, and write it
	// under their reportMu.
	lastAnnounced string

	supervisor *supervisor
	launcher   *launcher
	credits    *credits.Broker
}

func (c *controlClient) connected() bool { return c.leader.Load() != nil }

// setManaged records whether a leader can end handovers and move instances, and tells the gateways.
func (c *controlClient) setManaged(managed bool) {
	if c.managed.Swap(managed) != managed {
		c.credits.SetHasLeader(managed)
	}
}

// leaderConn passes calls to the connection of the current session. Between sessions, they fail with
// errNoLeader.
type leaderConn struct {
	atomic.Pointer[grpc.ClientConn]
}

var errNoLeader = errcode.New(errcode.Unavailable, "", "the host is not connected to the control plane")

func (l *leaderConn) Invoke(ctx context.Context, method string, req, resp any, opts ...grpc.CallOption) error {
	if conn := l.Load(); conn != nil {
		return conn.Invoke(ctx, method, req, resp, opts...)
	}
	return errNoLeader
}

func (l *leaderConn) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	if conn := l.Load(); conn != nil {
		return conn.NewStream(ctx, desc, method, opts...)
	}
	return nil, errNoLeader
}

// applyGateways sets the gateways that the host connects to. It rejects a former leader's list.
func (c *controlClient) applyGateways(list *pb.GatewayList) error {
	if err := c.fence.acceptEpoch(wire.Epoch(list.GetEpoch())); err != nil {
		return fmt.Errorf("cannot apply the gateway list: %w", err)
	}
	addresses := map[string]string{}
	for _, g := range list.GetGateways() {
		addresses[g.GetName()] = g.GetCreditAddress()
	}
	return c.credits.SetGateways(addresses)
}

// run maintains a session with the control plane until the host stops. Losing the session does not
// affect instances.
func (c *controlClient) run() {
	defer close(c.shutdown.detached)
	outage := logthrottle.Throttle{Grace: logthrottle.ReconnectGrace}
	conns := &reconnect.ConnCache{Options: c.cfg.DialControl}
	defer conns.Close()
	if len(c.cfg.Control) == 0 {
		c.supervisor.startSupervising()
		return
	}
	for attempt := 0; c.ctx.Err() == nil && !notify.IsClosed(c.shutdown.stopped); attempt++ {
		addr := c.cfg.Control[attempt%len(c.cfg.Control)]
		err := conns.Use(c.ctx, addr, func(conn *grpc.ClientConn) error { return c.runSession(conn, &outage) })
		if c.ctx.Err() != nil || notify.IsClosed(c.shutdown.stopped) {
			return
		}
		if errcode.HasReason(err, errcode.ReasonRevoked) {
			// The instances get no traffic any more, and may already have been replaced elsewhere.
			c.log.Error("this host was retired or revoked; stopping its instances", "error", err)
			c.supervisor.stopSlots(c.supervisor.table.slotNames(), "the host was retired or revoked")
			c.supervisor.startSupervising()
			return
		}
		if errcode.HasReason(err, fleet.ReasonDuplicateHost) {
			c.duplicate <- errcode.FromGRPC(err)
			return
		}
		if now := time.Now(); outage.RecordFailure(now) {
			c.log.Warn("control plane is unreachable; instances keep running", "address", addr, "error", err, "for", outage.Downtime(now).Round(time.Second))
		}
		wait := retry.FullJitter(c.cfg.Timing.Redial)
		if attempt%len(c.cfg.Control) != len(c.cfg.Control)-1 {
			wait = 0 // the next address may be the leader
		} else {
			c.supervisor.startSupervising() // no replica has answered, so the disk is all there is
		}
		retry.Sleep(c.ctx, wait)
	}
}

// runSession opens a session on conn and serves it until it closes.
func (c *controlClient) runSession(conn *grpc.ClientConn, outage *logthrottle.Throttle) error {
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	stream, err := pb.NewHostControlServiceClient(conn).Attach(ctx)
	if err != nil {
		return fmt.Errorf("cannot open a stream to the control plane: %w", err)
	}
	idleTimer := time.AfterFunc(sessionIdleTimeout, cancel)
	defer idleTimer.Stop()
	if err := c.handshake(stream); err != nil {
		return err
	}
	if err := c.renewTokensForAddress(ctx, conn); err != nil {
		c.log.Warn("cannot move the assignments to the host's new address; the control plane will assign them again", "error", err)
	}
	defer conn.Close() // also ends other calls to this leader
	c.leader.Store(conn)
	defer c.leader.CompareAndSwap(conn, nil)
	s := &session{client: c, conn: conn, ctx: ctx, cancel: cancel, stream: stream}
	defer s.work.Wait()
	defer cancel()
	c.setManaged(true)
	defer c.setManaged(false)
	c.log.Info("connected to the control plane", "address", conn.Target(), "disconnected_for", outage.RecordSuccess(time.Now()).Round(time.Millisecond))
	s.work.Go(s.sendLoop)
	return s.receive(idleTimer)
}

// handshake identifies the host to the leader. It fails if the host already knows a newer leader.
func (c *controlClient) handshake(stream controlStream) error {
	var stored []*pb.StoredSlot
	if !c.welcomed {
		stored = c.supervisor.table.storedSlots()
	}
	ip := c.cfg.Advertise.String()
	if c.launcher.pods != nil { // each pod has its own
		ip = ""
	}
	err := stream.Send(&pb.AttachRequest{Message: &pb.AttachRequest_Hello{Hello: &pb.HostHello{
		Name: c.cfg.Name, Zone: c.cfg.Zone, Session: c.sessionID, Epoch: wire.EpochProto(c.fence.lastAcceptedEpoch()),
		RunsAsRoot: os.Geteuid() == 0, Library: c.cfg.Version, Leaving: notify.IsClosed(c.shutdown.leaving), Capacity: c.supervisor.capacity(),
		Ip: ip, StoredSlots: stored, Kubernetes: c.launcher.pods != nil, LastAnnounced: c.lastAnnounced,
	}}})
	if err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("cannot send the handshake to the control plane: %w", err)
	}
	m, err := stream.Recv()
	if err != nil {
		return fmt.Errorf("no handshake response from the control plane: %w", err)
	}
	if r := m.GetRejection(); r != nil {
		return reconnect.Rejection{Reason: r.GetReason()}
	}
	if m.GetWelcome() == nil {
		return errors.New("unexpected handshake response from the control plane")
	}
	c.launcher.relays.update(m.GetWelcome().GetRelays())
	if err := c.fence.acceptEpoch(wire.Epoch(m.GetWelcome().GetEpoch())); err != nil {
		return fmt.Errorf("cannot accept the leader's epoch: %w", err)
	}
	c.credits.StartAfter(func() { c.supervisor.assumePods(m.GetWelcome().GetUnreadablePods()) })
	c.welcomed = true
	c.supervisor.resume(m.GetWelcome().GetObsoleteSlots())
	return nil
}

// renewTokensForAddress replaces the assignment tokens that name a former address of the host. That must precede the first
// report, because the leader would ignore their instances, and so take them out of service.
func (c *controlClient) renewTokensForAddress(ctx context.Context, conn *grpc.ClientConn) error {
	stale := slices.DeleteFunc(c.supervisor.files.Tokens(), func(token string) bool {
		var p fleet.Placement
		encoded, _, _ := strings.Cut(token, ".")
		payload, _ := base64.RawURLEncoding.DecodeString(encoded) // the leader verifies it
		return json.Unmarshal(payload, &p) != nil || p.IP == "" || p.IP == c.cfg.Advertise.String()
	})
	if len(stale) == 0 {
		return nil
	}
	resp, err := pb.NewIdentityServiceClient(conn).RenewAssignments(ctx, &pb.RenewAssignmentsRequest{Tokens: stale})
	if err != nil {
		return err
	}
	renewed := map[string]string{}
	for i, token := range resp.GetTokens() {
		if token != "" && i < len(stale) {
			renewed[stale[i]] = token
		}
	}
	return c.supervisor.files.ReplaceTokens(renewed)
}

// execute runs a command from the leader. If it returns nil, any change to stored state is on disk.
func (c *controlClient) execute(ctx context.Context, cmd *pb.HostCommand) error {
	if err := c.fence.acceptEpoch(wire.Epoch(cmd.GetEpoch())); err != nil {
		return err
	}
	switch {
	case cmd.GetPrepare() != nil:
		name := cmd.GetPrepare().GetRevision() // that of a revision or a run is WORKLOAD-SUFFIX
		return c.launcher.prepare(ctx, name[:max(strings.LastIndexByte(name, '-'), 0)], templatepb.TemplateFromProto(cmd.GetPrepare().GetTemplate()))
	case cmd.GetAssign() != nil:
		return c.supervisor.assign(assignmentFromProto(cmd.GetAssign()))
	case cmd.GetStop() != nil:
		return c.supervisor.stopSlot(stopFromProto(cmd.GetStop()))
	case cmd.GetRelease() != nil:
		c.permitExit(workload.ExitPermission{Empty: cmd.GetRelease().GetEmpty(), Reason: cmd.GetRelease().GetReason()})
		return nil
	default:
		return errcode.New(errcode.Invalid, "", "unknown host command type")
	}
}

func stopFromProto(s *pb.StopCommand) workload.Stop {
	return workload.Stop{
		Slot: s.GetSlot(), RevisionUID: s.GetRevisionUid(), Drain: s.GetDrain().AsDuration(), Reason: s.GetReason(),
	}
}

func assignmentFromProto(a *pb.AssignCommand) workload.Assignment {
	return workload.Assignment{
		Slot: a.GetSlot(), Service: a.GetService(), Revision: a.GetRevision(), RevisionUID: a.GetRevisionUid(), Group: a.GetGroup(),
		Template: templatepb.TemplateFromProto(a.GetTemplate()), RestartGeneration: a.GetRestartGeneration(), MinReady: a.GetMinReady().AsDuration(),
		Token: a.GetAssignmentToken(), ProbeHostNames: a.GetProbeHostNames(), Sleep: fleet.SleepGeneration(a.GetSleepGeneration()),
		Replaces: wire.MapSlice(a.GetReplaces(), stopFromProto), KeepInstance: a.GetKeepInstance(), Budget: wire.Budget(a.GetDisruptionBudget()),
		UserNumber: workload.UserNumber{Holder: a.GetUserHolder(), Index: a.GetUserNumber(), NeedsIsolation: a.GetNeedsIsolation(), WorkloadUID: a.GetWorkloadUid()},
		Tasks: workload.TaskSource{
			Queue: a.GetTasks().GetQueue(), QueueID: a.GetTasks().GetQueueId(), Count: int(a.GetTasks().GetCount()),
			Timeout: a.GetTasks().GetTimeout().AsDuration(), ScheduledTime: a.GetTasks().GetScheduledTime(),
		},
	}
}

// downloadStallTimeout ends a download that makes no progress. A slow one may take any time.
const downloadStallTimeout = time.Minute

// fetchArtifact downloads the artifact with the given digest from the leader into w.
func (c *controlClient) fetchArtifact(ctx context.Context, digest string, w io.Writer) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stalled := time.AfterFunc(downloadStallTimeout, cancel)
	defer stalled.Stop()
	stream, err := pb.NewHostControlServiceClient(&c.leader).FetchArtifact(ctx, &pb.FetchArtifactRequest{Digest: digest})
	if err != nil {
		return err
	}
	for {
		m, err := stream.Recv()
		if !stalled.Reset(downloadStallTimeout) {
			return errcode.New(errcode.Unavailable, "", "no data was received for %s", downloadStallTimeout)
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if _, err := w.Write(m.GetChunk()); err != nil {
			return err
		}
	}
}

// fetchSecret reads values of a secret from the leader.
func (c *controlClient) fetchSecret(ctx context.Context, sel workload.SecretSelector) (workload.SecretValues, error) {
	req := &pb.FetchSecretRequest{Name: sel.Name, Version: int32(sel.Version), Key: sel.Key}
	resp, err := pb.NewHostControlServiceClient(&c.leader).FetchSecret(ctx, req)
	return resp.GetValues(), errcode.FromGRPC(err)
}

// pullCredentials returns the Docker config.json file in the latest version of a pull secret.
func (c *controlClient) pullCredentials(ctx context.Context, name string) ([]byte, error) {
	values, err := c.fetchSecret(ctx, workload.SecretSelector{Name: name})
	if err != nil {
		return nil, fmt.Errorf("cannot fetch pull secret %s: %w", name, err)
	}
	return values.RegistryCredentials(name)
}
