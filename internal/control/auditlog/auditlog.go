// Package auditlog moves audit records from the store into hash-chained segments in the bucket, and
// lists and verifies them.
//
// A segment's name contains the hash of its content, and its content names the previous segment. The
// name of the newest segment, which the store holds, therefore covers the whole log.
package auditlog

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// headKind holds the head of the chain of segments.
var headKind = kind.New[head]("audit-chain")

const (
	headName         = "head"
	defaultRetention = (5*365 + 2) * 24 * time.Hour
	bucketTimeout    = 20 * time.Second // for one segment or one directory
	storePage        = 1000
)

// Config configures a Log. Store and Bucket are required.
type Config struct {
	Store    store.Store
	Bucket   bucket.Bucket
	Recorder *audit.Recorder
	// Retention is how long segments are locked. The default is five years. They are never deleted.
	Retention time.Duration
	Logger    *slog.Logger
}

// Log is the audit log of a cluster. Any replica can read it. It is safe for concurrent use.
type Log struct {
	*Sealer
	bucket bucket.Bucket // not shared with the Sealer, which hung reads must not delay
}

// New returns a Log. The caller must give its [Sealer] to the elector.
func New(cfg Config) *Log {
	cfg.Retention = cmp.Or(cfg.Retention, defaultRetention)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	cfg.Recorder = cmp.Or(cfg.Recorder, audit.NewRecorder(cfg.Store, cfg.Logger))
	sealer := &Sealer{
		cfg: cfg, bucket: bucket.Bounded(cfg.Bucket), requests: make(chan chan error),
		backlog: &backlog{changed: make(chan struct{}, 1)},
	}
	return &Log{Sealer: sealer, bucket: bucket.Bounded(cfg.Bucket)}
}

// head is the stored end of the chain.
type head struct {
	// Segment is the name of the newest segment, or empty if there is none.
	Segment string `json:"segment,omitempty"`
	// Unwritten is that segment's content, until it is known to be in the bucket.
	Unwritten []byte `json:"unwritten,omitempty"`
	// Resumed lists the times that the head was moved forward since the last segment was sealed.
	Resumed []resumption `json:"resumed,omitempty"`

	version uint64
}

// resumption records that the bucket had newer segments than the store, as it does after a restore.
type resumption struct {
	Time time.Time `json:"time"`
	From uint64    `json:"from"`
	To   uint64    `json:"to"`
}

func readHead(ctx context.Context, s store.Store) (head, error) {
	h, version, _, err := records.Get(ctx, s, headKind, headName)
	h.version = version
	return h, err
}

// scanStore passes the unsealed records whose names sort after the given one to visit, in pages.
func scanStore(ctx context.Context, s store.Store, after string, visit func([]store.Document)) error {
	for {
		docs, _, err := s.List(ctx, store.Query{Kind: audit.Kind.Name, After: after, Limit: storePage})
		if err != nil {
			return err
		}
		if visit(docs); len(docs) < storePage {
			return nil
		}
		after = docs[len(docs)-1].Name
	}
}
