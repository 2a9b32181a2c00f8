package history

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	ArchiveInterval     = 20 * time.Second
	IntervalsPerCleanup = 3 // number of ArchiveIntervals between cleanups of deleted services
	// When a service has a record older than ArchiveTriggerAgeSeconds, all its records older than
	// ArchiveBatchAgeSeconds are archived together. This avoids many small files.
	ArchiveTriggerAgeSeconds = 24 * 3600
	ArchiveBatchAgeSeconds   = 12 * 3600
	// MaxStoredPolicyChanges is the number of policy changes per service that stay in the store.
	MaxStoredPolicyChanges = 50
	archiveTrimInterval    = 6 * time.Hour // how often expired archive files are deleted
)

const (
	evidenceTrimIntervalSeconds = 600
	// evidenceTrimTimeout limits how long deletions delay writes, for example after the retention was
	// reduced. The next cleanup continues them.
	evidenceTrimTimeout = time.Minute
)

// Default retention periods.
const (
	DefaultHistoryRetention  = (5*365 + 2) * 24 * time.Hour // five years, including leap days
	DefaultEvidenceRetention = 7 * 24 * time.Hour
)

// Retention limits the history and evidence in the bucket.
type Retention struct {
	History          time.Duration // zero means DefaultHistoryRetention
	Evidence         time.Duration // zero means DefaultEvidenceRetention
	MaxEvidenceBytes int64         // zero means no limit
}

// WithDefaults replaces zero periods with their defaults.
func (r Retention) WithDefaults() Retention {
	r.History, r.Evidence = cmp.Or(r.History, DefaultHistoryRetention), cmp.Or(r.Evidence, DefaultEvidenceRetention)
	return r
}

// Archiver moves old health records and evidence to the bucket in the background, so that a slow
// bucket does not delay health decisions. All exported fields are required.
type Archiver struct {
	Store      store.Store
	Archive    Archive
	Writer     *Writer
	Evidence   *evidence.Archive
	Retention  Retention
	Log        *slog.Logger
	Epoch      func() view.Epoch
	Now        func() time.Time
	Tick       func() int64                         // returns the current tick
	Registered func(service string) map[uint32]bool // returns the numeric IDs of a service's instances; nil if unknown
	// Orphans finds deleted services that still have records or settings in the store. It maps each
	// service's name to the writes that would delete its settings.
	Orphans func(servicesWithRecords []string) map[string][]store.Write

	// Tracked separately, because locked history needs a permission that evidence does not.
	historyWrites, evidenceWrites writeTracker
}

// BucketOutage returns how long writes to the bucket have been failing, and the last error.
func (a *Archiver) BucketOutage() (time.Duration, error) {
	d, err := a.evidenceWrites.outage()
	if longer, historyErr := a.historyWrites.outage(); longer > d {
		return longer, historyErr
	}
	return d, err
}

// writeTracker records for how long one kind of write to the bucket has been failing.
type writeTracker struct {
	mu           sync.Mutex
	failingSince time.Time // zero while the bucket accepts writes
	failure      error
}

func (w *writeTracker) outage() (time.Duration, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.failingSince.IsZero() {
		return 0, nil
	}
	return time.Since(w.failingSince), w.failure
}

// track calls write and records whether it succeeded.
func (w *writeTracker) track(write func() error) error {
	w.mu.Lock()
	if w.failingSince.IsZero() {
		w.failingSince, w.failure = time.Now(), errors.New("no response") // in case the write hangs
	}
	w.mu.Unlock()
	err := write()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.failure = err; err == nil {
		w.failingSince = time.Time{}
	}
	return err
}

// cleanUpOrphans archives the records and deletes the settings of services that no longer exist. It
// returns the result of [Archiver.Orphans], which the next call must receive as previousOrphans.
func (a *Archiver) cleanUpOrphans(ctx context.Context, previousOrphans map[string][]store.Write) map[string][]store.Write {
	orphans := a.Orphans(a.Writer.Index.serviceNames())
	for name, deletes := range orphans {
		if previousOrphans[name] == nil { // first seen now, so it may be a service that is being created
			continue
		}
		// An orchestrator's service still exists while it is scaled to zero, and a static one may have
		// just been declared again.
		if owner, err := ownership.Owner(ctx, a.Store, name); err != nil || owner == ownership.Orchestrator || owner == ownership.Static ||
			owner == ownership.Sources {
			continue
		}
		policies, err := a.policyChanges(ctx)
		if err == nil {
			err = a.archive(ctx, name, append(a.Writer.Index.keys(name), policies[name]...))
		}
		if err == nil {
			err = a.deleteSettings(ctx, name, deletes)
		}
		if err != nil {
			a.Log.Warn("cannot delete the records of a removed service", "service", name, "error", err)
		}
	}
	return orphans
}

