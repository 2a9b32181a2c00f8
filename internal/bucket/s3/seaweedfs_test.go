//go:build cloud

package s3_test

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	sdk "github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/bucket/buckettest"
	"github.com/fairlead-platform/fairlead/internal/bucket/s3"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
	"github.com/fairlead-platform/fairlead/internal/testutil/s3test"
)

func TestSeaweedFS(t *testing.T) {
	if !netns.Enter(t) {
		return
	}
	server := s3test.Start(t)
	server.CreateBucket(t, "plain", false)
	server.CreateBucket(t, "locked", true)
	for _, name := range []string{"plain", "locked"} {
		t.Run("Conformance_"+name, func(t *testing.T) {
			n := 0
			buckettest.Run(t, func(t *testing.T) bucket.Bucket {
				n++
				return open(t, server.URL(fmt.Sprintf("%s/suite/%d", name, n)), s3.LockAuto)
			})
		})
		t.Run("LargeBlob_"+name, func(t *testing.T) { testLargeBlob(t, server, name) })
		t.Run("DeleteFreesSpace_"+name, func(t *testing.T) { testDeleteFreesSpace(t, server, name) })
		t.Run("Paging_"+name, func(t *testing.T) { testPaging(t, server, name) })
	}
	t.Run("LockModes", func(t *testing.T) { testLockModes(t, server) })
	t.Run("Tampering", func(t *testing.T) { testTampering(t, server) })
	t.Run("Check", func(t *testing.T) { testCheck(t, server) })
}

func must[T any](value T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
}

func open(t *testing.T, url string, lock s3.LockMode) *s3.Bucket {
	t.Helper()
	return must(s3.New(t.Context(), must(s3.ParseURL(url))(t), lock))(t)
}

func read(t *testing.T, b bucket.Bucket, name string) []byte {
	t.Helper()
	r, _, err := b.Open(t.Context(), name)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	return must(io.ReadAll(r))(t)
}

func testLargeBlob(t *testing.T, server *s3test.Server, name string) {
	b := open(t, server.URL(name+"/large"), s3.LockAuto)
	content := func(size int64) io.Reader { return io.LimitReader(rand.NewChaCha8([32]byte{}), size) }
	for _, size := range []int64{8 << 20, 70<<20 + 1} {
		blob := fmt.Sprint(size)
		info := must(b.Put(t.Context(), blob, content(size), true))(t)
		if want := must(io.ReadAll(content(size)))(t); info.Size != size || sha256.Sum256(read(t, b, blob)) != sha256.Sum256(want) {
			t.Errorf("a blob of %d bytes was changed: %+v", size, info)
		}
		if _, err := b.Put(t.Context(), blob, content(9<<20), true); !errors.Is(err, bucket.ErrExists) {
			t.Errorf("second Put = %v, want ErrExists", err)
		}
	}
	_, err := b.Put(t.Context(), "cut", io.MultiReader(content(9<<20), iotest.ErrReader(io.ErrUnexpectedEOF)), true)
	if _, statErr := b.Stat(t.Context(), "cut"); !errors.Is(err, io.ErrUnexpectedEOF) || !errors.Is(statErr, bucket.ErrNotFound) {
		t.Errorf("interrupted Put = %v, then Stat = %v; want the read error and no blob", err, statErr)
	}
	if left := must(server.Client.ListMultipartUploads(t.Context(), &sdk.ListMultipartUploadsInput{Bucket: &name}))(t); len(left.Uploads) > 0 {
		t.Errorf("%d failed uploads were not aborted", len(left.Uploads))
	}
}

func testDeleteFreesSpace(t *testing.T, server *s3test.Server, name string) {
	b := open(t, server.URL(name+"/free"), s3.LockAuto)
	must(b.Put(t.Context(), "blob", strings.NewReader("first"), false))(t)
	must(server.Client.DeleteObject(t.Context(), &sdk.DeleteObjectInput{Bucket: &name, Key: aws.String("free/blob")}))(t)
	for range 2 {
		must(b.Put(t.Context(), "blob", strings.NewReader("again"), false))(t)
	}
	must(0, b.Delete(t.Context(), "blob"))(t)
	left := must(server.Client.ListObjectVersions(t.Context(), &sdk.ListObjectVersionsInput{Bucket: &name, Prefix: aws.String("free/blob")}))(t)
	if len(left.Versions)+len(left.DeleteMarkers) > 0 {
		t.Errorf("Delete left %d versions and %d delete markers", len(left.Versions), len(left.DeleteMarkers))
	}
}

func testPaging(t *testing.T, server *s3test.Server, name string) {
	const count = 1010 // a page has 1,000
	b := open(t, server.URL(name+"/paging"), s3.LockAuto)
	for i := range count {
		must(b.Put(t.Context(), fmt.Sprintf("e/%04d", i), strings.NewReader(""), false))(t)
	}
	for after, want := range map[string]int{"": count, "e/0002x": count - 3, "e/1000": 9} {
		if list := must(b.List(t.Context(), "e/", after))(t); len(list) != want {
			t.Errorf("List after %q returned %d blobs, want %d", after, len(list), want)
		}
	}
}

