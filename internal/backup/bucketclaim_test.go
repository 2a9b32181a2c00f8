package backup

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/bucket/dir"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

func newStore(t *testing.T) store.Store {
	s := memory.New(memory.Options{}).Open()
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// flakyBucket fails to open blobs while down is set.
type flakyBucket struct {
	bucket.Bucket
	down bool
}

func newBucket(t *testing.T) *flakyBucket {
	b, err := dir.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = b.Close() })
	return &flakyBucket{Bucket: b}
}

func (b *flakyBucket) Open(ctx context.Context, name string) (io.ReadCloser, bucket.Info, error) {
	if b.down {
		return nil, bucket.Info{}, errcode.Unavailable
	}
	return b.Bucket.Open(ctx, name)
}

func TestClaim(t *testing.T) {
	first, second, empty := newStore(t), newStore(t), newStore(t)
	a, b, emptied := newBucket(t), newBucket(t), newBucket(t)
	for _, step := range []struct {
		name     string
		store    store.Store
		ca       string
		region   string
		location string
		bucket   bucket.Bucket // nil for a directory
		replace  bool
		want     errcode.Code
	}{
		{name: "directory", store: first, ca: "1"},
		{name: "move from a directory", store: first, ca: "1", location: "s3://a", bucket: a},
		{name: "second replica", store: first, ca: "1", location: "s3://a", bucket: a},
		{name: "replica with another bucket", store: first, ca: "1", location: "s3://b", bucket: b, want: errcode.Invalid},
		{name: "replica with a directory", store: first, ca: "1", want: errcode.Invalid},
		{name: "unrelated cluster", store: second, ca: "2", location: "s3://a", bucket: a, want: errcode.Invalid},
		{name: "same CA in another region", store: second, ca: "1", region: "eu", location: "s3://a", bucket: a, want: errcode.Invalid},
		{name: "the refusals changed nothing", store: second, ca: "2", location: "s3://b", bucket: b},
		{name: "new CA", store: first, ca: "3", location: "s3://a", bucket: a},
		{name: "lost store", store: empty, ca: "3", location: "s3://a", bucket: a},
		{name: "restored store", store: first, ca: "3", location: "s3://a", bucket: a},
		{name: "lost bucket", store: first, ca: "3", location: "s3://a", bucket: emptied},
		{name: "takeover", store: first, ca: "3", location: "s3://b", bucket: b, replace: true},
		{name: "restart after the takeover", store: first, ca: "3", location: "s3://b", bucket: b},
		{name: "previous owner", store: second, ca: "2", location: "s3://b", bucket: b, want: errcode.Invalid},
		{name: "move to a directory", store: first, ca: "3", replace: true},
		{name: "restart with the directory", store: first, ca: "3"},
	} {
		c := ClaimConfig{Store: step.store, Location: step.location, CAFingerprint: step.ca, Region: step.region, Replace: step.replace}
		err := CheckBucketLocation(t.Context(), c)
		if err == nil && step.bucket != nil {
			err = GuardBucket(step.bucket, c).Claim(t.Context())
		}
		if errcode.CodeOf(err) != step.want || err != nil && errcode.HintOf(err) == "" {
			t.Fatalf("%s: got %v, want the code %q", step.name, err, step.want)
		}
	}
}

func TestGuard_DeletesOnlyFromOwnBucket(t *testing.T) {
	ctx, shared := t.Context(), newBucket(t)
	cluster := func(ca string, replace bool) *ClaimedBucket {
		return GuardBucket(shared, ClaimConfig{Store: newStore(t), Location: "s3://a", CAFingerprint: ca, Replace: replace})
	}
	refused := func(when string, b *ClaimedBucket) {
		t.Helper()
		err := b.Delete(ctx, "artifact")
		if _, statErr := shared.Stat(ctx, "artifact"); !errors.Is(err, errcode.Unavailable) || statErr != nil {
			t.Fatalf("%s: Delete = %v, and then Stat = %v", when, err, statErr)
		}
	}
	owner, other, successor := cluster("1", true), cluster("2", false), cluster("3", true)
	if _, err := owner.Put(ctx, "artifact", strings.NewReader("x"), false); err != nil {
		t.Fatal(err)
	}
	shared.down = true
	refused("during an outage", other)
	shared.down = false
	refused("after the outage", other)
	if _, err := other.Put(ctx, "history", strings.NewReader("x"), false); err == nil {
		t.Error("another cluster wrote to the bucket")
	}
	if err := successor.Claim(ctx); err != nil {
		t.Fatal(err)
	}
	refused("after a takeover", owner)
	if err := successor.Delete(ctx, "artifact"); err != nil {
		t.Error(err)
	}
}
