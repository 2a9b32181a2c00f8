package s3

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	sdk "github.com/aws/aws-sdk-go-v2/service/s3"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/bucket"
)

// Results of an Object's conditional requests.
var (
	ErrNotModified = errors.New("not modified")
	ErrModified    = errors.New("modified by another writer")
)

// Object is one small object that, unlike a blob, is replaced in place. The caller's context limits the
// duration of its requests. It is not safe for concurrent use.
type Object struct {
	at  Location
	key string

	// The first request sets these.
	get operation[sdk.GetObjectInput, sdk.GetObjectOutput]
	put operation[sdk.PutObjectInput, sdk.PutObjectOutput]
}

// ParseObjectURL parses s3://NAME/KEY, which takes the same parameters as [ParseURL].
func ParseObjectURL(rawURL string) (*Object, error) {
	const hint = "use s3://BUCKET/KEY[?region=REGION&endpoint=URL&path-style=BOOL]"
	at, err := parseURL(rawURL, "S3 URL", hint)
	if err != nil {
		return nil, err
	}
	if at.Prefix == "" {
		return nil, errcode.New(errcode.Invalid, hint, "%s does not name an object", at)
	}
	return &Object{at: at, key: strings.TrimSuffix(at.Prefix, "/")}, nil
}

func (o *Object) connect(ctx context.Context) error {
	if o.get != nil {
		return nil
	}
	c, err := newClient(ctx, o.at)
	if err == nil {
		o.get, o.put = c.GetObject, retryingConflicts(c.PutObject)
	}
	return err
}

// Read returns the object's first limit bytes and its ETag. It returns ErrNotModified if the ETag is
// knownETag, and bucket.ErrNotFound if there is no object.
func (o *Object) Read(ctx context.Context, knownETag string, limit int64) (content []byte, etag string, err error) {
	if err := o.connect(ctx); err != nil {
		return nil, "", err
	}
	in := &sdk.GetObjectInput{Bucket: &o.at.Bucket, Key: &o.key}
	if knownETag != "" {
		in.IfNoneMatch = &knownETag
	}
	out, err := o.get(ctx, in)
	switch {
	case httpStatus(err) == http.StatusNotModified:
		return nil, "", ErrNotModified
	case isMissingObject(err):
		return nil, "", bucket.ErrNotFound
	case err != nil:
		return nil, "", fmt.Errorf("s3:GetObject failed: %w", cause(err))
	}
	defer out.Body.Close()
	content, err = io.ReadAll(io.LimitReader(out.Body, limit))
	return content, aws.ToString(out.ETag), err
}

// Write replaces the object if it has the given ETag, or creates it if etag is empty. Otherwise it
// returns ErrModified.
func (o *Object) Write(ctx context.Context, content []byte, etag string) error {
	if err := o.connect(ctx); err != nil {
		return err
	}
	in := &sdk.PutObjectInput{
		Bucket: &o.at.Bucket, Key: &o.key, Body: bytes.NewReader(content), ContentMD5: contentMD5(content), CacheControl: aws.String("no-cache"),
	}
	if etag == "" {
		in.IfNoneMatch = aws.String("*")
	} else {
		in.IfMatch = &etag
	}
	switch _, err := o.put(ctx, in); {
	case httpStatus(err) == http.StatusPreconditionFailed, isMissingObject(err):
		return ErrModified
	case err != nil:
		return fmt.Errorf("s3:PutObject failed: %w", cause(err))
	}
	return nil
}

func httpStatus(err error) int {
	if e, ok := errors.AsType[*smithyhttp.ResponseError](err); ok && e.Response != nil && e.Response.Response != nil {
		return e.HTTPStatusCode()
	}
	return 0
}
