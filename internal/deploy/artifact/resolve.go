package artifact

import (
	"bufio"
	"context"
	"errors"
	"io"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/deploy/sourcedir"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Resolve returns t with the parts of its source directory and the blobs of its uploaded images. These lists
// decide what is kept and what hosts may fetch, so they come from the uploads and never from the client.
func (s *Store) Resolve(ctx context.Context, t workload.Template) (workload.Template, error) {
	t = t.WithoutUploadLists()
	if t.Source != "" {
		err := s.read(ctx, t, t.Source, func(r io.Reader) error {
			parts, err := sourcedir.ReadParts(bufio.NewReader(r))
			t.SourceParts = distinct(parts.Digests)
			return err
		})
		if err != nil {
			return t, err
		}
	}
	containers := []*workload.Container{&t.Container}
	for i := range t.Sidecars {
		containers = append(containers, &t.Sidecars[i].Container)
	}
	for _, c := range containers {
		if !c.IsUploaded() {
			continue
		}
		if _, c.Digest, _ = strings.Cut(c.Image, "@"); c.Digest == "" {
			return t, errcode.New(errcode.Invalid, "use --build, or add the digest of an uploaded image", "image %s has no digest", c.Image)
		}
		manifest, _, err := image.ReadUploaded(c.Digest, func(digest string) (io.ReadCloser, error) { return s.open(ctx, t, digest) })
		if err != nil {
			return t, err
		}
		c.Blobs = []string{manifest.Config.Digest.String()}
		for _, layer := range manifest.Layers {
			c.Blobs = append(c.Blobs, layer.Digest.String())
		}
		c.Blobs = distinct(c.Blobs)
	}
	for _, digest := range t.Artifacts() {
		if err := s.checkScope(ctx, digest); err != nil {
			return t, explainAbsence(t, digest, err)
		}
	}
	return t, nil
}

// InspectImage returns the digest and settings of the uploaded image of t's main container.
func (s *Store) InspectImage(ctx context.Context, t workload.Template) (digest string, _ image.Settings, _ error) {
	_, digest, _ = strings.Cut(t.Container.Image, "@")
	_, config, err := image.ReadUploaded(digest, func(digest string) (io.ReadCloser, error) { return s.open(ctx, t, digest) })
	return digest, image.SettingsOf(config.Config), err
}

func distinct(digests []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(digests)))
}

// open returns the content of an artifact that t uses.
func (s *Store) open(ctx context.Context, t workload.Template, digest string) (io.ReadCloser, error) {
	if err := workload.CheckDigest(digest); err != nil {
		return nil, err
	}
	if err := s.checkScope(ctx, digest); err != nil {
		return nil, explainAbsence(t, digest, err)
	}
	content, _, err := s.Bucket.Open(ctx, BlobName(digest))
	return content, explainAbsence(t, digest, err)
}

func (s *Store) read(ctx context.Context, t workload.Template, digest string, consume func(io.Reader) error) error {
	content, err := s.open(ctx, t, digest)
	if err != nil {
		return err
	}
	defer content.Close()
	return consume(content)
}

func explainAbsence(t workload.Template, digest string, err error) error {
	if errors.Is(err, bucket.ErrNotFound) {
		return errcode.New(errcode.Invalid, "use `"+t.Kind.Command("deploy")+"` with the program or image to upload it",
			"artifact %s has not been uploaded", digest)
	}
	return err
}

// Missing returns the digests for which [Store.Has] would report false. Most layers and source parts are
// asked about at every deploy, so it reads an artifact only if it has changed since this process verified it.
func (s *Store) Missing(ctx context.Context, digests []string) (missing []string, _ error) {
	for _, digest := range digests {
		if s.isUnchanged(ctx, digest) {
			continue
		}
		if present, err := s.Has(ctx, digest); err != nil {
			return nil, err
		} else if !present {
			missing = append(missing, digest)
		}
	}
	return missing, nil
}

// isUnchanged reports whether an artifact is as it was when verified, and if so postpones its garbage collection.
func (s *Store) isUnchanged(ctx context.Context, digest string) bool {
	known, ok := s.verified.Load(digest)
	if !ok || s.checkScope(ctx, digest) != nil {
		return false
	}
	defer s.PauseGC()()
	now, err := s.Bucket.Stat(ctx, BlobName(digest))
	if then := known.(bucket.Info); err != nil || now.Size != then.Size || !now.Modified.Equal(then.Modified) {
		return false
	}
	s.lastRequested.Store(digest, s.Now())
	return true
}

// markVerified records that the stored copy of an artifact is intact.
func (s *Store) markVerified(ctx context.Context, digest string) {
	if info, err := s.Bucket.Stat(ctx, BlobName(digest)); err == nil {
		s.verified.Store(digest, info)
	}
}
