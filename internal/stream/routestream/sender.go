package routestream

import (
	"bytes"
	"encoding/json"
	"sync"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/view"
)

// sendLoop sends a welcome with the leader's epoch, then heartbeats and route updates until the
// stream closes. gatewayTable identifies the table that the gateway had when it connected.
func (gs *gatewayStream) sendLoop(epoch view.Epoch, gatewayTable *pb.SnapshotRef) error {
	welcome := &pb.RouteWelcome{Epoch: wire.EpochProto(epoch)}
	if err := gs.stream.Send(&pb.WatchRoutesResponse{Message: &pb.WatchRoutesResponse_Welcome{Welcome: welcome}}); err != nil {
		return err
	}
	heartbeat := time.NewTicker(gs.s.cfg.HeartbeatInterval)
	defer heartbeat.Stop()
	var last *routing.Table
	regions := federationSender{gs: gs}
	for {
		regionsChanged, err := regions.send()
		if err != nil {
			return err
		}
		t, offered := gs.s.tableToSend(gs)
		if t != nil && t != last {
			m, err := gs.s.encodeUpdate(gs, last, gatewayTable, t)
			if err != nil {
				return err
			}
			if err := gs.stream.SendMsg(m); err != nil {
				return err
			}
			last = t
			continue
		}
		select {
		case <-offered:
		case <-regionsChanged:
		case <-heartbeat.C:
			if err := gs.stream.Send(&pb.WatchRoutesResponse{Message: &pb.WatchRoutesResponse_Heartbeat{Heartbeat: &pb.Heartbeat{}}}); err != nil {
				return err
			}
		case <-gs.ctx.Done():
			return gs.sendRejection()
		}
	}
}

// sendRejection tells the gateway why the server is ending its stream, if it is still open.
func (gs *gatewayStream) sendRejection() error {
	gs.abortOnce.Do(func() {})
	if gs.rejection == nil || gs.stream.Context().Err() != nil {
		return gs.ctx.Err()
	}
	return gs.stream.Send(&pb.WatchRoutesResponse{Message: &pb.WatchRoutesResponse_Rejection{Rejection: gs.rejection}})
}

// tableToSend returns the newest route table, and a channel that is closed when another is published.
// It records the table as sent to gs, because a message can arrive even if Send fails.
func (s *Server) tableToSend(gs *gatewayStream) (*routing.Table, <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.newest != nil {
		gs.state.Sent = s.newest.Version
	}
	return s.newest, s.tableChanged.Wait()
}

// updateKey identifies an encoded route table update in the server's cache.
type updateKey struct {
	base       view.Version // zero if the update is a full table
	baseDigest string       // empty if the server does not have the base table
	target     view.Version
}

// encodedUpdate returns a route table update that is encoded once and shared between gateways' streams.
type encodedUpdate func() (*grpc.PreparedMsg, error)

// encodeUpdate returns the message that brings a gateway to the target table. It is a delta from
// lastSent or, if that is nil, from gatewayTable. A gateway with a corrupt copy gets a full table.
func (s *Server) encodeUpdate(
	gs *gatewayStream, lastSent *routing.Table, gatewayTable *pb.SnapshotRef, target *routing.Table,
) (*grpc.PreparedMsg, error) {
	s.mu.Lock()
	drifted := gs.state.Drifted
	s.mu.Unlock()
	switch {
	case drifted:
		lastSent, gatewayTable = nil, nil
	case lastSent == nil:
		lastSent = s.findBase(gatewayTable, target)
	}
	key, delta := chooseDelta(lastSent, gatewayTable, target)
	s.mu.Lock()
	update := s.updateCache[key]
	if update == nil {
		update = sync.OnceValues(func() (*grpc.PreparedMsg, error) {
			m := &pb.WatchRoutesResponse{Message: &pb.WatchRoutesResponse_Routes{Routes: wire.DeltaProto(delta())}}
			prepared := new(grpc.PreparedMsg)
			return prepared, prepared.Encode(gs.stream, m)
		})
		s.updateCache[key] = update
	}
	s.mu.Unlock()
	return update()
}

// chooseDelta returns the cache key and builder of the smallest update from a gateway's table to
// target. base is the gateway's table. If it is nil, only the version in reportedRef is known.
func chooseDelta(base *routing.Table, reportedRef *pb.SnapshotRef, target *routing.Table) (updateKey, func() routing.Delta) {
	v := wire.Version(reportedRef.GetVersion())
	switch {
	case base != nil && base.Version.Compare(target.Version) != view.Incomparable:
		return updateKey{base.Version, base.Digest.String(), target.Version}, func() routing.Delta { return target.DeltaFrom(base) }
	case base != nil || v.IsZero() || v == target.Version || reportedRef.GetDigest() == "":
		return updateKey{target: target.Version}, target.FullDelta
	}
	// If the gateway's copy of v is wrong, its digest check fails and it requests a full table.
	d := target.DeltaSince(v, true)
	return updateKey{base: d.Base, target: target.Version}, func() routing.Delta { return d }
}

// findBase returns the table that gatewayTable refers to, as the base for a delta to target. It
// returns nil if the server has no such table.
func (s *Server) findBase(gatewayTable *pb.SnapshotRef, target *routing.Table) *routing.Table {
	v, digest := wire.Version(gatewayTable.GetVersion()), gatewayTable.GetDigest()
	if v.IsZero() || digest == "" || v.Compare(target.Version) == view.Incomparable || v.Compare(target.Version) == view.Newer {
		return nil
	}
	if digest == target.Digest.String() {
		same := *target
		same.Version = v
		return &same
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.recent {
		if r.Version == v && r.Digest.String() == digest {
			return r
		}
	}
	return nil
}

// federationSender keeps one gateway's multi-region state up to date.
type federationSender struct {
	gs      *gatewayStream
	state   *federation.State // as last examined
	encoded []byte            // as last sent
}

// send sends the state if the gateway's part of it has changed. It returns a channel that is closed at
// the next change, or nil if the state is not loaded yet.
func (f *federationSender) send() (changed <-chan struct{}, err error) {
	cfg := &f.gs.s.cfg
	if cfg.Federation == nil || !cfg.FederationLoaded() {
		return nil, nil
	}
	state, changed := cfg.Federation.Get()
	if state == f.state || f.gs.ctx.Err() != nil { // a former leader may have discarded its state
		return changed, nil
	}
	f.state = state
	encoded, err := json.Marshal(state.ForGateways())
	if err != nil || bytes.Equal(encoded, f.encoded) {
		return changed, err
	}
	f.encoded = encoded
	return changed, f.gs.stream.Send(&pb.WatchRoutesResponse{Message: &pb.WatchRoutesResponse_Federation{Federation: encoded}})
}
