package history

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	SealEvery    = 20 * time.Second
	CollectEvery = 3 // rounds
	// What is older than SealAfter is sealed, together with all that is older
	// than SealWith, so that a quiet service has few parts. In ticks.
	SealAfter = 24 * 3600
	SealWith  = 12 * 3600
	// KeptPolicies of a service stay in the store, at least while it is there.
	KeptPolicies = 50
	trimHistory  = 6 * time.Hour
)

// Retention of evidence in the bucket.
const (
	trimEvery = 600           // ticks
	keptFor   = 7 * 24 * 3600 // ticks
	keptBytes = 1 << 30
)

// Archiver moves old records and evidence to the bucket outside the tick, so that a slow bucket
// delays no verdict. All exported fields are required.
type Archiver struct {
	Store      store.Store
	Archive    Archive
	Writer     *Writer
	Evidence   *evidence.Keeper
	Log        *slog.Logger
	Epoch      func() view.Epoch
	Now        func() time.Time
	Tick       func() int64         // returns the current tick
	Registered func(id string) bool // reports whether an instance is in the registry
	// Orphans returns the services that no longer exist but have records or settings, and for each
	// the writes that delete its settings. It is given the services that have records.
	Orphans func(services []string) map[string][]store.Write

	mu           sync.Mutex
	failingSince time.Time // zero while the bucket accepts writes
	failure      error
}

// Outage returns how long the bucket has not accepted a write, and the last error.
func (a *Archiver) Outage() (time.Duration, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.failingSince.IsZero() {
		return 0, nil
	}
	return time.Since(a.failingSince), a.failure
}

// toBucket tracks the result of a write. A write that hangs counts as failing from its start.
func (a *Archiver) toBucket(write func() error) error {
	a.mu.Lock()
	if a.failingSince.IsZero() {
		a.failingSince, a.failure = time.Now(), errors.New("no response")
	}
	a.mu.Unlock()
	err := write()
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.failure = err; err == nil {
		a.failingSince = time.Time{}
	}
	return err
}

// collect cleans up after services that are orphans for the second time in a row, which spares
// a service that is being created.
func (a *Archiver) collect(ctx context.Context, before map[string][]store.Write) map[string][]store.Write {
	orphans := a.Orphans(a.Writer.services())
	for name, deletes := range orphans {
		if before[name] == nil {
			continue
		}
		err := a.bury(ctx, name)
		if err == nil {
			err = a.Writer.commit(ctx, deletes)
		}
		if err != nil {
			a.Log.Warn("cannot delete the records of a removed service", "service", name, "error", err)
		}
	}
	return orphans
}

// RunRecords archives old records until ctx ends. A record is deleted from the store only after it
// is in the bucket.
func (a *Archiver) RunRecords(ctx context.Context) {
	tick := time.NewTicker(SealEvery)
	defer tick.Stop()
	var trimmed time.Time
	var unknown map[string][]store.Write
	for round := 1; ; round++ {
		select { // the end of the term, or time for a round
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		err := a.sealRound(ctx)
		if round%CollectEvery == 0 {
			unknown = a.collect(ctx, unknown)
		}
		if now := a.Now(); now.Sub(trimmed) >= trimHistory {
			trimmed = now
			err = errors.Join(err, a.Archive.Trim(ctx, now))
		}
		if err != nil && ctx.Err() == nil {
			a.Log.Warn("history stays in the store for now", "error", err)
		}
	}
}

func (a *Archiver) sealRound(ctx context.Context) error {
	now := a.Tick()
	var all []error
	for _, name := range a.Writer.services() {
		if over := a.Writer.beyond(name, now, a.Registered); len(over) > 0 {
			all = append(all, a.seal(ctx, name, over))
		}
	}
	policies, err := a.policies(ctx)
	all = append(all, err)
	for name, keys := range policies {
		if n := len(keys) - KeptPolicies; n > 0 {
			all = append(all, a.seal(ctx, name, keys[:n]))
		}
	}
	return errors.Join(all...)
}

// policies are the recorded changes of policies: :: service → records, oldest first.
func (a *Archiver) policies(ctx context.Context) (map[string][]entry, error) {
	docs, _, err := a.Store.List(ctx, store.Query{Kind: KindPolicy})
	if err != nil {
		return nil, fmt.Errorf("cannot read the recorded policies: %w", err)
	}
	out := map[string][]entry{}
	for _, d := range docs {
		name := d.Name[:max(strings.LastIndexByte(d.Name, '.'), 0)]
		out[name] = append(out[name], entry{key: d.Key})
	}
	return out, nil
}

// seal writes records of one service into the archive, and then erases them.
func (a *Archiver) seal(ctx context.Context, name string, all []entry) error {
	docs := make([]Sealed, 0, len(all))
	writes := make([]store.Write, 0, len(all))
	for _, e := range all {
		d, err := a.Store.Get(ctx, e.key)
		if errors.Is(err, store.ErrNotFound) {
			continue
		}
		if err != nil {
			return fmt.Errorf("cannot read %s: %w", e.key, err)
		}
		var dated struct {
			At time.Time `json:"at"`
		}
		if json.Unmarshal(d.Body, &dated) != nil || !json.Valid(d.Body) {
			continue // what cannot be read is left where a person can look at it
		}
		docs = append(docs, Sealed{Kind: d.Kind, Name: d.Name, Incarnation: a.Epoch().Incarnation, At: dated.At, Body: d.Body})
		writes = append(writes, store.Write{Key: d.Key, Expect: d.Version, Delete: true})
	}
	if len(docs) == 0 {
		a.Writer.gone(all)
		return nil
	}
	if err := a.Writer.commit(ctx, nil); err != nil { // another's to seal
		return err
	}
	if err := a.toBucket(func() error { return a.Archive.Seal(ctx, name, docs, a.Now()) }); err != nil {
		return err
	}
	if err := a.Writer.commit(ctx, writes); err != nil {
		return fmt.Errorf("cannot erase what was sealed: %w", err)
	}
	a.Writer.gone(all)
	return nil
}

// bury seals what a service that is no more left behind.
func (a *Archiver) bury(ctx context.Context, name string) error {
	all := a.Writer.of(name)
	policies, err := a.policies(ctx)
	if err != nil {
		return err
	}
	all = append(all, policies[name]...)
	for len(all) > 0 {
		n := min(len(all), mostWrites)
		if err := a.seal(ctx, name, all[:n]); err != nil {
			return err
		}
		all = all[n:]
	}
	return nil
}

// RunEvidence writes a segment on each signal from full and when ctx ends, and trims old segments.
func (a *Archiver) RunEvidence(ctx context.Context, full <-chan struct{}) {
	for written := 0; ; written++ {
		select { // the end of the term, or a full segment
		case <-ctx.Done():
			last, cancel := context.WithTimeout(context.WithoutCancel(ctx), FinalWriteTimeout)
			defer cancel()
			a.write(last)
			return
		case <-full:
		}
		a.write(ctx)
		if written%(trimEvery/evidence.FlushEvery) == 0 {
			now := a.Tick()
			if err := a.Evidence.Trim(ctx, now-keptFor, keptBytes); err != nil && ctx.Err() == nil {
				a.Log.Warn("cannot trim kept evidence", "error", err)
			}
		}
	}
}

// write writes a segment, if this control leads still: another's is not to be
// written over.
func (a *Archiver) write(ctx context.Context) {
	err := a.Writer.commit(ctx, nil)
	if err == nil {
		err = a.toBucket(func() error { return a.Evidence.Flush(ctx) })
	}
	if err != nil {
		a.Log.Warn("evidence is not kept yet", "error", err)
	}
}
