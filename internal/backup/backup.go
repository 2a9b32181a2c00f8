// Package backup makes backups of a running region, and restores them while its control plane is
// stopped. Package backupfile defines the file. See docs/adr/0073.
package backup

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"filippo.io/age"
	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/control/auditlog"
	"github.com/fairlead-platform/fairlead/internal/control/keyring"
	"github.com/fairlead-platform/fairlead/internal/deploy/artifact"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// kindBackup holds the times of the latest backups.
var kindBackup = kind.New[record]("backup")

// The store records the latest backup that was started, confirmed and restored.
const (
	nameStarted   = "started"
	nameConfirmed = "confirmed"
	nameRestored  = "restored"
)

const (
	// scanTimeout limits how long a slow client can keep the database from reusing space.
	scanTimeout   = 15 * time.Minute
	metricTimeout = time.Second
	maxClockSkew  = 5 * time.Minute
)

// record identifies a backup.
type record struct {
	ID string `json:"id"`
	// Attempt identifies one run of a restore.
	Attempt string `json:"attempt,omitempty"`
	// OwnHosts is that of the [Source] that started the backup.
	OwnHosts []string `json:"ownHosts,omitempty"`
}

// Source makes backups on any replica. It is safe for concurrent use.
type Source struct {
	Store           store.Store
	Scanner         store.Scanner // of the same store
	Bucket          bucket.Bucket
	CA              *identity.CA
	Keyring         *keyring.Keyring
	Region, Version string
	// OwnHosts lists the hosts that run in this process, and so are lost with it.
	OwnHosts []string

	lastSuccess atomic.Int64 // in Unix seconds, as last read from the store
}

// Create writes a backup to dst, encrypted for the recipient.
func (s *Source) Create(ctx context.Context, dst io.Writer, recipient age.Recipient, omitBucket bool) error {
	s.awaitVolumeRecords(ctx)
	id := ulid.Make()
	// This commit carries the call's audit record, so no key leaves the replica without one.
	if err := put(ctx, s.Store, nameStarted, record{ID: id.String(), OwnHosts: s.OwnHosts}); err != nil {
		return fmt.Errorf("cannot record the backup in the audit log: %w", err)
	}
	w, err := backupfile.NewWriter(dst, backupfile.Manifest{
		DataFormat: dataformat.Version, ID: id.String(), Time: id.Timestamp().UTC(), Region: s.Region, Version: s.Version,
		Engine: s.Store.Durability().Engine, Incarnation: s.Store.Incarnation(), BucketOmitted: omitBucket,
	}, recipient)
	if err != nil {
		return err
	}
	var trailer backupfile.Trailer
	artifacts := map[string]string{}
	if trailer.Sequence, err = s.copyDocuments(ctx, w, artifacts); err != nil {
		return fmt.Errorf("cannot copy the store: %w", err)
	}
	// The keys are read after the snapshot, so that they are at least as recent as its documents.
	secret, err := s.Keyring.Export(ctx)
	if err != nil {
		return err
	}
	if err := w.Keys(backupfile.Keys{CA: s.CA.Export(), Secret: secret}); err != nil {
		return err
	}
	if !omitBucket {
		if trailer.MissingArtifacts, err = s.copyBucket(ctx, w, artifacts); errors.Is(err, artifact.ErrCorrupt) {
			return errcode.New(errcode.NeedsOperator, "deploy the same program again, which replaces the artifact, or delete the artifact from the bucket; "+
				"until then, back up to another file with --no-bucket", "%w", err)
		} else if err != nil {
			return errcode.New(errcode.Unavailable, "check the bucket, or back up without it by using --no-bucket", "cannot copy the bucket: %w", err)
		}
	}
	return w.Finish(trailer)
}

// copyDocuments writes one snapshot, and maps each digest in it to a document that refers to it.
func (s *Source) copyDocuments(ctx context.Context, w *backupfile.Writer, artifacts map[string]string) (sequence uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, scanTimeout)
	defer cancel()
	return s.Scanner.Scan(ctx, func(d store.Document) error {
		for _, digest := range state.Artifacts(d) {
			artifacts[digest] = d.Name
		}
		return w.Document(backupfile.Document{Kind: d.Kind, Name: d.Name, Version: d.Version, Body: string(d.Body)})
	})
}

// copyBucket writes the artifacts and the audit log's segments. It returns the artifacts that it did
// not find, because one lost artifact must not prevent all backups. A corrupt one is an error,
// because the backup that this one would replace may hold the only intact copy.
func (s *Source) copyBucket(ctx context.Context, w *backupfile.Writer, artifacts map[string]string) (missing []string, err error) {
	for _, digest := range slices.Sorted(maps.Keys(artifacts)) {
		sum := sha256.New()
		switch err := s.copyBlob(ctx, w, artifact.BlobName(digest), sum); {
		case errors.Is(err, bucket.ErrNotFound):
			missing = append(missing, digest)
		case err != nil:
			return nil, err
		case fmt.Sprintf("sha256:%x", sum.Sum(nil)) != digest:
			return nil, fmt.Errorf("the bucket's copy of %s, which %s uses, is damaged: %w", artifact.BlobName(digest), artifacts[digest], artifact.ErrCorrupt)
		}
	}
	segments, err := s.Bucket.List(ctx, auditlog.Prefix, "")
	if err != nil {
		return nil, err
	}
	for _, segment := range segments {
		if err := s.copyBlob(ctx, w, segment.Name, io.Discard); err != nil && !errors.Is(err, bucket.ErrNotFound) {
			return nil, err
		}
	}
	return missing, nil
}

// copyBlob writes a blob to w, and its content to sum.
func (s *Source) copyBlob(ctx context.Context, w *backupfile.Writer, name string, sum io.Writer) error {
	content, info, err := s.Bucket.Open(ctx, name)
	if err != nil {
		return err
	}
	defer content.Close()
	return w.Blob(name, info.Size, io.TeeReader(content, sum))
}

// Confirm records that the backup with this ID was saved and verified.
func (s *Source) Confirm(ctx context.Context, id string) error {
	parsed, err := ulid.ParseStrict(id)
	if err != nil || time.Until(parsed.Timestamp()) > maxClockSkew {
		return errcode.New(errcode.Invalid, "pass the id from the backup's manifest", "%q is not the ID of a backup", id)
	}
	return put(ctx, s.Store, nameConfirmed, record{ID: id})
}

// put writes a record even if the disk is full, when a backup is most likely to be needed.
func put(ctx context.Context, s store.Store, name string, r record) error {
	tx := records.Tx{Transaction: store.Transaction{Essential: true}}
	records.Overwrite(&tx, kindBackup, name, r)
	return tx.Commit(ctx, s)
}

// Collector returns the metric for the last successful backup. It keeps its value while the store is
// unavailable.
func (s *Source) Collector() prometheus.Collector {
	return telemetry.GaugeFunc(prometheus.GaugeOpts{
		Name: "fairlead_backup_last_success_timestamp_seconds",
		Help: "When the last backup that was saved and verified began, or 0 if there is none.",
	}, func() float64 {
		ctx, cancel := context.WithTimeout(context.Background(), metricTimeout)
		defer cancel()
		r, _, _, _ := records.Get(ctx, s.Store, kindBackup, nameConfirmed)
		if id, err := ulid.ParseStrict(r.ID); err == nil {
			s.lastSuccess.Store(id.Timestamp().Unix())
		}
		return float64(s.lastSuccess.Load())
	})
}
