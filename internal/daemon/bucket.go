package daemon

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"time"

	"github.com/fairlead-platform/fairlead/internal/backup"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/bucket/dir"
	"github.com/fairlead-platform/fairlead/internal/bucket/s3"
)

// bucketCheckTimeout limits how long an S3 outage delays startup.
const bucketCheckTimeout = 8 * time.Second

// openS3Bucket connects to the bucket if it is in S3. It changes nothing on disk, so it runs first.
// Startup fails for a configuration error, but not for an outage.
func (c *controlRole) openS3Bucket(ctx context.Context) error {
	lock := s3.LockMode(c.opts.HistoryLock)
	if !s3.IsURL(c.opts.Bucket) {
		if lock.Required() {
			return errcode.New(errcode.Invalid, "set --bucket to an S3 bucket with Object Lock, or omit --history-lock",
				"--history-lock is %s, but the bucket is a directory", lock)
		}
		return nil
	}
	location, err := s3.ParseURL(c.opts.Bucket)
	if err != nil {
		return err
	}
	b, err := s3.New(ctx, location, lock)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, bucketCheckTimeout)
	defer cancel()
	if err := b.Check(ctx); err != nil {
		if !s3.IsOutage(err) {
			return errcode.Wrap(errcode.Invalid, errcode.HintOf(err), err)
		}
		c.p.log.Warn("the bucket is unavailable; uploads, downloads and archiving fail until it returns", "error", err, "hint", errcode.HintOf(err))
	}
	c.bucket = b
	// All replicas share the bucket, so failing the check would remove them all from a load balancer.
	c.p.ops.AddCheck("artifacts", func() error {
		if err := b.Health(); err != nil {
			return telemetry.Note(err.Error() + "; " + errcode.HintOf(err))
		}
		return nil
	})
	return nil
}

// claimBucket refuses a bucket that is not this cluster's. During an S3 outage, part of the check is left
// to the bucket's first use.
func (c *controlRole) claimBucket(ctx context.Context, caOrigin string) error {
	cfg := backup.ClaimConfig{Store: c.store, CAFingerprint: caOrigin, Region: c.region, Replace: c.opts.ReplaceBucket}
	b, inS3 := c.bucket.(*s3.Bucket)
	if !inS3 {
		return backup.CheckBucketLocation(ctx, cfg)
	}
	cfg.Location = b.Location().String()
	guarded := backup.GuardBucket(b, cfg)
	c.bucket = guarded
	if err := backup.CheckBucketLocation(ctx, cfg); err != nil || b.Health() != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, bucketCheckTimeout)
	defer cancel()
	if err := guarded.Claim(ctx); errors.Is(err, errcode.Invalid) {
		return err
	} else if err != nil {
		c.p.log.Warn("cannot verify that the bucket belongs to this cluster; will retry before using it", "error", err)
	}
	return nil
}

// openDirBucket opens the bucket unless it is in S3. The caller holds the replica's lock.
func (c *controlRole) openDirBucket() error {
	if s3.IsURL(c.opts.Bucket) {
		return nil
	}
	open := dir.Open
	if c.hasSharedStore() {
		open = dir.OpenShared
	}
	b, err := open(cmp.Or(c.opts.Bucket, filepath.Join(c.p.Data, dirBucket)))
	if err != nil {
		return err
	}
	b.Log = c.p.log.With("component", "bucket")
	c.bucket, c.closers = b, append(c.closers, b.Close)
	c.p.ops.AddCheck("artifacts", b.Health)
	return nil
}
