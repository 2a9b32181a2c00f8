package engine

import (
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// newArchiver returns the archiver that moves old transitions and evidence to the bucket.
func (t *term) newArchiver() *history.Archiver {
	cfg := t.engine.cfg
	return &history.Archiver{
		Store: cfg.Store, Archive: history.NewArchive(cfg.Bucket), Writer: t.records,
		Evidence: evidence.NewArchive(cfg.Bucket, t.leader.Epoch().Incarnation),
		Log:      t.log, Epoch: t.leader.Epoch, Now: cfg.Now, Orphans: t.orphans,
		Tick: func() int64 {
			t.mu.Lock()
			defer t.mu.Unlock()
			return t.eval.Now()
		},
		Registered: func(id string) bool {
			t.mu.Lock()
			defer t.mu.Unlock()
			_, known := t.reg.Get(id)
			return known
		},
	}
}

// orphans returns, by service, the writes that delete the settings of services that no longer exist.
// It checks the given names and every service that has settings.
func (t *term) orphans(names []string) map[string][]store.Write {
	t.mu.Lock()
	defer t.mu.Unlock()
	names = slices.AppendSeq(names, maps.Keys(t.settings.contracts))
	names = slices.AppendSeq(names, maps.Keys(t.settings.policies))
	out := map[string][]store.Write{}
	for _, name := range names {
		if !t.leader.HasService(name) && len(t.reg.ByService(name)) == 0 {
			for _, kind := range []string{KindContract, KindPolicy} {
				out[name] = append(out[name], deleteWrite(store.Key{Kind: kind, Name: name}))
			}
		}
	}
	return out
}

func deleteWrite(k store.Key) store.Write {
	return store.Write{Key: k, Unconditional: true, Delete: true}
}
