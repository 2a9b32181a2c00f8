package backup

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/access/carotation"
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/backup/restore"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/artifact"
	"github.com/fairlead-platform/fairlead/internal/deploy/secret"
	"github.com/fairlead-platform/fairlead/internal/region/peering"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

// Reasons for which a restore is refused, besides those of package backupfile.
const (
	ReasonInUse       = "ControlPlaneRunning"
	ReasonOtherRegion = "OtherRegion"
	ReasonOtherCA     = "OtherCA"
	ReasonOtherKey    = "OtherSecretKey"
	ReasonNotEmpty    = "StoreNotEmpty"
	ReasonMalformed   = "MalformedDocument"
	// ReasonUnfinished means that the control plane cannot start, because a restore was interrupted.
	ReasonUnfinished = "RestoreUnfinished"
)

// maxStagedBytes limits the records that a restore holds in memory.
const maxStagedBytes = 16 << 20

// Refuse returns an [errcode.Invalid] error with a reason.
func Refuse(reason, hint, format string, args ...any) error {
	return errcode.New(errcode.Invalid, hint, format, args...).WithReason(reason)
}

// Target is the control plane that a backup is restored to.
type Target struct {
	Store store.Restorer
	// Shared means that Store is PostgreSQL, which several replicas may use.
	Shared               bool
	CADir, SecretKeyFile string
	// EndedTokensFile is that of this replica's [users.EndedTokens]. It need not exist.
	EndedTokensFile string
	// MarkerFile exists from the first change to the last. See [CheckFinished].
	MarkerFile string
	// Region, if set, must be the backup's region.
	Region string
	// Replace allows Store to have documents.
	Replace bool
	// Confirmed opens at once what would otherwise wait for [restore.Confirm].
	Confirmed bool
	Operator  string // for the audit log
}

// Restore is a verified backup.
type Restore struct {
	backupfile.Summary
	// Staged holds the records that tie a store to its region, CA, bucket and leader. Changes to them
	// are restored in place of the backup's records.
	Staged store.Store
	// Record, if the caller sets it, is added to the list of backups. The backup's store is from before it existed.
	Record *pb.BackupRecord

	inventory inventory
	file      *currentFormat
	ca        *identity.ImportedCA
	secretKey []byte
	content   *restore.Backup
	suspended []store.Document // restored in place of the backup's, like the staged records
	amended   []store.Write    // likewise
	malformed store.Key        // a document that is not JSON, if there is one

	highestSecretVersion int
}

// Verify reads a whole backup. It changes nothing.
func Verify(ctx context.Context, original *backupfile.File) (*Restore, error) {
	file, err := inCurrentFormat(ctx, original)
	if err != nil {
		return nil, err
	}
	r := &Restore{file: file, Staged: memory.Open(memory.Options{}), content: restore.NewBackup()}
	stagedBytes := 0
	r.Summary, err = file.Read(ctx, backupfile.Visitor{
		Document: func(d backupfile.Document) error {
			key, body := store.Key{Kind: d.Kind, Name: d.Name}, []byte(d.Body)
			if key.Validate() != nil || len(body) > store.MaxBodyBytes {
				return backupfile.Corrupt(fmt.Errorf("document %.100q has an invalid name or is too large", key))
			}
			if !json.Valid(body) { // SQLite can hold it, and the control plane reports it
				r.malformed = key
				return nil
			}
			r.highestSecretVersion = max(r.highestSecretVersion, secret.HighestVersion(store.Document{Key: key, Body: body}))
			r.content.Add(store.Document{Key: key, Version: d.Version, Body: body})
			r.inventory.add(key, body)
			if d.Kind != leader.Kind.Name {
				return nil
			}
			if stagedBytes += store.MaxNameBytes + len(body); stagedBytes > maxStagedBytes {
				return backupfile.Corrupt(fmt.Errorf("its %s records are too large", d.Kind))
			}
			_, err := r.Staged.Apply(ctx, store.Transaction{ID: rand.Text(), Writes: []store.Write{{Key: key, Body: body}}})
			return err
		},
		Keys: func(k backupfile.Keys) (err error) {
			r.secretKey = k.Secret
			r.ca, err = identity.ImportCA(k.CA)
			return err
		},
	})
	if err != nil {
		return nil, err
	}
	if stored, err := peering.RecordedRegion(ctx, r.Staged); err != nil || stored != r.Region {
		return nil, backupfile.Corrupt(errors.New("its manifest and its documents do not name the same region"))
	}
	r.OwnHosts, r.OtherHosts = r.inventory.started.OwnHosts, r.inventory.otherHosts()
	if r.suspended, r.Suspended, err = r.content.Suspend(time.Now().UTC()); err != nil {
		return nil, fmt.Errorf("cannot suspend the backup's jobs and tasks: %w", err)
	}
	return r, nil
}

