package sinks

import (
	"context"
	"net/netip"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/resource"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// Kinds of stored records.
var (
	Kind       = resource.NewKind[*pb.SinkSpec]()          // by name
	KindClaims = kind.New[[]netip.AddrPort]("sink-claims") // the addresses in a sink.Ledger, by sink
)

// record is a stored sink.
type record = table.Row[resource.Record[*pb.SinkSpec]]

// deleteRecord deletes a sink and its claims, unless it has changed since r was read.
func deleteRecord(ctx context.Context, l *leader.Term, r record) error {
	var tx records.Tx
	tx.Delete(Kind, r.Name, r.Version)
	tx.Add(records.Removal(KindClaims, r.Name))
	_, err := l.Apply(ctx, tx.Transaction)
	return err
}

// ledger implements sink.Ledger.
type ledger struct {
	store  store.Store
	leader *leader.Term // nil discards writes, for previews
	sink   record
}

func (l ledger) Load(ctx context.Context) ([]netip.AddrPort, error) {
	claims, _, _, err := records.Get(ctx, l.store, KindClaims, l.sink.Name)
	return claims, ledgerError(err)
}

func (l ledger) Save(ctx context.Context, claims []netip.AddrPort) error {
	if l.leader == nil {
		return nil
	}
	var tx records.Tx
	tx.RequireVersion(Kind, l.sink.Name, l.sink.Version) // claims must not outlive the sink
	tx.Add(records.Replacement(KindClaims, l.sink.Name, append([]netip.AddrPort{}, claims...)))
	_, err := l.leader.Apply(ctx, tx.Transaction)
	return ledgerError(err)
}

func ledgerError(err error) error {
	if err == nil {
		return nil
	}
	return remote.Errorf(remote.Unreachable, "check the control plane's store", "cannot access the list of the sink's entries: %w", err)
}
