//go:build cloud

package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
	"github.com/fairlead-platform/fairlead/internal/testutil/s3test"
)

func TestAudit_ObjectLock(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	check := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	server, w, ctx, name := s3test.Start(t), newFixture(t), t.Context(), aws.String("prod")
	url := server.CreateBucket(t, *name, true)
	up := w.up("--bucket", url)
	for _, queue := range []string{"a", "b", "c"} {
		w.must("set", "queue/"+queue)
		eventually(t, "the record is sealed", func() bool { return strings.Contains(w.must("cluster", "audit", "verify").stdout, "sealed:    0") })
	}

	t.Log("the leader is killed while S3 does not respond")
	resume := server.Suspend(t)
	w.must("set", "queue/d")
	w.start("cluster", "audit", "verify") // begins to seal
	w.must("delete", "queue/d")
	if out := w.must("cluster", "audit", "list", "--limit", "1").stdout; !strings.Contains(out, "DeleteResource") {
		t.Errorf("the newest record is not listed during the outage:\n%s", out)
	}
	up.kill()
	resume()
	w.up("--bucket", url)
	eventually(t, "the records are sealed", func() bool { return strings.Contains(w.must("cluster", "audit", "verify").stdout, "sealed:    0") })

	list, err := server.Client.ListObjectVersions(ctx, &s3.ListObjectVersionsInput{Bucket: name, Prefix: aws.String("audit/")})
	check(nil, err)
	segments := list.Versions
	head, err := server.Client.HeadObject(ctx, &s3.HeadObjectInput{Bucket: name, Key: segments[0].Key})
	if check(nil, err); head.ObjectLockMode != types.ObjectLockModeGovernance || head.ObjectLockRetainUntilDate.Before(time.Now().AddDate(5, 0, 0)) {
		t.Errorf("the segment's lock is %q until %v, want five years", head.ObjectLockMode, head.ObjectLockRetainUntilDate)
	}
	last := segments[len(segments)-1]
	erase := &s3.DeleteObjectInput{Bucket: name, Key: last.Key, VersionId: last.VersionId}
	if _, err := server.Client.DeleteObject(ctx, erase); err == nil {
		t.Error("a locked segment was deleted")
	}

	wantProblems := func(reason string, count int) {
		t.Helper()
		if r := w.run("cluster", "audit", "verify"); r.code != 1 || strings.Count(r.stdout, reason) != count {
			t.Errorf("cluster audit verify exited with %d, want 1 and %d times %s:\n%s", r.code, count, reason, r.all())
		}
	}
	check(server.Client.DeleteObject(ctx, &s3.DeleteObjectInput{Bucket: name, Key: segments[0].Key}))
	wantProblems("SegmentHidden", 1)
	check(server.Client.PutObject(ctx, &s3.PutObjectInput{Bucket: name, Key: segments[1].Key, Body: strings.NewReader("forged")}))
	wantProblems("SegmentHidden", 2)
	if out := w.must("cluster", "audit", "list").stdout; strings.Count(out, "ApplyResources") != 4 {
		t.Errorf("hidden records are not listed:\n%s", out)
	}
	erase.BypassGovernanceRetention = aws.Bool(true)
	check(server.Client.DeleteObject(ctx, erase))
	wantProblems("SegmentMissing", 1)
}
