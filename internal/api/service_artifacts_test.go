package api

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/store/memory"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/artifact"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func digestOf(b []byte) string {
	sum := sha256.Sum256(b)
	return "sha256:" + hex.EncodeToString(sum[:])
}

func (w *fixture) upload(h *fairleadv1.ArtifactHeader, body []byte) error {
	s, _ := w.services.UploadArtifact(w.ctx)
	// CloseAndReceive returns the cause of any Send error.
	_ = s.Send(&fairleadv1.UploadArtifactRequest{Part: &fairleadv1.UploadArtifactRequest_Header{Header: h}})
	for len(body) > 0 {
		n := min(len(body), 1000)
		_ = s.Send(&fairleadv1.UploadArtifactRequest{Part: &fairleadv1.UploadArtifactRequest_Chunk{Chunk: body[:n]}})
		body = body[n:]
	}
	_, err := s.CloseAndReceive()
	return errcode.FromConnect(err)
}

func (w *fixture) hasArtifact(digest string) bool {
	w.t.Helper()
	r, err := w.services.HasArtifact(w.ctx, &fairleadv1.HasArtifactRequest{Digest: digest})
	if err != nil {
		w.t.Fatal(err)
	}
	return r.Present
}

func TestUploadArtifact_DuplicateIsReadFully(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		body := bytes.Repeat([]byte("artifact"), 2<<20) // exceeds the socket buffers
		w.api.Artifacts.MaxSize = int64(len(body))
		h := &fairleadv1.ArtifactHeader{Digest: digestOf(body), Size: int64(len(body))}
		for range 3 {
			s, _ := w.services.UploadArtifact(w.ctx)
			err := s.Send(&fairleadv1.UploadArtifactRequest{Part: &fairleadv1.UploadArtifactRequest_Header{Header: h}})
			for rest := body; len(rest) > 0 && err == nil; rest = rest[64<<10:] {
				err = s.Send(&fairleadv1.UploadArtifactRequest{Part: &fairleadv1.UploadArtifactRequest_Chunk{Chunk: rest[:64<<10]}})
			}
			if err != nil {
				t.Fatalf("Send: %v", err)
			}
			if _, err := s.CloseAndReceive(); err != nil {
				t.Fatal(err)
			}
		}
	})
}

func TestUploadArtifact_IsAtomic(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		body := bytes.Repeat([]byte("artifact"), 5000)
		digest, size := digestOf(body), int64(len(body))
		for name, c := range map[string]struct {
			h    *fairleadv1.ArtifactHeader
			body []byte
		}{
			"other bytes":    {&fairleadv1.ArtifactHeader{Digest: digest, Size: size}, append([]byte("X"), body[1:]...)},
			"fewer bytes":    {&fairleadv1.ArtifactHeader{Digest: digest, Size: size}, body[1:]},
			"more bytes":     {&fairleadv1.ArtifactHeader{Digest: digest, Size: size - 1}, body},
			"too large":      {&fairleadv1.ArtifactHeader{Digest: digest, Size: 2 << 20}, body},
			"no digest":      {&fairleadv1.ArtifactHeader{Size: size}, body},
			"path as digest": {&fairleadv1.ArtifactHeader{Digest: "sha256:../../etc", Size: size}, body},
		} {
			if err := w.upload(c.h, c.body); !errors.Is(err, errcode.Invalid) {
				t.Errorf("%s: got %v", name, err)
			}
		}
		if w.hasArtifact(digest) || len(w.bucket.blobs) != 0 {
			t.Fatal("a rejected upload was stored")
		}
		for range 2 { // uploads are idempotent
			if err := w.upload(&fairleadv1.ArtifactHeader{Digest: digest, Size: size}, body); err != nil {
				t.Fatal(err)
			}
		}
		if !w.hasArtifact(digest) || !bytes.Equal(w.bucket.blobs[artifact.BlobName(digest)].body, body) {
			t.Error("the stored artifact differs from the upload")
		}
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", Template: &fairleadv1.Template{Command: []string{"./x"}, Artifact: digest}})
	})
}

func TestCollectArtifacts_DeletesUnusedAfterGrace(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		var digests []string
		for i := range 4 {
			body := bytes.Repeat([]byte{byte(i)}, 10)
			digests = append(digests, digestOf(body))
			if err := w.upload(&fairleadv1.ArtifactHeader{Digest: digests[i], Size: 10}, body); err != nil {
				t.Fatal(err)
			}
		}
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", Template: &fairleadv1.Template{Command: []string{"./x"}, Artifact: digests[0]}})
		w.put(service.KindRevision.Name, "hello-00009", service.Revision{Name: "hello-00009", Service: "hello", Template: workload.Template{Artifact: digests[1]}})

		if c, err := w.api.Artifacts.Collect(w.ctx, time.Hour); c.Deleted != 0 || err != nil {
			t.Errorf("Collect within the grace period = %+v, %v", c, err)
		}
		later := time.Now().Add(2 * time.Hour)
		w.api.Artifacts.Now = func() time.Time { return later }
		if !w.hasArtifact(digests[2]) { // HasArtifact restarts the grace period
			t.Fatal("the artifact is missing")
		}
		if c, err := w.api.Artifacts.Collect(w.ctx, time.Hour); c != (artifact.CollectResult{Deleted: 1, FreedBytes: 10, RemainingBytes: 30, UsedBytes: 20}) || err != nil {
			t.Errorf("%+v, %v", c, err)
		}
		for i, want := range []bool{true, true, true, false} {
			if got := w.hasArtifact(digests[i]); got != want {
				t.Errorf("artifact %d: present = %v", i, got)
			}
		}
	})
}

