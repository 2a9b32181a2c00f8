package routestream

import (
	"sync"
	"time"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/view"
)

// send sends a welcome with the leader's epoch, then heartbeats and route updates until the stream
// closes. cached identifies the table that the gateway already has.
func (gs *gatewayStream) send(epoch view.Epoch, cached *pb.SnapshotRef) error {
	welcome := &pb.RouteWelcome{Epoch: wire.EpochProto(epoch)}
	if err := gs.stream.Send(&pb.WatchRoutesResponse{Message: &pb.WatchRoutesResponse_Welcome{Welcome: welcome}}); err != nil {
		return err
	}
	heartbeat := time.NewTicker(gs.s.cfg.HeartbeatInterval)
	defer heartbeat.Stop()
	var last *routetable.Table
	for {
		t, offered := gs.s.next(gs)
		if t != nil && t != last {
			m, err := gs.s.frame(gs, last, cached, t)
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
	gs.once.Do(func() {})
	if gs.rejection == nil || gs.stream.Context().Err() != nil {
		return gs.ctx.Err()
	}
	return gs.stream.Send(&pb.WatchRoutesResponse{Message: &pb.WatchRoutesResponse_Rejection{Rejection: gs.rejection}})
}

// next returns the newest route table, and a channel that is closed when another is published. It
// marks the table as sent to gs in advance, because a message can arrive even if Send fails.
func (s *Server) next(gs *gatewayStream) (*routetable.Table, <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if m := s.members[gs.name]; s.newest != nil && m != nil && m.stream == gs {
		m.state.Sent = s.newest.Version
	}
	return s.newest, s.offered.Wait()
}

// frameKey is the cache key of a route table update from version base (zero for a full table) to
// version to. digest is the base table's, or empty if the update is computed from its version alone.
type frameKey struct {
	base   view.Version
	digest string
	to     view.Version
}

// frame is a route table update that is encoded once and shared between gateways' streams.
type frame struct {
	once sync.Once
	msg  grpc.PreparedMsg
	err  error
}

// frame returns the encoded delta to t from the last table sent, or else from the gateway's cached
// version. A gateway whose routes differ from the published ones gets the full table.
func (s *Server) frame(gs *gatewayStream, last *routetable.Table, cached *pb.SnapshotRef, t *routetable.Table) (*grpc.PreparedMsg, error) {
	switch {
	case s.drifted(gs):
		last, cached = nil, nil
	case last == nil:
		last = s.findBase(cached, t)
	}
	key, delta := chooseDelta(last, cached, t)
	s.mu.Lock()
	fr := s.frames[key]
	if fr == nil {
		fr = &frame{}
		s.frames[key] = fr
	}
	s.mu.Unlock()
	fr.once.Do(func() {
		m := &pb.WatchRoutesResponse{Message: &pb.WatchRoutesResponse_Routes{Routes: wire.DeltaProto(delta())}}
		fr.err = fr.msg.Encode(gs.stream, m)
	})
	return &fr.msg, fr.err
}

// chooseDelta returns the cache key and a builder for the cheapest update to table t. It starts from
// last if known, or else from the gateway's cached version. If that version's content differs from
// the server's, the gateway's digest check fails and it requests a full table.
func chooseDelta(last *routetable.Table, cached *pb.SnapshotRef, t *routetable.Table) (frameKey, func() routetable.Delta) {
	v := wire.Version(cached.GetVersion())
	switch {
	case last != nil && last.Version.Compare(t.Version) != view.Incomparable:
		return frameKey{last.Version, last.Digest.String(), t.Version}, func() routetable.Delta { return t.DeltaFrom(last) }
	case last != nil || v.IsZero() || v == t.Version || cached.GetDigest() == "":
		return frameKey{to: t.Version}, t.FullDelta
	}
	d := t.Delta(v, true)
	return frameKey{base: d.Base, to: t.Version}, func() routetable.Delta { return d }
}

// findBase returns the table that a gateway has cached, as the base for a delta to t, or nil if the
// server no longer has it. If its content equals t's, the result is t with the cached version.
func (s *Server) findBase(cached *pb.SnapshotRef, t *routetable.Table) *routetable.Table {
	v, digest := wire.Version(cached.GetVersion()), cached.GetDigest()
	if v.IsZero() || digest == "" || v.Compare(t.Version) == view.Incomparable || v.Compare(t.Version) == view.Newer {
		return nil
	}
	if digest == t.Digest.String() {
		same := *t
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
