package s3

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	sdk "github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/bucket"
)

func TestParseURL(t *testing.T) {
	for url, want := range map[string]string{
		"s3://prod":                                             "s3://prod  false",
		"s3://prod/a/b/?region=eu-west-1":                       "s3://prod/a/b eu-west-1 false",
		"s3://prod?endpoint=http://minio:900":                   "s3://prod  true",
		"s3://prod?endpoint=https://s3.eu-west-1.amazonaws.com": "s3://prod  false",
		"s3://prod?endpoint=http://minio&path-style=false":      "s3://prod  false",
	} {
		l, err := ParseURL(url)
		if got := fmt.Sprint(l, " ", l.Region, " ", l.usePathStyle(l.Endpoint)); err != nil || got != want {
			t.Errorf("ParseURL(%s) = %q, %v; want %q", url, got, err, want)
		}
	}
	for _, url := range []string{
		"s3://", "s3:prod", "gs://prod", "s3://Prod", "s3://prod:9000", "s3://prod/a/../b", "s3://prod?regoin=x",
		"s3://prod?endpoint=minio", "s3://prod?path-style=maybe", "s3://key:hunter2@prod", "s3://key:hunter2/x@prod",
	} {
		if _, err := ParseURL(url); !IsURL(url) || !errors.Is(err, errcode.Invalid) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("ParseURL(%s) = %v, want an Invalid error without credentials", url, err)
		}
	}
}

func returning[In, Out any](out *Out, err error) operation[In, Out] {
	return func(context.Context, *In, ...func(*sdk.Options)) (*Out, error) { return out, err }
}

func TestVersions_RetainedBlobIsTheOldest(t *testing.T) {
	history := bucket.WithRetention("history", time.Now())
	version := func(key string, size int64, latest bool) types.ObjectVersion {
		return types.ObjectVersion{Key: &key, Size: &size, IsLatest: &latest, VersionId: aws.String(fmt.Sprint(size))}
	}
	var requested []string
	b := &Bucket{client: client{
		listVersions: returning[sdk.ListObjectVersionsInput](&sdk.ListObjectVersionsOutput{
			Versions: []types.ObjectVersion{
				version("deleted", 1, false), version(history, 3, false), version(history, 2, false), version("replaced", 5, true), version("replaced", 4, false),
			},
			DeleteMarkers: []types.DeleteMarkerEntry{{Key: aws.String("deleted")}, {Key: &history}},
		}, nil),
		get: func(_ context.Context, in *sdk.GetObjectInput, _ ...func(*sdk.Options)) (*sdk.GetObjectOutput, error) {
			return &sdk.GetObjectOutput{ContentLength: aws.Int64(2), Body: io.NopCloser(strings.NewReader(aws.ToString(in.VersionId)))}, nil
		},
		delete: func(_ context.Context, in *sdk.DeleteObjectInput, _ ...func(*sdk.Options)) (*sdk.DeleteObjectOutput, error) {
			requested = append(requested, aws.ToString(in.VersionId))
			return nil, nil
		},
	}}
	list, err := b.List(t.Context(), "", "")
	if want := []bucket.Info{{Name: history, Size: 2}, {Name: "replaced", Size: 5}}; err != nil || !slices.Equal(list, want) {
		t.Errorf("List = %v, %v; want %v", list, err, want)
	}
	r, _, err := b.Open(t.Context(), history)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if id, _ := io.ReadAll(r); string(id) != "2" {
		t.Errorf("Open read version %q, want the oldest", id)
	}
	if _, err := b.Put(t.Context(), history, strings.NewReader(""), false); !errors.Is(err, bucket.ErrExists) {
		t.Errorf("Put behind a delete marker = %v, want ErrExists", err)
	}
	if err := b.Delete(t.Context(), "replaced"); err != nil || !slices.Equal(requested, []string{"4", "5"}) {
		t.Errorf("Delete = %v and removed versions %v, want all of them, oldest first", err, requested)
	}
}

