package peering

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"reflect"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// saveInterval is the longest delay before changed views are stored. A new summary or the loss of the
	// stream is stored within minSaveInterval.
	saveInterval    = 5 * time.Second
	minSaveInterval = 250 * time.Millisecond
	// contactInterval limits how often heartbeats alone cause a write.
	contactInterval = 30 * time.Second
	// maxEncodedViewBytes keeps a viewRecord below store.MaxBodyBytes, allowing for base64.
	maxEncodedViewBytes = store.MaxBodyBytes * 2 / 3
)

// stateRecord is the stored form of a replica, except for its views.
type stateRecord struct {
	Summary      []byte                 `json:"summary"`          // a PeerSummary
	Declarations []byte                 `json:"declarations"`     // a PeerDeclarationSet; null if none was received
	Health       map[string]int         `json:"health,omitempty"` // by service
	Epochs       viewdiff.HighestEpochs `json:"epochs,omitempty"`
	UpdatedAt    time.Time              `json:"updatedAt,omitzero"`
	Rejected     bool                   `json:"rejected,omitempty"`
}

type viewRecord struct {
	Change []byte `json:"change"` // a full ViewChange
}

func marshal(m proto.Message) []byte {
	content, _ := proto.MarshalOptions{Deterministic: true}.MarshalAppend([]byte{}, m) // it was decoded or validated
	return content
}

func (r replica) record() stateRecord {
	rec := stateRecord{Summary: marshal(r.summary), Health: map[string]int{}, Epochs: r.epochs, UpdatedAt: r.UpdatedAt, Rejected: r.rejected}
	if r.Declarations != nil {
		rec.Declarations = marshal(&pb.PeerDeclarationSet{Values: r.Declarations})
	}
	for name, s := range r.Services {
		rec.Health[name] = s.HealthyPercent
	}
	return rec
}

// encodeView omits the endpoints of a view that is too large for the store. Failover does not need them.
func encodeView(v *view.Service) viewRecord {
	encode := func(v *view.Service) []byte {
		return marshal(wire.ChangeProto(viewdiff.NewChange(nil, v), view.Epoch{}))
	}
	content := encode(v)
	if len(content) > maxEncodedViewBytes {
		content = encode(&view.Service{Name: v.Name, Version: v.Version, Epoch: v.Epoch})
	}
	return viewRecord{content}
}

func decodeView(region string, body []byte) (*view.Service, error) {
	var rec viewRecord
	var p pb.ViewChange
	if err := errors.Join(json.Unmarshal(body, &rec), proto.Unmarshal(rec.Change, &p)); err != nil {
		return nil, err
	}
	change, err := wire.Change(&p, region, view.Epoch{})
	if err != nil {
		return nil, err
	}
	return viewdiff.Apply(nil, change)
}

// loadLink restores a peer's replica. It skips corrupt records, because they must not prevent start-up.
func (t *term) loadLink(s *table.Snapshot, region string, p peerRecord) *link {
	// The link modifies its records, so they are decoded anew. Only a corrupt one is an error.
	rec, _, _, err := records.Get(t.ctx, s, KindState, region)
	var summary pb.PeerSummary
	var declarations pb.PeerDeclarationSet
	if err := errors.Join(err, proto.Unmarshal(rec.Summary, &summary), proto.Unmarshal(rec.Declarations, &declarations)); err != nil {
		t.cfg.Log.Error("the stored state of a peer is corrupt; remove the peer and add it again", "peer", region, "error", err)
	}
	r := replica{epochs: rec.Epochs, rejected: rec.Rejected}
	r.TrustDomain, r.UpdatedAt, r.Services = p.TrustDomain, rec.UpdatedAt, map[string]federation.PeerService{}
	if now := time.Now(); r.UpdatedAt.After(now) { // the clock was ahead; the state must still grow old
		r.UpdatedAt = now
	}
	r.setSummary(&summary)
	if rec.Declarations != nil {
		r.Declarations = nonNil(declarations.Values)
	}
	docs, _, _ := s.List(t.ctx, store.Query{Kind: KindView.Name, Prefix: region + "/"})
	for _, d := range docs {
		v, err := decodeView(region, d.Body)
		if err != nil {
			t.cfg.Log.Warn("ignoring a corrupt view of a peer", "record", d.Key, "error", err)
			continue
		}
		r.Services[v.Name] = federation.PeerService{View: v, HealthyPercent: rec.Health[v.Name]}
		r.viewBytes += viewSize(v)
	}
	return &link{term: t, region: region, current: r, saved: r, downSince: time.Now()}
}

// runSaver stores the replicas in the background, so that a slow store never delays an update.
func (t *term) runSaver() {
	var throttle logthrottle.Throttle
	for t.ctx.Err() == nil {
		c := t.config.Load()
		var due <-chan time.Time
		if len(c.peers) > 0 {
			due = time.After(saveInterval)
		}
		select {
		case <-t.ctx.Done():
			continue
		case <-c.replaced:
		case <-t.unsaved:
		case <-due:
		}
		if err := t.save(t.ctx, false); err == nil {
			throttle.RecordSuccess(time.Now())
		} else if t.ctx.Err() == nil && throttle.RecordFailure(time.Now()) {
			t.cfg.Log.Warn("cannot store the state of the peers; will retry", "error", err)
		}
		retry.Sleep(t.ctx, minSaveInterval)
	}
	// A leader that is shutting down can still write. If it was deposed, the write is rejected.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.ctx), time.Second)
	defer cancel()
	_ = t.save(ctx, true)
}

func (t *term) save(ctx context.Context, final bool) error {
	t.writeMu.Lock()
	defer t.writeMu.Unlock()
	var errs []error
	for region, p := range t.config.Load().peers {
		r := p.snapshot()
		unsavedContact := r.UpdatedAt.Sub(p.saved.UpdatedAt)
		if r.sameContent(p.saved) && (unsavedContact == 0 || unsavedContact < contactInterval && r.Connected && !final) {
			continue
		}
		var tx records.Tx
		tx.RequireVersion(KindPeer, region, p.Version) // the state must not outlive the peer
		records.Overwrite(&tx, KindState, region, r.record())
		for name, s := range r.Services {
			if s.View != p.saved.Services[name].View {
				records.Overwrite(&tx, KindView, region+"/"+name, encodeView(s.View))
			}
		}
		for name := range p.saved.Services {
			if _, ok := r.Services[name]; !ok {
				tx.Add(records.Removal(KindView, region+"/"+name))
			}
		}
		if _, err := t.leader.Apply(ctx, tx.Transaction); err != nil {
			errs = append(errs, err)
		} else {
			p.saved = r
		}
	}
	return errors.Join(errs...)
}

// sameContent ignores the time of the last contact.
func (r replica) sameContent(other replica) bool {
	return r.summary == other.summary && r.rejected == other.rejected && maps.Equal(r.Services, other.Services) &&
		reflect.DeepEqual(r.Declarations, other.Declarations) && reflect.DeepEqual(r.epochs, other.epochs)
}
