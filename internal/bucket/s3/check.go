package s3

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	sdk "github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"
	"github.com/aws/smithy-go"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/fairlead-platform/fairlead/internal/base/awsconfig"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/bucket"
)

const (
	checkPrefix    = "check/"         // of the empty objects that Check writes
	checkLock      = 15 * time.Minute // the largest clock difference that S3 tolerates
	healthInterval = 30 * time.Second

	remedyServer = "use a server that supports conditional writes, such as Amazon S3, Cloudflare R2 or SeaweedFS"
)

// Check verifies the bucket's settings and the permissions that later calls need. Use [IsOutage] to
// distinguish an outage from a configuration error.
func (b *Bucket) Check(ctx context.Context) error {
	err := b.check(ctx)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.health, b.checkedAt = err, time.Now()
	return err
}

func (b *Bucket) check(ctx context.Context) error {
	mode, err := b.lockMode(ctx) // first, because some servers create a missing bucket for a write
	if err != nil {
		return err
	}
	if err := b.checkConditions(ctx); err != nil {
		return err
	}
	// An expired retention date makes this use the same requests as history, without a lock.
	name := bucket.WithRetention(checkPrefix+rand.Text(), time.Unix(0, 0))
	if _, err := b.write(ctx, upload{name: name}, strings.NewReader("")); err != nil {
		return err
	}
	r, _, err := b.Open(ctx, name)
	if err == nil {
		err = r.Close()
	}
	if deleteErr := b.Delete(ctx, name); err == nil {
		err = deleteErr
	}
	if err != nil || mode == "" {
		return err
	}
	locked := upload{name: checkPrefix + "lock", lockMode: types.ObjectLockModeGovernance, lockUntil: aws.Time(time.Now().Add(checkLock))}
	_ = b.Delete(ctx, locked.name) // removes the versions from earlier checks whose locks have expired
	_, err = b.write(ctx, locked, strings.NewReader(""))
	return err
}

// checkConditions verifies, once, that the server refuses to replace an object if it is told so. Some accept the
// condition and ignore it, and a second writer could then replace history, or take over the bucket.
func (b *Bucket) checkConditions(ctx context.Context) error {
	if b.enforcesConditions.Load() {
		return nil
	}
	u := upload{name: checkPrefix + rand.Text()}
	if _, err := b.write(ctx, u, strings.NewReader("")); err != nil {
		return err
	}
	u.ifNoneMatch = aws.String("*")
	_, err := b.write(ctx, u, strings.NewReader(""))
	_ = b.Delete(ctx, u.name) // check reports a missing permission
	switch {
	case errors.Is(err, bucket.ErrExists):
		b.enforcesConditions.Store(true)
		return nil
	case err == nil:
		return b.failure(remote.Misconfigured, remedyServer, errors.New("the server ignores If-None-Match, so it would let history and artifacts be overwritten"))
	}
	return err
}

// Health returns the result of the last check without waiting. If that result is old, it starts to
// read the bucket's settings again, for a later call.
func (b *Bucket) Health() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if time.Since(b.checkedAt) > healthInterval {
		b.checkedAt = time.Now()
		go func() {
			_, err := b.lockMode(context.Background())
			b.mu.Lock()
			defer b.mu.Unlock()
			b.health = err
		}()
	}
	return b.health
}

// lockMode returns the mode in which to lock blobs with a retention date, or "" for no lock. It reads
// the bucket's settings every time, because Object Lock can be enabled later.
func (b *Bucket) lockMode(ctx context.Context) (types.ObjectLockMode, error) {
	var config types.ObjectLockConfiguration
	out, err := b.client.getLockConfig.call(ctx, requestTimeout, &sdk.GetObjectLockConfigurationInput{Bucket: &b.at.Bucket})
	switch code := errorCode(err); {
	case code == "ObjectLockConfigurationNotFoundError", code == "NotImplemented":
	case code == "AccessDenied" && b.lacksVersions(ctx): // R2's tokens for objects cannot read a bucket's settings
	case err != nil:
		return "", b.classify("s3:GetBucketObjectLockConfiguration", err)
	case out.ObjectLockConfiguration != nil:
		config = *out.ObjectLockConfiguration
	}
	enabled := config.ObjectLockEnabled == types.ObjectLockEnabledEnabled
	switch {
	case config.Rule != nil && config.Rule.DefaultRetention != nil:
		return "", b.failure(remote.Misconfigured, "remove the default retention from the bucket's Object Lock configuration; Fairlead locks history itself",
			errors.New("the bucket's default retention would prevent deleting artifacts and evidence"))
	case !enabled && b.lock.Required():
		return "", b.failure(remote.Misconfigured, "enable versioning and Object Lock on the bucket, or omit --history-lock",
			fmt.Errorf("--history-lock is %s, but the bucket does not have Object Lock", b.lock))
	case !enabled || b.lock == LockOff:
		return "", nil
	case b.lock == LockCompliance:
		return types.ObjectLockModeCompliance, nil
	}
	return types.ObjectLockModeGovernance, nil
}

