package sinks

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"

	"google.golang.org/protobuf/encoding/protojson"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/kind"
	"github.com/fairlead-platform/fairlead/internal/platform/remote"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// Kinds of stored records.
var (
	Kind       = kind.New[record]("sink")                  // by name
	KindClaims = kind.New[[]netip.AddrPort]("sink-claims") // the addresses in a sink.Ledger, by sink
)

// record is a stored sink.
type record struct {
	Spec     json.RawMessage `json:"spec"` // a SinkSpec
	By       string          `json:"by,omitempty"`
	Removing bool            `json:"removing,omitempty"`

	name    string
	version uint64       // zero if the sink does not exist
	spec    *pb.SinkSpec // nil if the record is corrupt
}

func decode(d store.Document) record {
	r, spec := record{name: d.Name, version: d.Version}, &pb.SinkSpec{}
	if json.Unmarshal(d.Body, &r) == nil && protojson.Unmarshal(r.Spec, spec) == nil {
		r.spec = spec
	}
	return r
}

func (r record) key() store.Key { return store.Key{Kind: Kind.Name, Name: r.name} }

func getRecord(ctx context.Context, st store.Store, name string) (record, error) {
	r := record{name: name}
	d, err := st.Get(ctx, r.key())
	if errors.Is(err, store.ErrNotFound) {
		return r, nil
	}
	return decode(d), err
}

// put stores r unless the sink has changed since r was read.
func (r record) put(ctx context.Context, l *leader.Term) (err error) {
	if r.Spec, err = protojson.Marshal(r.spec); err != nil {
		return err
	}
	body, err := json.Marshal(r)
	if err == nil {
		_, err = l.Apply(ctx, store.Transaction{Writes: []store.Write{{Key: r.key(), Expect: r.version, Body: body}}})
	}
	return err
}

// delete deletes the sink and its claims, unless it has changed since r was read.
func (r record) delete(ctx context.Context, l *leader.Term) error {
	_, err := l.Apply(ctx, store.Transaction{Writes: []store.Write{
		{Key: r.key(), Expect: r.version, Delete: true},
		{Key: store.Key{Kind: KindClaims.Name, Name: r.name}, Unconditional: true, Delete: true},
	}})
	return err
}

// ledger implements sink.Ledger.
type ledger struct {
	store  store.Store
	leader *leader.Term // nil discards writes, for previews
	sink   record
}

func (l ledger) Load(ctx context.Context) ([]netip.AddrPort, error) {
	claims, _, _, err := records.Get(ctx, l.store, KindClaims, l.sink.name)
	return claims, ledgerError(err)
}

func (l ledger) Save(ctx context.Context, claims []netip.AddrPort) error {
	body, err := json.Marshal(append([]netip.AddrPort{}, claims...))
	if err == nil && l.leader != nil {
		_, err = l.leader.Apply(ctx, store.Transaction{
			Checks: []store.Check{{Key: l.sink.key(), Version: l.sink.version}}, // claims must not outlive the sink
			Writes: []store.Write{{Key: store.Key{Kind: KindClaims.Name, Name: l.sink.name}, Unconditional: true, Body: body}},
		})
	}
	return ledgerError(err)
}

func ledgerError(err error) error {
	if err == nil {
		return nil
	}
	return remote.Errorf(remote.Unreachable, "check the control plane's store", "cannot access the list of the sink's entries: %w", err)
}
