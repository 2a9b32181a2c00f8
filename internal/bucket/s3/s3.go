// Package s3 implements bucket.Bucket on Amazon S3 and compatible servers.
//
// Object Lock protects a version, not a key: anyone who may write can still add a newer version or a
// delete marker. A blob with a retention date is therefore always its key's oldest version. Any other
// blob is the latest version, and deleting it deletes every version. A server without versions, such as Cloudflare R2,
// is treated as having one of each object.
package s3

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awsretry "github.com/aws/aws-sdk-go-v2/aws/retry"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	sdk "github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go/logging"
	"github.com/aws/smithy-go/middleware"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/awsconfig"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/bucket"
)

// Time limits, which include the SDK's retries. They make every call return during an outage, whatever
// the caller's context.
const (
	requestTimeout = 15 * time.Second // a request without content, or one read of a download
	uploadTimeout  = time.Minute      // a request with up to partBytes of content
	dialTimeout    = 3 * time.Second
)

// operation is a method of the S3 client. A field of the client's type would make the linker keep all of them.
type operation[In, Out any] func(context.Context, *In, ...func(*sdk.Options)) (*Out, error)

// call runs op with a time limit.
func (op operation[In, Out]) call(ctx context.Context, limit time.Duration, in *In) (*Out, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return op(ctx, in)
}

// client holds the S3 operations that a Bucket uses.
type client struct {
	get            operation[sdk.GetObjectInput, sdk.GetObjectOutput]
	put            operation[sdk.PutObjectInput, sdk.PutObjectOutput]
	delete         operation[sdk.DeleteObjectInput, sdk.DeleteObjectOutput]
	listVersions   operation[sdk.ListObjectVersionsInput, sdk.ListObjectVersionsOutput]
	listObjects    operation[sdk.ListObjectsV2Input, sdk.ListObjectsV2Output]
	getLockConfig  operation[sdk.GetObjectLockConfigurationInput, sdk.GetObjectLockConfigurationOutput]
	createUpload   operation[sdk.CreateMultipartUploadInput, sdk.CreateMultipartUploadOutput]
	uploadPart     operation[sdk.UploadPartInput, sdk.UploadPartOutput]
	completeUpload operation[sdk.CompleteMultipartUploadInput, sdk.CompleteMultipartUploadOutput]
	abortUpload    operation[sdk.AbortMultipartUploadInput, sdk.AbortMultipartUploadOutput]
}

// Bucket stores blobs under a prefix of an S3 bucket. Several processes may use it at once.
type Bucket struct {
	at     Location
	lock   LockMode
	client client

	// What the server has turned out to support.
	unversioned        atomic.Bool // it has no ListObjectVersions, and so keeps one version of each key
	enforcesConditions atomic.Bool // see checkConditions

	mu        sync.Mutex
	health    error     // result of the last check
	checkedAt time.Time // when the last check started
}

var _ bucket.Bucket = (*Bucket)(nil)

// New returns a bucket that uses the default AWS credential chain. It sends no request; see
// [Bucket.Check].
func New(ctx context.Context, at Location, lock LockMode) (*Bucket, error) {
	c, err := newClient(ctx, at)
	if err != nil {
		const hint = "set AWS_REGION or add ?region=REGION to --bucket, and check the AWS configuration files"
		return nil, errcode.New(errcode.Invalid, hint, "cannot use %s: %w", at, err)
	}
	return &Bucket{at: at, lock: lock, client: client{
		get: c.GetObject, put: retryingConflicts(c.PutObject), delete: c.DeleteObject, listVersions: c.ListObjectVersions, listObjects: c.ListObjectsV2,
		getLockConfig: c.GetObjectLockConfiguration,
		createUpload:  c.CreateMultipartUpload, uploadPart: c.UploadPart, completeUpload: c.CompleteMultipartUpload, abortUpload: c.AbortMultipartUpload,
	}}, nil
}

func newClient(ctx context.Context, at Location) (*sdk.Client, error) {
	cfg, err := awsconfig.Load(ctx, &pb.AWSAccess{Region: at.Region})
	if err != nil && cfg.Region == "" && at.Endpoint != "" { // most other servers ignore the region
		cfg, err = awsconfig.Load(ctx, &pb.AWSAccess{Region: "us-east-1"})
	}
	if err != nil {
		return nil, err
	}
	return sdk.NewFromConfig(cfg, func(o *sdk.Options) {
		if at.Endpoint != "" {
			o.BaseEndpoint = &at.Endpoint
		}
		o.UsePathStyle = at.usePathStyle(aws.ToString(o.BaseEndpoint))
		// Uploads carry Content-MD5 instead, which every server supports.
		o.RequestChecksumCalculation = aws.RequestChecksumCalculationWhenRequired
		o.ResponseChecksumValidation = aws.ResponseChecksumValidationWhenRequired
		o.Logger = logging.Nop{}
		o.APIOptions = append(o.APIOptions, leaveAcceptEncodingUnsigned)
		if h, ok := o.HTTPClient.(*awshttp.BuildableClient); ok {
			o.HTTPClient = h.WithDialerOptions(func(d *net.Dialer) { d.Timeout = dialTimeout })
		}
	}), nil
}