// SecretKey returns the content of the backup's secret key file, if it has one.
func (r *Restore) SecretKey() []byte { return r.secretKey }

// Check returns an error if the backup must not be restored to t. It changes nothing.
func (r *Restore) Check(ctx context.Context, t Target) error {
	const otherCluster = "check --data, --store and --ca-dir; to discard that cluster, move its data away first"
	if t.Region != "" && t.Region != r.Region {
		return Refuse(ReasonOtherRegion, "choose a backup of that region", "the backup is of region %q, not %q", r.Region, t.Region)
	}
	// A store that is too damaged to name its region or CA is not empty, so it needs Replace.
	if current, err := peering.RecordedRegion(ctx, t.Store); err == nil && current != r.Region {
		return Refuse(ReasonOtherRegion, otherCluster, "the backup is of region %q, but the store belongs to region %q", r.Region, current)
	}
	if current, err := carotation.RecordedCA(ctx, t.Store); t.Shared && err == nil && current != "" && current != r.CA {
		return Refuse(ReasonOtherCA, otherCluster, "the backup's CA began with root %s, but the store's began with %s", r.CA, current)
	}
	if err := r.ca.CheckDir(t.CADir); err != nil {
		return Refuse(ReasonOtherCA, otherCluster, "cannot restore CA %s: %w", r.Roots[0], err)
	}
	if err := r.checkSecretKey(t.SecretKeyFile); err != nil {
		return Refuse(ReasonOtherKey, "move that file away, or choose another with --secret-key-file", "cannot restore the secret key: %w", err)
	}
	if t.Shared && r.malformed != (store.Key{}) {
		return Refuse(ReasonMalformed, "restore to SQLite, repair or delete the record, and make a new backup",
			"PostgreSQL cannot store %s, which is not valid JSON", r.malformed)
	}
	if !t.Store.Empty() && !t.Replace && !r.committed(ctx, t) {
		return Refuse(ReasonNotEmpty, "to discard every change since the backup, pass --replace", "the store is not empty")
	}
	return nil
}

func (r *Restore) checkSecretKey(path string) error {
	if len(r.secretKey) == 0 {
		return nil
	}
	current, err := os.ReadFile(path)
	if err == nil && !bytes.Equal(bytes.TrimSpace(current), bytes.TrimSpace(r.secretKey)) {
		return fmt.Errorf("%s holds a different key", path)
	}
	return fsutil.IgnoreNotExist(err)
}

// committed reports whether a restore of this backup was interrupted after it had replaced the store.
func (r *Restore) committed(ctx context.Context, t Target) bool {
	marker, _ := os.ReadFile(t.MarkerFile)
	doc, err := t.Store.Get(ctx, store.Key{Kind: kindBackup.Name, Name: nameRestored})
	var restored record
	return err == nil && bytes.Equal(doc.Body, marker) && json.Unmarshal(marker, &restored) == nil && restored.ID == r.ID
}

// Apply restores the backup to t, which must have passed Check, and to b. It adds to the bucket and the
// key files without overwriting anything but corrupt artifacts, and replaces the store last. It can be
// repeated.
func (r *Restore) Apply(ctx context.Context, t Target, b bucket.Bucket) error {
	if t.Replace || !r.committed(ctx, t) {
		if err := r.apply(ctx, t, b); err != nil {
			if _, statErr := os.Stat(t.MarkerFile); errors.Is(statErr, os.ErrNotExist) { // it is written first
				return fmt.Errorf("cannot begin the restore, so nothing was changed: %w", err)
			}
			return fmt.Errorf("the restore is incomplete, and must be run again: %w", err)
		}
	}
	return errors.Join(os.Remove(t.MarkerFile), fsutil.SyncDir(filepath.Dir(t.MarkerFile)))
}

