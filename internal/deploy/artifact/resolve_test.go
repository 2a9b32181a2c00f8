package artifact

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/bucket/dir"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestStore_ListsComeFromTheUploads(t *testing.T) {
	blobs, err := dir.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer blobs.Close()
	s, ctx := &Store{Bucket: blobs, Now: time.Now, MaxSize: 1 << 20}, t.Context()
	var all []string
	put := func(format string, args ...any) string {
		content := fmt.Sprintf(format, args...)
		digest := fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(content)))
		if err := s.Put(ctx, digest, int64(len(content)), strings.NewReader(content)); err != nil {
			t.Fatal(err)
		}
		all = append(all, digest)
		return digest
	}
	layer := put("layer")
	manifest := put(`{"config":{"digest":%q},"layers":[{"digest":%q}]}`, put(`{"rootfs":{"diff_ids":[%q]}}`, layer), layer)
	forged := []string{"sha256:" + strings.Repeat("f", 64)}
	got, err := s.Resolve(ctx, workload.Template{
		Source: put(`{"sourceParts":[%q],"size":4}`, put("part")), SourceParts: forged,
		Sidecars: []workload.Sidecar{{Container: workload.Container{Image: workload.UploadedImage(manifest), Blobs: forged}}},
	})
	if err != nil || !slices.Equal(distinct(got.Artifacts()), distinct(all)) {
		t.Errorf("got %v, %v; want %v", got.Artifacts(), err, all)
	}

	if _, err := blobs.Put(ctx, BlobName(layer), strings.NewReader("damaged"), false); err != nil {
		t.Fatal(err)
	}
	if missing, err := s.Missing(ctx, append(all, forged...)); err != nil || !slices.Equal(missing, []string{layer, forged[0]}) {
		t.Errorf("Missing = %v, %v", missing, err)
	}
}