// RunHistoryArchiver periodically moves old verdict and policy changes to the bucket until ctx ends.
func (a *Archiver) RunHistoryArchiver(ctx context.Context) {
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
		err := a.archiveExcess(ctx)
		if round%IntervalsPerCleanup == 0 {
			orphans = a.cleanUpOrphans(ctx, orphans)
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

// archiveExcess archives the verdict and policy changes that are too old or too many for the store.
func (a *Archiver) archiveExcess(ctx context.Context) error {
	now, names := a.Tick(), a.Writer.Index.serviceNames()
	limit := min(MaxStoredTransitions, maxRegionTransitions/max(len(names), 1))
	var errs []error
	for _, name := range names {
		errs = append(errs, a.archive(ctx, name, a.Writer.Index.archivable(name, limit, now, a.Registered)))
	}
	policies, err := a.policyChanges(ctx)
	errs = append(errs, err)
	for name, keys := range policies {
		if n := len(keys) - MaxStoredPolicyChanges; n > 0 {
			errs = append(errs, a.archive(ctx, name, keys[:min(n, maxWritesPerCommit)]))
		}
	}
	return errors.Join(errs...)
}

// policyChanges returns the stored policy changes by service, oldest first.
func (a *Archiver) policyChanges(ctx context.Context) (map[string][]store.Key, error) {
	docs, _, err := a.Store.List(ctx, store.Query{Kind: KindPolicyChange.Name})
	if err != nil {
		return nil, fmt.Errorf("cannot read policy changes: %w", err)
	}
	out := map[string][]store.Key{}
	for _, d := range docs {
		name := d.Name[:max(strings.LastIndexByte(d.Name, '.'), 0)]
		out[name] = append(out[name], d.Key)
	}
	return out, nil
}

// archive copies a service's records to the bucket and then deletes them from the store.
func (a *Archiver) archive(ctx context.Context, service string, keys []store.Key) error {
	for batch := range slices.Chunk(keys, maxWritesPerCommit) {
		if err := a.moveBatch(ctx, service, batch); err != nil {
			return err
		}
		for _, key := range batch {
			a.Writer.Index.Remove(key)
		}
	}
	return nil
}

func (a *Archiver) moveBatch(ctx context.Context, service string, keys []store.Key) error {
	docs := make([]ArchivedDocument, 0, len(keys))
	writes := make([]store.Write, 0, len(keys))
	for _, key := range keys {
		d, err := a.Store.Get(ctx, key)
		if errors.Is(err, store.ErrNotFound) {
			continue
		}
		if err != nil {
			return fmt.Errorf("cannot read %s: %w", key, err)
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
		return nil
	}
	if err := a.Writer.commit(ctx, nil); err != nil { // verifies leadership
		return err
	}
	if err := a.historyWrites.track(func() error { return a.Archive.Write(ctx, service, docs, a.Now().Add(a.Retention.History)) }); err != nil {
		return err
	}
	if err := a.Writer.commit(ctx, writes); err != nil {
		return fmt.Errorf("cannot delete archived records from the store: %w", err)
	}
	return nil
}

// RunEvidenceFlusher writes buffered evidence to the bucket whenever flushDue is signaled, and a last
// time when ctx is done. It also deletes old evidence.
func (a *Archiver) RunEvidenceFlusher(ctx context.Context, flushDue <-chan struct{}) {
	for written := 0; ; written++ {
		select {
		case <-ctx.Done():
			last, cancel := context.WithTimeout(context.WithoutCancel(ctx), FinalWriteTimeout)
			defer cancel()
			a.flushEvidence(last)
			return
		case <-flushDue:
		}
		a.flushEvidence(ctx)
		if written%(evidenceTrimIntervalSeconds/evidence.TicksPerFlush) == 0 {
			a.trimEvidence(ctx)
		}
	}
}

func (a *Archiver) trimEvidence(ctx context.Context) {
	limited, cancel := context.WithTimeout(ctx, evidenceTrimTimeout)
	defer cancel()
	cutoff := a.Tick() - int64(a.Retention.Evidence/time.Second)
	if err := a.Evidence.Trim(limited, cutoff, a.Retention.MaxEvidenceBytes); err != nil && ctx.Err() == nil {
		a.Log.Warn("cannot delete old health data", "error", err)
	}
}

// flushEvidence writes the buffered health evidence to the bucket. It verifies leadership first, to
// avoid overwriting a newer leader's file.
func (a *Archiver) flushEvidence(ctx context.Context) {
	err := a.Writer.commit(ctx, nil)
	if err == nil {
		err = a.evidenceWrites.track(func() error { return a.Evidence.Flush(ctx) })
	}
	if err != nil {
		a.Log.Warn("cannot write health data to the storage bucket", "error", err)
	}
}

// deleteSettings commits deletes, unless the settings are kept for a service that has no instances now.
func (a *Archiver) deleteSettings(ctx context.Context, name string, deletes []store.Write) error {
	// The versions are read first, so that the settings of a service that takes the name meanwhile survive.
	var writes []store.Write
	for _, w := range deletes {
		if d, err := a.Store.Get(ctx, w.Key); err == nil {
			writes = append(writes, store.Write{Key: w.Key, Expect: d.Version, Delete: true})
		} else if !errors.Is(err, store.ErrNotFound) {
			return err
		}
	}
	if owner, err := ownership.Owner(ctx, a.Store, name); err != nil || owner != "" && owner != ownership.Lease || len(writes) == 0 {
		return err
	}
	declared := records.Key(ownership.KindDeclared, name)
	for _, key := range []store.Key{ownership.RegisteredSettingsKey(name), declared} {
		if _, err := a.Store.Get(ctx, key); !errors.Is(err, store.ErrNotFound) {
			return err
		}
	}
	return a.Writer.commit(ctx, writes)
}