func (r *Restore) apply(ctx context.Context, t Target, b bucket.Bucket) error {
	attempt := record{ID: r.ID, Attempt: rand.Text()}
	marker, _ := json.Marshal(attempt) // cannot fail
	if err := fsutil.WriteFile(t.MarkerFile, marker); err != nil {
		return err
	}
	r.removeTemporaryFiles(t)
	if err := r.installKeys(t); err != nil {
		return err
	}
	if err := r.copyBlobs(ctx, b); err != nil {
		return err
	}
	if err := r.amend(ctx, t, b); err != nil {
		return err
	}
	if err := r.stage(ctx, t, attempt); err != nil {
		return err
	}
	// The incarnation and the versions are kept, because gateways compare their route tables with them.
	return t.Store.Replace(ctx, store.Snapshot{
		Incarnation: r.Incarnation, Sequence: r.Sequence,
		Documents: func(put func(store.Document) error) error { return r.copyDocuments(ctx, put) },
	})
}

// removeTemporaryFiles tries to delete the copies of keys that a killed restore has left behind.
func (r *Restore) removeTemporaryFiles(t Target) {
	remove := func(dir string, match func(path string) bool) {
		names, _ := fs.Glob(os.DirFS(dir), fsutil.TempPattern)
		for _, name := range names {
			if path := filepath.Join(dir, name); match(path) {
				_ = os.Remove(path)
			}
		}
	}
	remove(t.CADir, func(string) bool { return true })
	// Roles that are still running may write to the secret key's directory.
	remove(filepath.Dir(t.SecretKeyFile), func(path string) bool {
		content, _ := os.ReadFile(path)
		return len(content) > 0 && bytes.HasPrefix(r.secretKey, content)
	})
}

func (r *Restore) installKeys(t Target) error {
	if err := r.ca.Install(t.CADir); err != nil {
		return err
	}
	if _, err := os.Stat(t.SecretKeyFile); len(r.secretKey) == 0 || !errors.Is(err, fs.ErrNotExist) {
		return nil // Check has compared it
	}
	if err := os.MkdirAll(filepath.Dir(t.SecretKeyFile), 0o700); err != nil {
		return err
	}
	return fsutil.WriteFile(t.SecretKeyFile, r.secretKey)
}

func (r *Restore) copyBlobs(ctx context.Context, b bucket.Bucket) error {
	if r.Artifacts+r.AuditSegments == 0 {
		return nil
	}
	_, err := r.file.Read(ctx, backupfile.Visitor{Blob: func(name string, content io.Reader) error {
		var err error
		if digest, ok := strings.CutPrefix(name, artifact.BlobName("")); ok {
			err = artifact.Verify(ctx, b, digest)
		} else { // an audit segment is never replaced, because damage to it is evidence
			_, err = b.Stat(ctx, name)
		}
		if absent := errors.Is(err, bucket.ErrNotFound); absent || errors.Is(err, artifact.ErrCorrupt) {
			_, err = b.Put(ctx, name, content, absent)
		}
		return err
	}})
	return err
}

// amend gathers what has survived since the backup, and decides on the changes to its documents.
func (r *Restore) amend(ctx context.Context, t Target, b bucket.Bucket) error {
	backupEpoch, epoch, err := leader.PrepareRestore(ctx, r.Staged, t.Store)
	if err != nil {
		return err
	}
	r.content.ID, r.content.Time = r.ID, r.Time
	r.content.Version = view.Version{Incarnation: r.Incarnation, Epoch: backupEpoch, Counter: r.Sequence}
	survivors, err := restore.Gather(ctx, r.content, t.Store, b, t.EndedTokensFile)
	if err != nil {
		return err
	}
	result := r.content.Amend(survivors, restore.Options{Epoch: epoch, Confirmed: t.Confirmed, Now: time.Now().UTC()})
	r.amended, r.Kept, r.Waiting, r.Trusted = result.Writes, result.Kept, result.Waiting, result.Trusted
	if r.Record.GetId() == r.ID {
		r.amended = append(r.amended, historyWrites(r.inventory.history, r.Record, nil)...)
	}
	if names, _ := t.Store.Names(ctx, leader.Kind.Name); len(names) > 0 {
		return nil // it has any later rotation
	}
	return r.listRoots(t.CADir, survivors.RootRetired)
}

