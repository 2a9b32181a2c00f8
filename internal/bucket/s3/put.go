package s3

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	sdk "github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/fairlead-platform/fairlead/internal/bucket"
)

// partBytes is the size of one request's content, and so bounds an upload's memory. S3 accepts 10,000
// parts.
const partBytes = 8 << 20

// upload describes how an object is written.
type upload struct {
	name        string
	ifNoneMatch *string
	lockMode    types.ObjectLockMode // empty for no lock
	lockUntil   *time.Time
}

// Put stores a blob, and locks it until the retention date in its name. Nothing becomes visible unless
// r is read to its end without an error.
func (b *Bucket) Put(ctx context.Context, name string, r io.Reader, ifAbsent bool) (bucket.Info, error) {
	if err := bucket.CheckName(name); err != nil {
		return bucket.Info{}, err
	}
	u := upload{name: name}
	until, retained := bucket.RetainedUntil(name)
	if retained {
		// The condition alone would succeed behind a delete marker.
		_, err := b.find(ctx, name)
		if !errors.Is(err, bucket.ErrNotFound) {
			return bucket.Info{}, cmp.Or(err, existsError(name))
		}
		mode, err := b.lockMode(ctx)
		if err != nil {
			return bucket.Info{}, err
		}
		if mode != "" && until.After(time.Now()) {
			u.lockMode, u.lockUntil = mode, &until
		}
	}
	if ifAbsent || retained {
		if err := b.checkConditions(ctx); err != nil { // the server may have been down when Check ran
			return bucket.Info{}, err
		}
		u.ifNoneMatch = aws.String("*")
	}
	size, err := b.write(ctx, u, bucket.ContextReader(ctx, r))
	if err != nil {
		return bucket.Info{}, err
	}
	return bucket.Info{Name: name, Size: size, Modified: time.Now()}, nil
}

func existsError(name string) error {
	return fmt.Errorf("cannot put blob %s: %w", name, bucket.ErrExists)
}

// write uploads r in one request if it fits, and otherwise in parts.
func (b *Bucket) write(ctx context.Context, u upload, r io.Reader) (size int64, err error) {
	part, err := io.ReadAll(io.LimitReader(r, partBytes))
	if err != nil {
		return 0, fmt.Errorf("cannot put blob %s: %w", u.name, err)
	}
	if len(part) == partBytes {
		return b.writeParts(ctx, u, part, r)
	}
	_, err = b.client.put.call(ctx, uploadTimeout, &sdk.PutObjectInput{
		Bucket: &b.at.Bucket, Key: b.key(u.name), Body: bytes.NewReader(part), ContentMD5: contentMD5(part),
		IfNoneMatch: u.ifNoneMatch, ObjectLockMode: u.lockMode, ObjectLockRetainUntilDate: u.lockUntil,
	})
	return int64(len(part)), b.writeError(u, err)
}

// writeParts uploads part followed by rest. It reuses part as its buffer.
func (b *Bucket) writeParts(ctx context.Context, u upload, part []byte, rest io.Reader) (size int64, err error) {
	name, key := &b.at.Bucket, b.key(u.name)
	created, err := b.client.createUpload.call(ctx, requestTimeout, &sdk.CreateMultipartUploadInput{
		Bucket: name, Key: key, ObjectLockMode: u.lockMode, ObjectLockRetainUntilDate: u.lockUntil,
	})
	if err != nil {
		return 0, b.writeError(u, err)
	}
	defer func() {
		if err != nil { // if this fails too, the bucket's lifecycle rule removes the parts
			abort := &sdk.AbortMultipartUploadInput{Bucket: name, Key: key, UploadId: created.UploadId}
			_, _ = b.client.abortUpload.call(context.WithoutCancel(ctx), requestTimeout, abort)
		}
	}()
	var parts []types.CompletedPart
	for buffer := bytes.NewBuffer(part); buffer.Len() > 0; {
		number := aws.Int32(int32(len(parts) + 1))
		out, err := b.client.uploadPart.call(ctx, uploadTimeout, &sdk.UploadPartInput{
			Bucket: name, Key: key, UploadId: created.UploadId, PartNumber: number,
			Body: bytes.NewReader(buffer.Bytes()), ContentMD5: contentMD5(buffer.Bytes()),
		})
		if err != nil {
			return 0, b.writeError(u, err)
		}
		parts, size = append(parts, types.CompletedPart{ETag: out.ETag, PartNumber: number}), size+int64(buffer.Len())
		buffer.Reset()
		if _, err := buffer.ReadFrom(io.LimitReader(rest, partBytes)); err != nil {
			return 0, fmt.Errorf("cannot put blob %s: %w", u.name, err)
		}
	}
	_, err = b.client.completeUpload.call(ctx, uploadTimeout, &sdk.CompleteMultipartUploadInput{
		Bucket: name, Key: key, UploadId: created.UploadId, IfNoneMatch: u.ifNoneMatch,
		MultipartUpload: &types.CompletedMultipartUpload{Parts: parts},
	})
	if errorCode(err) == codeConflict { // this upload cannot be completed, and its content has been consumed
		if _, findErr := b.find(ctx, u.name); findErr == nil {
			return 0, existsError(u.name)
		}
	}
	return size, b.writeError(u, err)
}

func (b *Bucket) writeError(u upload, err error) error {
	switch {
	case errorCode(err) == "PreconditionFailed":
		return existsError(u.name)
	case u.lockMode != "":
		return b.classify("s3:PutObject and s3:PutObjectRetention", err)
	}
	return b.classify("s3:PutObject", err)
}

// contentMD5 returns the checksum that S3 requires for writes to a bucket with Object Lock.
func contentMD5(content []byte) *string {
	sum := md5.Sum(content)
	return aws.String(base64.StdEncoding.EncodeToString(sum[:]))
}