// lacksVersions reports whether the server is known to have no versions, which Object Lock needs.
func (b *Bucket) lacksVersions(ctx context.Context) bool {
	if !b.unversioned.Load() {
		_, _ = b.listVersions(ctx, checkPrefix, "") // after an error, it is not known
	}
	return b.unversioned.Load()
}

// IsOutage reports whether err may pass without a change to the configuration.
func IsOutage(err error) bool {
	reason, _ := remote.Describe(err)
	return reason == remote.Unreachable || reason == remote.Throttled
}

func errorCode(err error) string {
	if e, ok := errors.AsType[smithy.APIError](err); ok {
		return e.ErrorCode()
	}
	return ""
}

func isMissingObject(err error) bool {
	code := errorCode(err)
	return code == "NoSuchKey" || code == "NoSuchVersion"
}

// classify gives the error of a request for the IAM action a reason and a remedy. It returns nil for nil.
func (b *Bucket) classify(action string, err error) error {
	if err == nil {
		return nil
	}
	reason, remedy := remote.Describe(awsconfig.Classify(action, err))
	switch code := errorCode(err); {
	case code == "NoSuchBucket":
		remedy = "create the bucket, or correct its name in --bucket"
	case code == "PermanentRedirect", code == "AuthorizationHeaderMalformed", code == "IllegalLocationConstraintException":
		reason, remedy = remote.Misconfigured, "add the bucket's region to --bucket, as ?region=REGION"
	case code == "RequestTimeTooSkewed":
		reason, remedy = remote.Misconfigured, "correct this machine's clock"
	case code == "NotImplemented":
		reason, remedy = remote.Misconfigured, remedyServer
	case code == codeConflict:
		reason, remedy = remote.Throttled, "another request changed the object during the upload; upload it again"
	case reason == remote.Throttled:
		remedy = "retry later"
	case reason == remote.CredentialsInvalid && isCredentialServiceOutage(err):
		reason, remedy = remote.Describe(nil)
	case reason == remote.CredentialsInvalid:
		remedy = "give the control plane valid AWS credentials: a role, AWS_PROFILE, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
	}
	return b.failure(reason, remedy, fmt.Errorf("%s failed: %w", action, cause(err)))
}

// cause removes the SDK's long description of a request from err.
func cause(err error) error {
	if e, ok := errors.AsType[*smithy.OperationError](err); ok {
		err = e.Err
	}
	if strings.Contains(err.Error(), "get credentials: ") { // a request to another service failed
		return err
	}
	if e, ok := errors.AsType[smithy.APIError](err); ok {
		return e
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("no response: %w", context.DeadlineExceeded)
	}
	if e, ok := errors.AsType[*url.Error](err); ok {
		return e.Err
	}
	return err
}

// isCredentialServiceOutage reports whether credentials are configured, but their issuer did not
// respond. The EC2 metadata service does not count, because the SDK tries it when nothing is configured.
func isCredentialServiceOutage(err error) bool {
	if strings.Contains(err.Error(), "no EC2 IMDS role found") {
		return false
	}
	_, unsent := errors.AsType[*smithyhttp.RequestSendError](err)
	response, _ := errors.AsType[*smithyhttp.ResponseError](err)
	return unsent || errors.Is(err, context.DeadlineExceeded) || response != nil && response.HTTPStatusCode() >= 500
}

// failure returns an Unavailable error, so that hosts and the deploy controller retry until the cause
// is corrected.
func (b *Bucket) failure(reason remote.Reason, remedy string, err error) error {
	return errcode.Wrap(errcode.Unavailable, remedy, remote.Errorf(reason, remedy, "cannot use %s: %w", b.at, err))
}
