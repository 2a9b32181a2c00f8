package artifact

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/bucket/dir"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

func TestStore_SourceArchives(t *testing.T) {
	ctx := t.Context()
	expect := func(what string, got, want error) {
		t.Helper()
		if !errors.Is(got, want) {
			t.Fatalf("%s: got %v, want %v", what, got, want)
		}
	}
	blobs, err := dir.Open(t.TempDir())
	expect("open", err, nil)
	defer blobs.Close()
	s := &Store{Records: memory.Open(memory.Options{}), Bucket: blobs, Now: time.Now, MaxSize: 1 << 20}
	upload := func(file string) workload.Template {
		var archive bytes.Buffer
		expect("pack", tar.NewWriter(&archive).WriteHeader(&tar.Header{Name: file}), nil)
		template := workload.Template{Source: fmt.Sprintf("sha256:%x", sha256.Sum256(archive.Bytes()))}
		size, half := int64(archive.Len()), bytes.NewReader(archive.Bytes()[:archive.Len()/2])
		expect("interrupted upload", s.Put(ctx, template.Source, size, half), errcode.Invalid)
		expect("missing archive", s.CheckUploaded(ctx, template), errcode.Invalid)
		expect("upload", s.Put(ctx, template.Source, size, &archive), nil)
		return template
	}
	valid := upload("app.py")
	_, err = blobs.Put(ctx, BlobName(valid.Source), strings.NewReader("damaged"), false)
	expect("damage", err, nil)
	if has, err := s.Has(ctx, valid.Source); has || err != nil {
		t.Errorf("Has = %v, %v for a corrupt artifact", has, err)
	}
	var again bytes.Buffer
	expect("pack", tar.NewWriter(&again).WriteHeader(&tar.Header{Name: "app.py"}), nil)
	expect("second upload", s.Put(ctx, valid.Source, int64(again.Len()), &again), nil)
	expect("repaired archive", Verify(ctx, blobs, valid.Source), nil)
	expect("escaping archive", s.CheckUploaded(ctx, upload("../app.py")), errcode.Invalid)

	var tx records.Tx
	records.Put(&tx, service.KindRevision, "web-00001", 0, service.Revision{Template: valid, Slots: []service.Slot{{Host: "h1"}}})
	expect("commit", tx.Commit(ctx, s.Records), nil)
	expect("assigned host", s.Authorize(ctx, "h1", valid.Source), nil)
	expect("other host", s.Authorize(ctx, "h2", valid.Source), errcode.Forbidden)

	s.Now = func() time.Time { return time.Now().Add(2 * GracePeriod) }
	if result, err := s.Collect(ctx, GracePeriod); err != nil || result.Deleted != 1 {
		t.Errorf("Collect = %+v, %v; want one deletion", result, err)
	}
	expect("referenced archive", s.CheckUploaded(ctx, valid), nil)
}
