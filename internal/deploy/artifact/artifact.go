// Package artifact stores uploaded executables, source archives and images, and deletes those that are
// no longer referenced.
package artifact

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"hash"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/deploy/sourcedir"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
)

const artifactPrefix = "artifacts/"

// BlobName returns an artifact's name in the bucket.
func BlobName(digest string) string { return artifactPrefix + digest }

// ErrCorrupt reports a stored artifact that does not match its digest.
var ErrCorrupt = errors.New("its content does not match its digest")

// Verify reads an artifact. It returns [ErrCorrupt] or [bucket.ErrNotFound] unless b holds an intact copy.
func Verify(ctx context.Context, b bucket.Bucket, digest string) error {
	content, _, err := b.Open(ctx, BlobName(digest))
	if err != nil {
		return err
	}
	defer content.Close()
	sum := sha256.New()
	if _, err := io.Copy(sum, bucket.ContextReader(ctx, content)); err != nil {
		return err
	}
	if "sha256:"+hex.EncodeToString(sum.Sum(nil)) != digest {
		return ErrCorrupt
	}
	return nil
}

// Store holds artifacts by digest. It is safe for concurrent use.
type Store struct {
	Records store.Store
	Bucket  bucket.Bucket
	Now     func() time.Time
	// MaxSize limits one artifact, in bytes.
	MaxSize int64
	// MaxTotalSize is the total, in bytes, above which unreferenced artifacts are deleted before their
	// grace period ends. Zero means no limit.
	MaxTotalSize int64

	gcMu          sync.RWMutex // held for writing by Collect
	lastRequested sync.Map     // digest to the time.Time of the last Has or Put
	uploadedBytes atomic.Int64 // since the garbage collector last asked
	verified      sync.Map     // digest to the bucket.Info of a copy that was intact
}

// PauseGC prevents the deletion of artifacts until resume is called. Call it before CheckUploaded,
// and resume once the record that refers to the artifact is committed.
func (s *Store) PauseGC() (resume func()) {
	s.gcMu.RLock()
	return s.gcMu.RUnlock
}

// CheckUploaded returns an error unless t's artifacts are stored, and its source archive is valid and
// contains the paths that t refers to.
func (s *Store) CheckUploaded(ctx context.Context, t workload.Template) error {
	for _, digest := range t.Artifacts() {
		if err := workload.CheckDigest(digest); err != nil {
			return err
		}
		if _, err := s.Bucket.Stat(ctx, BlobName(digest)); err != nil {
			return explainAbsence(t, digest, err)
		}
	}
	if t.Source == "" {
		return nil
	}
	read := func(digest string, consume func(io.Reader) error) error { return s.read(ctx, t, digest, consume) }
	return read(t.Source, func(source io.Reader) error {
		return sourcedir.Read(source, read, func(archive io.Reader) error {
			index, err := sourcedir.Scan(ctx, archive)
			if err != nil {
				return err
			}
			return index.CheckPaths(t.Dir, t.SourceCommand())
		})
	})
}

// Has reports whether an artifact is stored intact, and if so postpones its garbage collection.
func (s *Store) Has(ctx context.Context, digest string) (bool, error) {
	if err := workload.CheckDigest(digest); err != nil {
		return false, err
	}
	defer s.PauseGC()()
	if err := s.checkScope(ctx, digest); errors.Is(err, bucket.ErrNotFound) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	err := Verify(ctx, s.Bucket, digest)
	if errors.Is(err, bucket.ErrNotFound) || errors.Is(err, ErrCorrupt) {
		s.verified.Delete(digest)
		return false, nil
	}
	if err == nil {
		s.lastRequested.Store(digest, s.Now())
		s.markVerified(ctx, digest)
	}
	return err == nil, err
}

// Put stores content if it has the given digest and size. It replaces a corrupt copy.
func (s *Store) Put(ctx context.Context, digest string, size int64, content io.Reader) error {
	if err := workload.CheckDigest(digest); err != nil {
		return err
	}
	if size < 0 || size > s.MaxSize {
		return errcode.New(errcode.Invalid, "", "invalid artifact size: %d bytes (maximum %d)", size, s.MaxSize)
	}
	s.lastRequested.Store(digest, s.Now())
	in := &verifyingReader{content: content, digest: digest, remaining: size, sum: sha256.New()}
	corrupt := errors.Is(Verify(ctx, s.Bucket, digest), ErrCorrupt)
	_, err := s.Bucket.Put(ctx, BlobName(digest), in, !corrupt)
	if errors.Is(err, bucket.ErrExists) {
		_, err = io.Copy(io.Discard, in) // the sender must still prove that it has the content
	} else if err == nil {
		s.uploadedBytes.Add(size)
		s.markVerified(ctx, digest)
	}
	if err != nil {
		// An HTTP/1.1 client may never read a response that precedes the end of its request.
		_, _ = io.CopyN(io.Discard, content, in.remaining+1)
		return err
	}
	return s.addToScope(ctx, digest)
}

// verifyingReader returns an error instead of io.EOF on a size or digest mismatch, which makes the
// bucket discard the upload.
type verifyingReader struct {
	content   io.Reader
	digest    string
	remaining int64 // bytes still expected
	sum       hash.Hash
}

func (v *verifyingReader) Read(p []byte) (int, error) {
	const hint = "the file may have changed during the upload; deploy again once it is fully written"
	n, err := v.content.Read(p)
	v.sum.Write(p[:n])
	switch v.remaining -= int64(n); {
	case v.remaining < 0:
		return 0, errcode.New(errcode.Invalid, hint, "the upload is larger than its declared size")
	case err != io.EOF:
		return n, err
	case v.remaining > 0:
		return 0, errcode.New(errcode.Invalid, hint, "the upload is %d bytes smaller than its declared size", v.remaining)
	}
	if got := "sha256:" + hex.EncodeToString(v.sum.Sum(nil)); got != v.digest {
		return 0, errcode.New(errcode.Invalid, hint, "the upload has digest %s, expected %s", got, v.digest)
	}
	return n, io.EOF
}

// Authorize returns an error unless host is assigned a revision that uses the artifact.
func (s *Store) Authorize(ctx context.Context, host, digest string) error {
	if err := workload.CheckDigest(digest); err != nil {
		return err
	}
	revisions, err := state.WorkloadRevisions(ctx, s.Records, "")
	if err != nil {
		return err
	}
	for _, r := range revisions {
		if slices.Contains(r.Template.Artifacts(), digest) && r.AssignedTo(host) {
			return nil
		}
	}
	return errcode.New(errcode.Forbidden, "", "host %s has no assignment that uses artifact %s", host, digest)
}
