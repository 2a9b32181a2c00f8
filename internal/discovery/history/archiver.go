package history

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	ArchiveInterval = 20 * time.Second
	CollectEvery    = 3 // archive intervals between cleanups of deleted services
	// Once a record is older than ArchiveAfterTicks seconds, all those older than ArchiveMinAgeTicks
	// are archived with it, so that a quiet service has few archive files.
	ArchiveAfterTicks  = 24 * 3600
	ArchiveMinAgeTicks = 12 * 3600
	// MaxStoredPolicyChanges is the number of policy changes per service that stay in the store.
	MaxStoredPolicyChanges = 50
	archiveTrimInterval    = 6 * time.Hour
)

// Retention of evidence in the bucket.
const (
	trimEvery              = 600           // seconds
	evidenceRetentionTicks = 7 * 24 * 3600 // seconds
	maxEvidenceBytes       = 1 << 30
)

// Archiver moves old health records and evidence to the bucket in the background, so that a slow
// bucket does not delay health decisions. All exported fields are required.
type Archiver struct {
	Store      store.Store
	Archive    Archive
	Writer     *Writer
	Evidence   *evidence.Archive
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

// trackWrite calls write and records its result for Outage. It counts as failing until it returns.
func (a *Archiver) trackWrite(write func() error) error {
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

// collectOrphans archives the records and deletes the settings of services that no longer exist. To
// spare a service that is being created, it acts only on those that were also missing in before, the
// previous call's result. It returns the services that are missing now.
func (a *Archiver) collectOrphans(ctx context.Context, before map[string][]store.Write) map[string][]store.Write {
	orphans := a.Orphans(a.Writer.services())
	for name, deletes := range orphans {
		if before[name] == nil {
			continue
		}
		err := a.archiveAll(ctx, name)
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
	tick := time.NewTicker(ArchiveInterval)
	defer tick.Stop()
	var trimmed time.Time
	var orphans map[string][]store.Write
	for round := 1; ; round++ {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		err := a.archiveRound(ctx)
		if round%CollectEvery == 0 {
			orphans = a.collectOrphans(ctx, orphans)
		}
		if now := a.Now(); now.Sub(trimmed) >= archiveTrimInterval {
			trimmed = now
			err = errors.Join(err, a.Archive.Trim(ctx, now))
		}
		if err != nil && ctx.Err() == nil {
			a.Log.Warn("cannot archive history; it remains in the store", "error", err)
		}
	}
}

// archiveRound moves transitions and policy changes beyond the store's limits to the bucket.
func (a *Archiver) archiveRound(ctx context.Context) error {
	now := a.Tick()
	var all []error
	for _, name := range a.Writer.services() {
		if excess := a.Writer.archivable(name, now, a.Registered); len(excess) > 0 {
			all = append(all, a.archive(ctx, name, excess))
		}
	}
	policies, err := a.policyChanges(ctx)
	all = append(all, err)
	for name, keys := range policies {
		if n := len(keys) - MaxStoredPolicyChanges; n > 0 {
			all = append(all, a.archive(ctx, name, keys[:n]))
		}
	}
	return errors.Join(all...)
}

// policyChanges returns the stored policy changes by service, oldest first.
func (a *Archiver) policyChanges(ctx context.Context) (map[string][]entry, error) {
	docs, _, err := a.Store.List(ctx, store.Query{Kind: KindPolicyChange})
	if err != nil {
		return nil, fmt.Errorf("cannot read policy changes: %w", err)
	}
	out := map[string][]entry{}
	for _, d := range docs {
		name := d.Name[:max(strings.LastIndexByte(d.Name, '.'), 0)]
		out[name] = append(out[name], entry{key: d.Key})
	}
	return out, nil
}

// archive copies a service's records to the bucket and then deletes them from the store.
func (a *Archiver) archive(ctx context.Context, name string, all []entry) error {
	docs := make([]ArchivedDocument, 0, len(all))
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
		if json.Unmarshal(d.Body, &dated) != nil {
			continue // leave corrupt records for an operator to inspect
		}
		docs = append(docs, ArchivedDocument{Kind: d.Kind, Name: d.Name, Incarnation: a.Epoch().Incarnation, At: dated.At, Body: d.Body})
		writes = append(writes, store.Write{Key: d.Key, Expect: d.Version, Delete: true})
	}
	if len(docs) == 0 {
		a.Writer.markDeleted(all)
		return nil
	}
	if err := a.Writer.commit(ctx, nil); err != nil { // verifies leadership
		return err
	}
	if err := a.trackWrite(func() error { return a.Archive.Write(ctx, name, docs, a.Now()) }); err != nil {
		return err
	}
	if err := a.Writer.commit(ctx, writes); err != nil {
		return fmt.Errorf("cannot delete archived records from the store: %w", err)
	}
	a.Writer.markDeleted(all)
	return nil
}

// archiveAll archives every record of a deleted service.
func (a *Archiver) archiveAll(ctx context.Context, name string) error {
	all := a.Writer.entries(name)
	policies, err := a.policyChanges(ctx)
	if err != nil {
		return err
	}
	all = append(all, policies[name]...)
	for batch := range slices.Chunk(all, maxWritesPerCommit) {
		if err := a.archive(ctx, name, batch); err != nil {
			return err
		}
	}
	return nil
}

// RunEvidence writes buffered evidence to the bucket on each signal from full and when ctx is done.
// It also deletes old evidence.
func (a *Archiver) RunEvidence(ctx context.Context, full <-chan struct{}) {
	for written := 0; ; written++ {
		select {
		case <-ctx.Done():
			last, cancel := context.WithTimeout(context.WithoutCancel(ctx), FinalWriteTimeout)
			defer cancel()
			a.flushEvidence(last)
			return
		case <-full:
		}
		a.flushEvidence(ctx)
		if written%(trimEvery/evidence.FlushEvery) == 0 {
			now := a.Tick()
			if err := a.Evidence.Trim(ctx, now-evidenceRetentionTicks, maxEvidenceBytes); err != nil && ctx.Err() == nil {
				a.Log.Warn("cannot delete old health data", "error", err)
			}
		}
	}
}

// flushEvidence writes the buffered health evidence to the bucket. It verifies leadership first, to
// avoid overwriting a newer leader's file.
func (a *Archiver) flushEvidence(ctx context.Context) {
	err := a.Writer.commit(ctx, nil)
	if err == nil {
		err = a.trackWrite(func() error { return a.Evidence.Flush(ctx) })
	}
	if err != nil {
		a.Log.Warn("cannot write health data to the storage bucket", "error", err)
	}
}