// codeConflict means that another request changed the key during a conditional write.
const codeConflict = "ConditionalRequestConflict"

// retryingConflicts repeats put after a conflict. That would not do for a multipart upload, which must begin again.
func retryingConflicts(put operation[sdk.PutObjectInput, sdk.PutObjectOutput]) operation[sdk.PutObjectInput, sdk.PutObjectOutput] {
	return func(ctx context.Context, in *sdk.PutObjectInput, _ ...func(*sdk.Options)) (*sdk.PutObjectOutput, error) {
		return put(ctx, in, func(o *sdk.Options) { o.Retryer = awsretry.AddWithErrorCodes(o.Retryer, codeConflict) })
	}
}

// leaveAcceptEncodingUnsigned moves the step that sets Accept-Encoding after the one that signs. Google Cloud Storage
// and some proxies rewrite that header, and the signature would no longer match.
func leaveAcceptEncodingUnsigned(stack *middleware.Stack) error {
	step, err := stack.Finalize.Remove("DisableAcceptEncodingGzip")
	if err != nil {
		return err
	}
	return stack.Finalize.Add(step, middleware.After)
}

// Location returns where the bucket is.
func (b *Bucket) Location() Location { return b.at }

func (b *Bucket) key(name string) *string { return aws.String(b.at.Prefix + name) }

func isRetained(name string) bool {
	_, retained := bucket.RetainedUntil(name)
	return retained
}

// version is a version of an object, or a delete marker.
type version struct {
	bucket.Info
	id             *string // nil on a server without versions
	latest, marker bool
}

// listVersions returns the versions of the blobs that have the prefix and sort after the given name.
// Within one name, the versions that are not delete markers are ordered newest first.
func (b *Bucket) listVersions(ctx context.Context, prefix, after string) ([]version, error) {
	var all []version
	add := func(key *string, v version) {
		if name, ok := strings.CutPrefix(aws.ToString(key), b.at.Prefix); ok &&
			strings.HasPrefix(name, prefix) && name > after && bucket.CheckName(name) == nil {
			v.Name = name
			all = append(all, v)
		}
	}
	var marker *string
	if after != "" {
		marker = b.key(after)
	}
	if err := b.eachVersion(ctx, b.key(prefix), marker, add); err != nil {
		return nil, err
	}
	slices.SortStableFunc(all, func(x, y version) int { return cmp.Compare(x.Name, y.Name) })
	return all, nil
}

// eachVersion calls add for each version and delete marker of the keys that have the prefix and sort after marker.
func (b *Bucket) eachVersion(ctx context.Context, prefix, marker *string, add func(key *string, v version)) error {
	in := &sdk.ListObjectVersionsInput{Bucket: &b.at.Bucket, Prefix: prefix, KeyMarker: marker}
	for !b.unversioned.Load() {
		page, err := b.client.listVersions.call(ctx, requestTimeout, in)
		if httpStatus(err) == http.StatusNotImplemented {
			b.unversioned.Store(true)
			break
		} else if err != nil {
			return b.classify("s3:ListBucketVersions", err)
		}
		for _, v := range page.Versions {
			info := bucket.Info{Size: aws.ToInt64(v.Size), Modified: aws.ToTime(v.LastModified)}
			add(v.Key, version{Info: info, id: v.VersionId, latest: aws.ToBool(v.IsLatest)})
		}
		for _, m := range page.DeleteMarkers {
			add(m.Key, version{id: m.VersionId, marker: true})
		}
		if !aws.ToBool(page.IsTruncated) {
			return nil
		}
		in.KeyMarker, in.VersionIdMarker = page.NextKeyMarker, page.NextVersionIdMarker
	}
	return b.eachObject(ctx, prefix, in.KeyMarker, add)
}

// eachObject is [Bucket.eachVersion] for a server without versions.
func (b *Bucket) eachObject(ctx context.Context, prefix, marker *string, add func(key *string, v version)) error {
	in := &sdk.ListObjectsV2Input{Bucket: &b.at.Bucket, Prefix: prefix, StartAfter: marker}
	for {
		page, err := b.client.listObjects.call(ctx, requestTimeout, in)
		if err != nil {
			return b.classify("s3:ListBucket", err)
		}
		for _, o := range page.Contents {
			add(o.Key, version{Size: aws.ToInt64(o.Size), Modified: aws.ToTime(o.LastModified), latest: true})
		}
		if !aws.ToBool(page.IsTruncated) {
			return nil
		}
		in.ContinuationToken = page.NextContinuationToken
	}
}

// versionsOf returns the versions and delete markers of one blob.
func (b *Bucket) versionsOf(ctx context.Context, name string) ([]version, error) {
	if err := bucket.CheckName(name); err != nil {
		return nil, err
	}
	all, err := b.listVersions(ctx, name, "")
	return slices.DeleteFunc(all, func(v version) bool { return v.Name != name }), err
}