// listRoots adds the roots that the CA directory trusts to r.Trusted. retired says that one was retired after the backup.
func (r *Restore) listRoots(dir string, retired bool) error {
	ca, err := identity.OpenCA(dir, identity.CAOptions{Shared: true})
	if err != nil {
		return err
	}
	roots, oldest := ca.Roots(), 0
	if roots.Phase() == identity.Reissuing {
		oldest = 1
	}
	for i, root := range roots.Trusted {
		r.Trusted = append(r.Trusted, backupfile.Trust{
			Kind: backupfile.TrustedRoot, Name: credential.Fingerprint(root), Retired: retired && i == oldest && roots.Version == r.ca.Version,
		})
	}
	return ca.Close()
}

// stage writes the records that a restore adds or changes.
func (r *Restore) stage(ctx context.Context, t Target, attempt record) error {
	if err := secret.PrepareRestore(ctx, r.Staged, r.highestSecretVersion, time.Since(r.Time)); err != nil {
		return err
	}
	var rotation records.Tx
	carotation.KeepLaterRotation(ctx, t.Store, r.ca, &rotation)
	if err := rotation.Commit(ctx, r.Staged); err != nil {
		return err
	}
	// A backup of SQLite names no CA, and a replica without the CA directory would create another.
	if t.Shared {
		if err := carotation.RecordCA(ctx, r.Staged, r.CA); err != nil {
			return err
		}
	}
	if err := put(ctx, r.Staged, nameConfirmed, record{ID: r.ID}); err != nil {
		return err
	}
	request, _ := json.Marshal(map[string]any{"backupTime": r.Time, "sequence": r.Sequence, "replaced": !t.Store.Empty(), "confirmed": t.Confirmed}) // cannot fail
	ctx, end := audit.NewRecorder(r.Staged, nil).Begin(ctx, audit.Record{
		Actor: audit.Actor(identity.Operator, t.Operator), Address: "local", Action: "RestoreBackup", Object: r.ID, Request: request,
	}, false)
	err := put(ctx, audit.Store{Store: r.Staged}, nameRestored, attempt)
	end(err)
	return err
}

// copyDocuments passes the staged documents to put, and all others from the backup.
func (r *Restore) copyDocuments(ctx context.Context, put func(store.Document) error) error {
	staged, _, err := r.Staged.List(ctx, store.Query{})
	if err != nil {
		return err
	}
	replaced := map[store.Key]bool{}
	for _, w := range r.amended {
		replaced[w.Key] = true
		if !w.Delete {
			staged = append(staged, store.Document{Key: w.Key, Body: w.Body})
		}
	}
	for _, d := range slices.Concat(staged, r.suspended) {
		// They count as part of the backup's last commit. A later number may be one that a gateway has seen.
		replaced[d.Key], d.Version = true, r.Sequence
		if err := put(d); err != nil {
			return err
		}
	}
	errDone := errors.New("all documents were read")
	_, err = r.file.Read(ctx, backupfile.Visitor{
		Document: func(d backupfile.Document) error {
			key := store.Key{Kind: d.Kind, Name: d.Name}
			if replaced[key] {
				return nil
			}
			return put(store.Document{Key: key, Version: d.Version, Body: []byte(d.Body)})
		},
		Keys: func(backupfile.Keys) error { return errDone },
	})
	if errors.Is(err, errDone) {
		return nil
	}
	return err
}

// CheckFinished returns an error if the [Target.MarkerFile] at path exists. A control plane that started
// then could have the keys and an empty store, and would delete the restored artifacts.
func CheckFinished(path string) error {
	if _, err := os.Stat(path); err != nil {
		return fsutil.IgnoreNotExist(err)
	}
	return Refuse(ReasonUnfinished, "run the same `fairlead cluster restore` command again; to abandon the restore, delete "+path,
		"cannot start the control plane: a restore did not finish")
}