func TestCollectArtifacts_StopsOnUnreadableRecord(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		if err := w.upload(&fairleadv1.ArtifactHeader{Digest: digestOf([]byte("x")), Size: 1}, []byte("x")); err != nil {
			t.Fatal(err)
		}
		w.put(service.KindDesired.Name, "broken", []string{"no object"})
		later := time.Now().Add(2 * time.Hour)
		w.api.Artifacts.Now = func() time.Time { return later }
		if c, err := w.api.Artifacts.Collect(w.ctx, time.Hour); c.Deleted != 0 || err == nil {
			t.Errorf("%+v, %v", c, err)
		}
	})
}

func TestCollectArtifacts_OldestUnusedFirstOverLimit(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		var digests []string
		for i := range 5 {
			body := bytes.Repeat([]byte{byte(i)}, 10)
			digests = append(digests, digestOf(body))
			if err := w.upload(&fairleadv1.ArtifactHeader{Digest: digests[i], Size: 10}, body); err != nil {
				t.Fatal(err)
			}
		}
		// A revision references the oldest artifact, so the size limit does not apply to it.
		w.put(service.KindRevision.Name, "hello-00009", service.Revision{Name: "hello-00009", Service: "hello", State: service.RevisionRetired, Template: workload.Template{Artifact: digests[0]}})
		w.api.Artifacts.MaxTotalSize = 25
		collect := func(after time.Duration, want artifact.CollectResult) {
			t.Helper()
			now := time.Now().Add(after)
			w.api.Artifacts.Now = func() time.Time { return now }
			if c, err := w.api.Artifacts.Collect(w.ctx, time.Hour); c != want || err != nil {
				t.Errorf("%+v, %v; want %+v", c, err, want)
			}
		}
		collect(10*time.Second, artifact.CollectResult{RemainingBytes: 50, UsedBytes: 10}) // a deploy may be about to use them
		collect(2*time.Minute, artifact.CollectResult{Deleted: 3, FreedBytes: 30, DeletedEarly: 3, RemainingBytes: 20, UsedBytes: 10})
		for i, want := range []bool{true, false, false, false, true} {
			if got := w.hasArtifact(digests[i]); got != want {
				t.Errorf("artifact %d: present = %v", i, got)
			}
		}
		w.api.Artifacts.MaxTotalSize = 5
		collect(5*time.Minute, artifact.CollectResult{Deleted: 1, FreedBytes: 10, DeletedEarly: 1, RemainingBytes: 10, UsedBytes: 10})
		collect(8*time.Minute, artifact.CollectResult{RemainingBytes: 10, UsedBytes: 10})
	})
}

func TestCollectArtifacts_OldRevisionsReleaseTheirUploads(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	var digests []string
	var earlier []service.PastPrimary
	for i := range int32(8) {
		body := bytes.Repeat([]byte{byte(i)}, 6)
		digests = append(digests, digestOf(body))
		if err := w.upload(&fairleadv1.ArtifactHeader{Digest: digests[i], Size: 6}, body); err != nil {
			t.Fatal(err)
		}
		r := service.Revision{
			Name: workload.RevisionName("hello", i+1), Service: "hello", Number: i + 1, State: service.RevisionRetired,
			CreatedAt: time.Unix(int64(i), 0), Template: workload.Template{Command: []string{"./x"}, Artifact: digests[i]},
		}
		w.put(service.KindRevision.Name, r.Name, r)
		earlier = slices.Insert(earlier, 0, service.PastPrimary{Revision: r.Name})
	}
	w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", Template: &fairleadv1.Template{Command: []string{"./x"}, Artifact: digests[7]}})
	w.put(service.KindCatalog.Name, "hello", service.Catalog{
		Service: "hello", ObservedGeneration: 1, LastRevision: 8, Latest: "hello-00008", PastPrimaries: earlier[1:],
		Traffic: []service.TrafficShare{{Revision: "hello-00008", Percent: 100}},
	})
	later := time.Now().Add(2 * time.Minute)
	w.api.Artifacts.Now = func() time.Time { return later }
	collector := artifact.NewGarbageCollector(w.api.Artifacts, w.api.ReleaseUploads, prometheus.NewRegistry(), slog.New(slog.DiscardHandler))

	// The serving revision and the one that a rollback would choose stay, whatever the limit.
	for _, step := range []struct{ limit, kept, alerts int }{{0, 8, 0}, {48, 8, 0}, {20, 3, 0}, {5, 2, 1}, {12, 2, 0}} {
		w.api.Artifacts.MaxTotalSize = int64(step.limit)
		if err := collector.Maintain(w.ctx); err != nil {
			t.Fatal(err)
		}
		history, err := w.services.ListRevisions(w.ctx, &fairleadv1.ListRevisionsRequest{Service: "hello"})
		if err != nil || len(history.GetRevisions()) != step.kept || len(collector.Alerts()) != step.alerts {
			t.Errorf("%+v: %d revisions, the alerts %v, %v", step, len(history.GetRevisions()), collector.Alerts(), err)
		}
		for i, digest := range digests {
			if _, err := w.bucket.Stat(w.ctx, artifact.BlobName(digest)); (err == nil) != (i >= 8-step.kept) {
				t.Errorf("%+v: the upload of revision %d: %v", step, i+1, err)
			}
		}
	}
}
