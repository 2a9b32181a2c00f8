package engine

import (
	"context"
	"log/slog"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/logthrottle"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/rebuild"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// replica is the state of discovery as far as the store and the bucket have it.
type replica struct {
	*rebuild.Replica
	incarnation string
	alerts      [numShards]*historyAlerts
}

const (
	standbySyncInterval = time.Second
	syncsPerReplay      = 5 // a standby looks for new evidence this much less often
)

// RunStandby keeps a copy of the leader's instances and verdicts whenever this replica does not lead, so that it can
// take over without loading them. It returns when ctx is done. Without it, each term starts by loading them.
func (e *Engine) RunStandby(ctx context.Context, tables table.Tables) {
	var failures logthrottle.Throttle
	for round := 0; retry.Sleep(ctx, standbySyncInterval); round++ {
		select {
		case r := <-e.replica:
			r, err := e.syncReplica(ctx, r, tables, round%syncsPerReplay == 0)
			if e.replica <- r; err != nil && ctx.Err() == nil && failures.RecordFailure(time.Now()) {
				e.log.Warn("cannot follow the leader's instances; a takeover will be slower", "error", err)
			}
		default: // this replica leads
		}
	}
	select {
	case r := <-e.replica:
		r.close()
		e.replica <- nil
	default:
	}
}

// syncReplica returns r after bringing it up to date, or a new replica if r is nil or cannot catch up.
func (e *Engine) syncReplica(ctx context.Context, r *replica, tables table.Tables, withEvidence bool) (_ *replica, err error) {
	if r != nil && r.incarnation == e.cfg.Store.Incarnation() && r.Sync(ctx, withEvidence) == nil {
		for i, alerts := range r.alerts {
			alerts.prune(r.Evaluators[i].Now(), e.cfg.Now())
		}
		return r, nil
	}
	r.close()
	r = &replica{incarnation: e.cfg.Store.Incarnation()}
	for i := range r.alerts {
		r.alerts[i] = newHistoryAlerts()
	}
	r.Replica, err = rebuild.Load(ctx, rebuild.ReplicaConfig{
		Store: e.cfg.Store, Evidence: evidence.NewArchive(e.cfg.Bucket, r.incarnation), Shards: numShards, Now: e.cfg.Now, Log: e.log,
		OnRecord: func(x history.Record) { r.alerts[registry.ShardOf(x.Service, numShards)].add(x) },
		Contracts: func(ctx context.Context) (rebuild.ContractFunc, error) {
			probers, _, err := e.cfg.Store.List(ctx, store.Query{Kind: scheduler.KindProber.Name})
			s := loadSettings(tables.Snapshot(), slog.New(slog.DiscardHandler))
			s.noProbers = !scheduler.AnyRegistered(probers)
			return func(service string, followReadiness bool) eligibility.Contract {
				return s.adjust(service, s.baseContract(service), followReadiness)
			}, err
		},
	})
	if err != nil {
		return nil, err
	}
	return r, nil
}

// close may be called on nil.
func (r *replica) close() {
	if r != nil {
		r.Close()
	}
}
