package hostrpc

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"slices"

	"google.golang.org/grpc/peer"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
)

// Signer issues and verifies tokens that prove that a host was told to run an instance.
type Signer interface {
	SignAssignment(payload []byte) (string, error)
	VerifyAssignment(token string) ([]byte, error)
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

// assignmentToken returns signed proof that host was told to run an instance, or "" without a Signer.
func (s *Server) assignmentToken(host string, a service.Assignment) (string, error) {
	if s.cfg.Signer == nil {
		return "", nil
	}
	c := s.hostConn(host)
	if c == nil {
		return "", unreachableError(host, ErrNotConnected)
	}
	payload, err := json.Marshal(fleet.Placement{
		Host: host, IP: c.ip, Service: a.Service, Revision: a.Revision, RevisionUID: a.RevisionUID, Slot: a.Slot,
	})
	if err != nil {
		return "", err
	}
	return s.cfg.Signer.SignAssignment(payload)
}

// verifyReport checks the signed proof that the host was told to run each instance in r, and returns
// one error, or nil, per instance. It is slow, so it must not run under the server's lock.
func (s *Server) verifyReport(c *conn, r *pb.HostReport) []error {
	errs := make([]error, len(r.GetInstances()))
	if s.cfg.Signer == nil {
		return errs
	}
	if r.GetFull() || len(r.GetRemoved()) > 0 {
		clear(c.verified)
	}
	for i, in := range r.GetInstances() {
		errs[i] = s.cachingVerifier(c).Authorize(in.GetAssignmentToken(), instanceFromProto(in, fleet.Host{Name: c.name}))
	}
	return errs
}

// cachingVerifier returns a token verifier that caches valid tokens on c to skip repeated checks.
func (s *Server) cachingVerifier(c *conn) fleet.TokenVerifier {
	return func(token string) ([]byte, error) {
		if payload, ok := c.verified[token]; ok {
			return payload, nil
		}
		payload, err := s.cfg.Signer.VerifyAssignment(token)
		if err == nil {
			c.verified[token] = payload
		}
		return payload, err
	}
}

// acceptLocked reports whether to trust a host's report of an instance. It refuses if the instance's
// token failed verification (verifyErr) or, when tokens are in use, if too many processes claim to be
// the same replica. It adds refused instances to a.rejected, so that the controller can stop them.
func (s *Server) acceptLocked(a *hostEntry, in fleet.Instance, verifyErr error) bool {
	if verifyErr == nil && s.cfg.Signer != nil && a.slotIsFull(in) {
		verifyErr = errors.New("the slot has too many instances")
	}
	first := len(a.rejected) == 0
	a.forgetRejectedInstance(in.ID)
	if verifyErr == nil {
		return true
	}
	if s.cfg.Rejected != nil {
		s.cfg.Rejected(in.Host)
	}
	size := len(in.ID) + len(in.Service) + len(in.Revision) + len(in.RevisionUID) + len(in.Slot)
	if len(a.rejected) < maxRejected && size <= maxRejectedBytes {
		a.rejected = append(a.rejected, fleet.Instance{
			ID: in.ID, Host: in.Host, Service: in.Service, Revision: in.Revision, RevisionUID: in.RevisionUID, Slot: in.Slot,
		})
		if first {
			s.log.Warn("rejected a host's report about an instance", "host", in.Host, "slot", in.Slot, "error", verifyErr)
		}
	}
	return false
}

func (a *hostEntry) forgetRejectedInstance(id string) {
	a.rejected = slices.DeleteFunc(a.rejected, func(i fleet.Instance) bool { return i.ID == id })
}

// slotIsFull reports whether accepting the instance would put too many running processes in its slot
// (the host's assignment to run one replica).
func (a *hostEntry) slotIsFull(in fleet.Instance) bool {
	others := 0
	for id, t := range a.instances {
		if id != in.ID && t.Slot == in.Slot && t.State != fleet.InstanceExited {
			others++
		}
	}
	return in.State != fleet.InstanceExited && others >= fleet.MaxProcessesPerSlot
}

// logFilter drops log lines and errors that a host sends for instances it was never told to run.
type logFilter struct {
	server   *Server
	host     string
	verified fleet.Placement // what the last checked token allows the host to run
	instance string          // ID of the instance that verified describes
}

// apply removes from m the lines and errors that the host may not report for the service.
func (f *logFilter) apply(serviceName string, m *pb.SendLogRequest) {
	signer := f.server.cfg.Signer
	if signer == nil {
		return
	}
	if m.GetError() != "" && !f.server.runsService(f.host, serviceName) {
		m.Error = "" // an error ends the request for all hosts
	}
	m.Lines = slices.DeleteFunc(m.GetLines(), func(l *pb.LogLine) bool {
		if l.GetInstance() != f.instance {
			f.instance = l.GetInstance()
			// On error the placement is empty and matches no service.
			f.verified, _ = fleet.TokenVerifier(signer.VerifyAssignment).Placement(l.GetAssignmentToken(), f.host, f.instance)
		}
		return f.verified.Service != serviceName || f.verified.Revision != l.GetRevision()
	})
}

func (s *Server) runsService(host, serviceName string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if a := s.hosts[host]; a != nil {
		for _, t := range a.instances {
			if t.Service == serviceName {
				return true
			}
		}
	}
	return false
}