// visible selects, from the result of listVersions, the version that represents each blob.
func visible(all []version) (out []version) {
	for _, v := range all {
		switch retained := isRetained(v.Name); {
		case v.marker, !retained && !v.latest:
		case len(out) == 0 || out[len(out)-1].Name != v.Name:
			out = append(out, v)
		case retained:
			out[len(out)-1] = v // an older version
		}
	}
	return out
}

// find returns the version that represents a blob. Unlike a HEAD request, a listing distinguishes a
// missing blob from a missing bucket, and wrong credentials from a missing permission.
func (b *Bucket) find(ctx context.Context, name string) (version, error) {
	all, err := b.versionsOf(ctx, name)
	if err != nil {
		return version{}, err
	}
	if found := visible(all); len(found) > 0 {
		return found[0], nil
	}
	return version{}, fmt.Errorf("blob %s: %w", name, bucket.ErrNotFound)
}

func (b *Bucket) Stat(ctx context.Context, name string) (bucket.Info, error) {
	v, err := b.find(ctx, name)
	return v.Info, err
}

func (b *Bucket) List(ctx context.Context, prefix, after string) ([]bucket.Info, error) {
	if bucket.CheckName(prefix+"x") != nil { // no name has this prefix, and some servers reject it
		return nil, ctx.Err()
	}
	all, err := b.listVersions(ctx, prefix, after)
	var out []bucket.Info
	for _, v := range visible(all) {
		out = append(out, v.Info)
	}
	return out, err
}

// Shadowed implements [bucket.Versioned].
func (b *Bucket) Shadowed(ctx context.Context, prefix string) (names []string, err error) {
	all, err := b.listVersions(ctx, prefix, "")
	for i, v := range all {
		if v.marker || i > 0 && all[i-1].Name == v.Name {
			names = append(names, v.Name)
		}
	}
	return slices.Compact(names), err
}

func (b *Bucket) Open(ctx context.Context, name string) (io.ReadCloser, bucket.Info, error) {
	if err := bucket.CheckName(name); err != nil {
		return nil, bucket.Info{}, err
	}
	in, action := &sdk.GetObjectInput{Bucket: &b.at.Bucket, Key: b.key(name)}, "s3:GetObject"
	if isRetained(name) {
		v, err := b.find(ctx, name)
		if err != nil {
			return nil, bucket.Info{}, err
		}
		in.VersionId, action = v.id, "s3:GetObjectVersion"
	}
	ctx, cancel := context.WithCancelCause(ctx)
	d := &download{bucket: b, ctx: ctx, cancel: cancel, stalled: time.AfterFunc(requestTimeout, func() { cancel(context.DeadlineExceeded) })}
	out, err := b.client.get(ctx, in)
	d.stalled.Stop()
	if err != nil {
		defer cancel(nil)
		if isMissingObject(err) {
			return nil, bucket.Info{}, fmt.Errorf("blob %s: %w", name, bucket.ErrNotFound)
		}
		return nil, bucket.Info{}, b.classify(action, cmp.Or(context.Cause(ctx), err))
	}
	d.body = out.Body
	if aws.ToInt64(out.ContentLength) == 0 { // SeaweedFS also responds like this for a prefix of other keys
		if _, err := b.find(ctx, name); err != nil {
			return nil, bucket.Info{}, errors.Join(err, d.Close())
		}
	}
	return d, bucket.Info{Name: name, Size: aws.ToInt64(out.ContentLength), Modified: aws.ToTime(out.LastModified)}, nil
}

// download is a response body that fails if the server stalls. The caller may read slowly.
type download struct {
	bucket  *Bucket
	body    io.ReadCloser
	ctx     context.Context
	cancel  context.CancelCauseFunc
	stalled *time.Timer // runs only while waiting for the server
}

func (d *download) Read(p []byte) (int, error) {
	d.stalled.Reset(requestTimeout)
	n, err := d.body.Read(p)
	d.stalled.Stop()
	if err != nil && err != io.EOF {
		err = d.bucket.classify("s3:GetObject", cmp.Or(context.Cause(d.ctx), err))
	}
	return n, err
}

func (d *download) Close() error {
	defer d.cancel(nil)
	return d.body.Close()
}

// Delete removes every version of a blob, so that its space is freed in a versioned bucket too.
func (b *Bucket) Delete(ctx context.Context, name string) error {
	if until, retained := bucket.RetainedUntil(name); retained && time.Now().Before(until) {
		return fmt.Errorf("cannot delete blob %s: %w", name, bucket.ErrRetained)
	}
	all, err := b.versionsOf(ctx, name)
	if err != nil {
		return err
	}
	// Oldest first, so that an interrupted call does not make a replaced version the latest.
	for _, v := range slices.Backward(all) {
		_, err := b.client.delete.call(ctx, requestTimeout, &sdk.DeleteObjectInput{Bucket: &b.at.Bucket, Key: b.key(name), VersionId: v.id})
		if err != nil && !isMissingObject(err) {
			if v.id == nil {
				return b.classify("s3:DeleteObject", err)
			}
			return b.classify("s3:DeleteObjectVersion", err)
		}
	}
	return nil
}