func testLockModes(t *testing.T, server *s3test.Server) {
	history := bucket.WithRetention("history", time.Now().AddDate(0, 0, 30))
	until, _ := bucket.RetainedUntil(history)
	for lock, want := range map[s3.LockMode]types.ObjectLockMode{
		s3.LockAuto: "GOVERNANCE", s3.LockGovernance: "GOVERNANCE", s3.LockCompliance: "COMPLIANCE", s3.LockOff: "",
	} {
		b := open(t, server.URL("locked/"+string(lock)), lock)
		for name, content := range map[string][]byte{history: []byte("x"), "large/" + history: make([]byte, 9<<20)} {
			must(b.Put(t.Context(), name, bytes.NewReader(content), true))(t)
			in := &sdk.HeadObjectInput{Bucket: aws.String("locked"), Key: aws.String(string(lock) + "/" + name)}
			head := must(server.Client.HeadObject(t.Context(), in))(t)
			if head.ObjectLockMode != want || want != "" && !aws.ToTime(head.ObjectLockRetainUntilDate).Equal(until) {
				t.Errorf("%s: %s has lock %q until %v, want %q until %v", lock, name, head.ObjectLockMode, head.ObjectLockRetainUntilDate, want, until)
			}
			_, err := server.Client.DeleteObject(t.Context(), &sdk.DeleteObjectInput{Bucket: in.Bucket, Key: in.Key, VersionId: head.VersionId})
			if (err == nil) != (want == "") {
				t.Errorf("%s: deleting the version of %s returned %v", lock, name, err)
			}
		}
	}
}

func testTampering(t *testing.T, server *s3test.Server) {
	b := open(t, server.URL("locked/tamper"), s3.LockAuto)
	name := bucket.WithRetention("history/web/1", time.Now().AddDate(1, 0, 0))
	in, key := aws.String("locked"), aws.String("tamper/"+name)
	must(b.Put(t.Context(), name, strings.NewReader("original"), true))(t)
	for _, step := range []string{"overwrite", "delete", "overwrite", "delete"} {
		if step == "delete" {
			must(server.Client.DeleteObject(t.Context(), &sdk.DeleteObjectInput{Bucket: in, Key: key}))(t)
		} else {
			must(server.Client.PutObject(t.Context(), &sdk.PutObjectInput{Bucket: in, Key: key, Body: strings.NewReader("forged")}))(t)
		}
		list, content := must(b.List(t.Context(), "history/", ""))(t), string(read(t, b, name))
		if len(list) != 1 || list[0].Size != int64(len("original")) || content != "original" {
			t.Errorf("after %s: List = %v and content = %q, want the original", step, list, content)
		}
		if _, err := b.Put(t.Context(), name, strings.NewReader("again"), true); !errors.Is(err, bucket.ErrExists) {
			t.Errorf("after %s: Put = %v, want ErrExists", step, err)
		}
	}
}

func testCheck(t *testing.T, server *s3test.Server) {
	server.CreateBucket(t, "default-retention", true)
	must(server.Client.PutObjectLockConfiguration(t.Context(), &sdk.PutObjectLockConfigurationInput{
		Bucket: aws.String("default-retention"),
		ObjectLockConfiguration: &types.ObjectLockConfiguration{ObjectLockEnabled: "Enabled", Rule: &types.ObjectLockRule{
			DefaultRetention: &types.DefaultRetention{Mode: "GOVERNANCE", Days: aws.Int32(1)},
		}},
	}))(t)
	for name, c := range map[string]struct {
		url  string
		lock s3.LockMode
		env  []string // names and values
		want remote.Reason
	}{
		"plain":             {},
		"locked":            {url: server.URL("locked"), lock: s3.LockCompliance},
		"locked again":      {url: server.URL("locked")},
		"endpoint variable": {url: "s3://plain", env: []string{"AWS_ENDPOINT_URL_S3", strings.Replace(server.Endpoint, "127.0.0.1", "localhost", 1)}},
		"no region":         {env: []string{"AWS_REGION", ""}},
		"missing bucket":    {url: server.URL("missing"), want: remote.NotFound},
		"wrong secret":      {env: []string{"AWS_SECRET_ACCESS_KEY", "wrong"}, want: remote.CredentialsInvalid},
		"unknown key":       {env: []string{"AWS_ACCESS_KEY_ID", "unknown"}, want: remote.CredentialsInvalid},
		"no credentials":    {env: []string{"AWS_ACCESS_KEY_ID", "", "AWS_SECRET_ACCESS_KEY", ""}, want: remote.CredentialsInvalid},
		"read-only user":    {env: []string{"AWS_ACCESS_KEY_ID", s3test.ReadOnlyAccessKey}, want: remote.PermissionDenied},
		"no Object Lock":    {lock: s3.LockGovernance, want: remote.Misconfigured},
		"default retention": {url: server.URL("default-retention"), want: remote.Misconfigured},
		"unreachable":       {url: "s3://plain?endpoint=http://127.0.0.1:1", env: []string{"AWS_MAX_ATTEMPTS", "1"}, want: remote.Unreachable},
	} {
		t.Run(name, func(t *testing.T) {
			for i := 0; i < len(c.env); i += 2 {
				t.Setenv(c.env[i], c.env[i+1])
			}
			err := open(t, cmp.Or(c.url, server.URL("plain")), c.lock).Check(t.Context())
			t.Logf("%v; %s", err, errcode.HintOf(err))
			if reason, _ := remote.Describe(err); (err == nil) != (c.want == "") || err != nil && reason != c.want {
				t.Errorf("Check = %v (%s), want %q", err, reason, c.want)
			}
		})
	}
}