func TestLockMode(t *testing.T) {
	settings := func(rule *types.ObjectLockRule) operation[sdk.GetObjectLockConfigurationInput, sdk.GetObjectLockConfigurationOutput] {
		return returning[sdk.GetObjectLockConfigurationInput](&sdk.GetObjectLockConfigurationOutput{
			ObjectLockConfiguration: &types.ObjectLockConfiguration{ObjectLockEnabled: "Enabled", Rule: rule},
		}, nil)
	}
	buckets := []client{
		{getLockConfig: settings(nil)},
		{getLockConfig: returning[sdk.GetObjectLockConfigurationInput, sdk.GetObjectLockConfigurationOutput](nil, apiError("ObjectLockConfigurationNotFoundError"))},
		{getLockConfig: settings(&types.ObjectLockRule{DefaultRetention: &types.DefaultRetention{}})},
	}
	for lock, want := range map[LockMode][]types.ObjectLockMode{ // with Object Lock, without it, with default retention
		LockAuto:       {"GOVERNANCE", "", "refused"},
		LockOff:        {"", "", "refused"},
		LockGovernance: {"GOVERNANCE", "refused", "refused"},
		LockCompliance: {"COMPLIANCE", "refused", "refused"},
	} {
		for i, c := range buckets {
			got, err := (&Bucket{lock: lock, client: c}).lockMode(t.Context())
			if err != nil && !IsOutage(err) {
				got = "refused"
			}
			if got != want[i] {
				t.Errorf("%s on bucket %d = %q, %v; want %q", lock, i, got, err, want[i])
			}
		}
	}
}

func apiError(code string) error { return &smithy.GenericAPIError{Code: code} }

func TestClassify(t *testing.T) {
	unsent := &smithyhttp.RequestSendError{Err: io.EOF}
	for err, want := range map[error]remote.Reason{
		apiError("NoSuchBucket"):          remote.NotFound,
		apiError("SignatureDoesNotMatch"): remote.CredentialsInvalid,
		apiError("AccessDenied"):          remote.PermissionDenied,
		apiError("PermanentRedirect"):     remote.Misconfigured,
		apiError("SlowDown"):              remote.Throttled,
		apiError("InternalError"):         remote.Unreachable,
		fmt.Errorf("get credentials: no EC2 IMDS role found, %w", unsent): remote.CredentialsInvalid,
		fmt.Errorf("get credentials: operation error STS: %w", unsent):    remote.Unreachable,
	} {
		got := new(Bucket).classify("s3:GetObject", err)
		if reason, _ := remote.Describe(got); reason != want || errcode.HintOf(got) == "" || !errors.Is(got, errcode.Unavailable) {
			t.Errorf("classify(%v) = %v with reason %s, want %s and a hint", err, got, reason, want)
		}
	}
}

func hang[In, Out any](ctx context.Context, _ *In, _ ...func(*sdk.Options)) (*Out, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

type hungReader struct{ ctx context.Context }

func (r hungReader) Read([]byte) (int, error) {
	<-r.ctx.Done()
	return 0, r.ctx.Err()
}

func TestOutage_EveryCallReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := new(Bucket)
		c := &b.client
		c.get, c.put, c.createUpload, c.listVersions, c.getLockConfig = hang, hang, hang, hang, hang
		errs := map[string]error{"Delete": b.Delete(t.Context(), "a"), "Check": b.Check(t.Context())}
		_, errs["Put"] = b.Put(t.Context(), "a", strings.NewReader("x"), false)
		_, errs["large Put"] = b.Put(t.Context(), "a", strings.NewReader(strings.Repeat("x", partBytes)), false)
		_, errs["Stat"] = b.Stat(t.Context(), "a")
		_, _, errs["Open"] = b.Open(t.Context(), "a")
		b.client.get = func(ctx context.Context, _ *sdk.GetObjectInput, _ ...func(*sdk.Options)) (*sdk.GetObjectOutput, error) {
			return &sdk.GetObjectOutput{ContentLength: aws.Int64(2), Body: io.NopCloser(io.MultiReader(strings.NewReader("x"), hungReader{ctx}))}, nil
		}
		r, _, err := b.Open(t.Context(), "a")
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		time.Sleep(time.Hour) // a slow caller is not a stall
		start := time.Now()
		_, errs["Read"] = io.ReadAll(r)
		errs["Health"] = b.Health()
		if took := time.Since(start); took != requestTimeout {
			t.Errorf("a stalled read and Health took %s, want %s", took, requestTimeout)
		}
		for name, err := range errs {
			if !errors.Is(err, errcode.Unavailable) || !IsOutage(err) {
				t.Errorf("%s = %v, want an outage", name, err)
			}
		}
		time.Sleep(requestTimeout) // for the request that Health started
	})
}
