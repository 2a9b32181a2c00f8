package peering

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/validate"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/view"
)

// replica is what this region has received from a peer. Its maps and slices are never modified, so a
// copy is a snapshot.
type replica struct {
	federation.Peer
	summary   *pb.PeerSummary
	epochs    viewdiff.HighestEpochs
	viewBytes int  // the sum of viewSize over Services
	rejected  bool // the peer has removed this region
}

func (r *replica) setSummary(s *pb.PeerSummary) {
	r.summary, r.Bundle = s, s.GetIdentity().GetBundle()
	r.Gateways, r.Revoked = slices.Sorted(slices.Values(s.GetGateways())), slices.Sorted(slices.Values(s.GetRevoked()))
	r.AdmitPercent, r.SignalSequence = int(s.GetAdmitPercent()), s.GetSignalSequence()
}

// apply returns the replica that results from a message, or an error if any part of it is invalid.
func (r replica) apply(region string, m *pb.WatchPeerResponse) (replica, error) {
	if m.Hello != nil || len(m.Services)+len(m.WithdrawnServices) > 0 {
		services := make(map[string]federation.PeerService, len(r.Services))
		maps.Copy(services, r.Services)
		r.Services = services
	}
	if m.Hello != nil {
		if err := r.applyHello(m.Hello); err != nil {
			return r, err
		}
	}
	if m.Summary != nil {
		if err := checkSummary(m.Summary, region, r.TrustDomain); err != nil {
			return r, fmt.Errorf("invalid summary: %w", err)
		}
		r.setSummary(m.Summary)
	}
	if m.Declarations != nil {
		if proto.Size(m.Declarations) > maxDeclarationBytes {
			return r, errors.New("the declarations are too large")
		}
		r.Declarations = nonNil(m.Declarations.Values)
	}
	for _, name := range m.WithdrawnServices {
		r.deleteService(name)
	}
	for _, u := range m.Services {
		if err := r.applyService(region, u); err != nil {
			return r, err
		}
	}
	return r, nil
}

func nonNil(m map[string]string) map[string]string {
	if m == nil {
		return map[string]string{}
	}
	return m
}

func checkEpoch(e view.Epoch) error {
	return cmp.Or(validate.Identifier(e.Incarnation), validate.Identifier(e.Nonce))
}

func (r *replica) applyHello(hello *pb.PeerHello) (err error) {
	epoch := wire.Epoch(hello.GetEpoch())
	if err := checkEpoch(epoch); err != nil {
		return fmt.Errorf("invalid epoch: %w", err)
	}
	if r.epochs, _, err = r.epochs.ObserveEpoch(epoch, true); err != nil {
		return err
	}
	exported := slices.Sorted(slices.Values(hello.GetExportedServices()))
	for name := range r.Services {
		if _, ok := slices.BinarySearch(exported, name); !ok {
			r.deleteService(name)
		}
	}
	r.Connected, r.rejected = true, false
	return nil
}

func (r *replica) deleteService(name string) {
	if s, ok := r.Services[name]; ok {
		r.viewBytes -= viewSize(s.View)
		delete(r.Services, name)
	}
}

func (r *replica) applyService(region string, u *pb.PeerServiceUpdate) (err error) {
	name := u.GetService()
	if naming.CheckServiceName(name) != nil || u.GetHealthyPercent() > 100 {
		return fmt.Errorf("invalid name or health of service %.80q", name)
	}
	v := r.Services[name].View
	if u.Change != nil {
		if v, err = r.nextView(region, name, u.Change); err != nil {
			return err
		}
		r.deleteService(name)
		r.viewBytes += viewSize(v)
	}
	if v == nil {
		return fmt.Errorf("received the health of %s before its view", name)
	}
	r.Services[name] = federation.PeerService{View: v, HealthyPercent: int(u.GetHealthyPercent())}
	if len(r.Services) > maxServices || r.viewBytes > maxViewBytes {
		return fmt.Errorf("the views exceed the limit of %d services or %d MiB", maxServices, maxViewBytes>>20)
	}
	return nil
}

func (r *replica) nextView(region, name string, p *pb.ViewChange) (*view.Service, error) {
	if p.GetService() != name {
		return nil, fmt.Errorf("the update of %s has the view of another service", name)
	}
	epoch, old := r.epochs.Last(), r.Services[name].View
	change, err := wire.Change(p, region, epoch)
	if err != nil {
		return nil, err
	}
	// After a change of epoch, views from the earlier one remain until the leader replaces them.
	if order := change.Epoch.Compare(epoch); order != view.Same && order != view.Older || checkEpoch(change.Epoch) != nil {
		return nil, fmt.Errorf("the view of %s is not from the sender's epoch", name)
	}
	// A view from before a restore of the peer's store may have a later epoch than the current leader.
	if old != nil && old.Epoch.Number <= epoch.Number && old.Epoch.Compare(epoch) != view.Conflicting && change.To.Compare(old.Version) == view.Older {
		return nil, fmt.Errorf("cannot apply version %s of %s: %w", change.To, name, viewdiff.ErrOlderVersion)
	}
	if a := change.Attributes; a != nil && (!viewdiff.EqualAttributes(a, new(sharedAttributes(*a)))) {
		return nil, fmt.Errorf("the view of %s has attributes that are not shared between regions", name)
	}
	v, err := viewdiff.Apply(old, change)
	if err == nil {
		v.Removed = nil // no client needs the reasons
	}
	return v, err
}
