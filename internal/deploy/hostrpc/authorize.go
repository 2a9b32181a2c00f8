package hostrpc

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net"
	"slices"

	"google.golang.org/grpc/peer"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/prefetch"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Signer issues and verifies assignment tokens, which prove that a slot was assigned to a host.
type Signer interface {
	SignAssignment(payload []byte) (string, error)
	VerifyAssignment(token string) ([]byte, error)
	// VerifyPastAssignment also accepts tokens from before a CA rotation, which log files keep.
	VerifyPastAssignment(token string) ([]byte, error)
}

// These limit the number and size of the unauthorized instance reports remembered for each host.
const (
	maxRejected      = 256
	maxRejectedBytes = 512
)

// connectsFrom reports whether the peer's connection has the given source IP address.
func connectsFrom(ctx context.Context, ip string) bool {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return false
	}
	source, _, err := net.SplitHostPort(p.Addr.String())
	return err == nil && source == ip
}

// connectsLocally reports whether the peer's connection comes from this machine.
func connectsLocally(ctx context.Context) bool {
	p, _ := peer.FromContext(ctx)
	own, ok := cmp.Or(p, &peer.Peer{}).LocalAddr.(*net.TCPAddr)
	return ok && (own.IP.IsLoopback() || connectsFrom(ctx, own.IP.String()))
}

// assignmentToken returns signed proof that a slot is assigned to host, or "" without a Signer.
func (s *Server) assignmentToken(host fleet.Host, a workload.Assignment) (string, error) {
	if s.cfg.Signer == nil {
		return "", nil
	}
	payload, err := json.Marshal(fleet.Placement{
		Host: host.Name, IP: host.IP, Service: a.Service, Revision: a.Revision, RevisionUID: a.RevisionUID, Slot: a.Slot,
		PodNetwork: host.Kubernetes, NoPort: !a.Template.HasPort(), Queue: a.Tasks.Queue, QueueID: a.Tasks.QueueID,
	})
	if err != nil {
		return "", err
	}
	return s.cfg.Signer.SignAssignment(payload)
}

// verifyReport checks the assignment token of each instance in r. It returns one entry per instance,
// nil if the token is valid. It is slow, so it must not run under the server's lock.
func (s *Server) verifyReport(c *conn, r *pb.HostReport) []error {
	errs := make([]error, len(r.GetInstances()))
	if s.cfg.Signer == nil {
		return errs
	}
	if r.GetFull() {
		s.verifiers <- struct{}{}
		defer func() { <-s.verifiers }()
	}
	verify := fleet.TokenVerifier(s.cfg.Signer.VerifyAssignment)
	for i, inst := range r.GetInstances() {
		errs[i] = verify.Authorize(inst.GetAssignmentToken(), instanceFromProto(inst, fleet.Host{Name: c.name}))
	}
	return errs
}

// acceptInstance reports whether to trust a host's report of inst. tokenErr is the result of
// verifying its token. Refused instances go in entry.rejected, so that the controller can stop them.
func (s *Server) acceptInstance(entry *listing, inst fleet.Instance, tokenErr error) bool {
	if tokenErr == nil && s.cfg.Signer != nil && entry.slotIsFull(inst) {
		tokenErr = errors.New("the slot has too many instances")
	}
	first := len(entry.rejected) == 0
	entry.forgetRejectedInstance(inst.ID)
	if tokenErr == nil {
		return true
	}
	s.cfg.OnRejectedInstance(inst.Host)
	size := len(inst.ID) + len(inst.Service) + len(inst.Revision) + len(inst.RevisionUID) + len(inst.Slot)
	if len(entry.rejected) < maxRejected && size <= maxRejectedBytes {
		entry.rejected = append(entry.rejected, fleet.Instance{
			ID: inst.ID, Host: inst.Host, Service: inst.Service, Revision: inst.Revision, RevisionUID: inst.RevisionUID, Slot: inst.Slot,
		})
		if first {
			s.log.Warn("rejected a host's report about an instance", "host", inst.Host, "slot", inst.Slot, "error", tokenErr)
		}
	}
	return false
}

func (l *listing) forgetRejectedInstance(id string) {
	l.rejected = slices.DeleteFunc(l.rejected, func(i fleet.Instance) bool { return i.ID == id })
}

// slotIsFull reports whether accepting inst would exceed the limit on running processes in its slot.
func (l *listing) slotIsFull(inst fleet.Instance) bool {
	others := 0
	for _, t := range prefetch.All(l.all()) {
		if t.Slot == inst.Slot && t.ID != inst.ID && t.State.HasProcess() {
			others++
		}
	}
	return inst.State.HasProcess() && others >= fleet.MaxProcessesPerSlot
}

// logFilter drops log lines and errors that a host sends for instances not assigned to it.
type logFilter struct {
	server     *Server
	host       string
	placements map[string]fleet.Placement // by instance ID; avoids verifying every line
}

// maxLogPlacements bounds logFilter.placements. It exceeds the number of instances that write at the same time.
const maxLogPlacements = 4096

// placement returns what the line's instance is verified to run. On error it is empty, and matches no service.
func (f *logFilter) placement(l *pb.LogLine) fleet.Placement {
	p, known := f.placements[l.GetInstance()]
	if known {
		return p
	}
	p, err := fleet.TokenVerifier(f.server.cfg.Signer.VerifyPastAssignment).VerifyPlacement(l.GetAssignmentToken(), f.host, l.GetInstance())
	if err != nil {
		return p
	}
	if f.placements == nil || len(f.placements) == maxLogPlacements {
		f.placements = map[string]fleet.Placement{}
	}
	f.placements[l.GetInstance()] = p
	return p
}

// apply removes from m the lines and errors that the host may not report for the service.
func (f *logFilter) apply(serviceName string, m *pb.SendLogRequest) {
	if f.server.cfg.Signer == nil {
		return
	}
	if m.GetError() != "" && !f.server.hostRunsService(f.host, serviceName) {
		m.Error = "" // an error ends the request for all hosts
	}
	m.Lines = slices.DeleteFunc(m.GetLines(), func(l *pb.LogLine) bool {
		p := f.placement(l)
		return p.Service != serviceName || p.Revision != l.GetRevision()
	})
}

func (s *Server) hostRunsService(host, serviceName string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if a := s.hosts[host]; a != nil {
		for _, t := range a.listing.Load().all() {
			if t.Service == serviceName {
				return true
			}
		}
	}
	return false
}

// Secrets provides the secrets that hosts fetch.
type Secrets interface {
	// Authorize returns an error unless host is assigned a revision that refers to the values.
	Authorize(ctx context.Context, host string, sel workload.SecretSelector) error
	Read(ctx context.Context, sel workload.SecretSelector) (workload.SecretValues, error)
}

// FetchSecret returns values of a secret to a host that is preparing or running a revision that
// refers to them.
func (s *Server) FetchSecret(ctx context.Context, r *pb.FetchSecretRequest) (*pb.FetchSecretResponse, error) {
	sel := workload.SecretSelector{Name: r.GetName(), Version: int(r.GetVersion()), Key: r.GetKey()}
	values, err := s.readSecret(ctx, sel)
	s.cfg.OnSecretFetch(err)
	if err != nil {
		return nil, errcode.ToGRPC(err)
	}
	return &pb.FetchSecretResponse{Values: values}, nil
}

func (s *Server) readSecret(ctx context.Context, sel workload.SecretSelector) (workload.SecretValues, error) {
	host, err := s.cfg.PeerName(ctx)
	if err != nil {
		return nil, errcode.Wrap(errcode.Unauthenticated, "", err)
	}
	needsSecret := func(t workload.Template) bool { return slices.Contains(t.SecretSelectors(), sel) }
	if !s.isPreparing(host, needsSecret) {
		if err := s.cfg.Secrets.Authorize(ctx, host, sel); err != nil {
			return nil, err
		}
	}
	return s.cfg.Secrets.Read(ctx, sel)
}
