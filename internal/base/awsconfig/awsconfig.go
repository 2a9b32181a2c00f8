// Package awsconfig configures AWS clients and classifies their errors.
package awsconfig

import (
	"context"
	"errors"
	"net/url"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/arn"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials/stscreds"
	"github.com/aws/aws-sdk-go-v2/service/sts"
	"github.com/aws/smithy-go"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
)

// Validate checks the syntax of access, which may be nil.
func Validate(access *pb.AWSAccess) error {
	if role := access.GetRoleArn(); role != "" && !arn.IsARN(role) {
		return errcode.New(errcode.Invalid, "use the form arn:aws:iam::ACCOUNT:role/NAME", "invalid role ARN %q", role)
	}
	if endpoint := access.GetEndpoint(); endpoint != "" {
		if u, err := url.Parse(endpoint); err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
			return errcode.New(errcode.Invalid, "use an http or https URL", "invalid AWS endpoint %q", endpoint)
		}
	}
	return nil
}

// Load returns a configuration that uses the default credential chain. access may be nil. Credentials
// are not fetched until the first request.
func Load(ctx context.Context, access *pb.AWSAccess) (aws.Config, error) {
	cfg, err := config.LoadDefaultConfig(ctx, config.WithRegion(access.GetRegion()))
	if err != nil {
		return cfg, remote.Errorf(remote.Misconfigured, "check the control plane's AWS environment variables and files",
			"cannot load the AWS configuration: %w", err)
	}
	if cfg.Region == "" {
		return cfg, remote.Errorf(remote.Misconfigured, "set aws.region, or AWS_REGION for the control plane", "no AWS region is set")
	}
	if endpoint := access.GetEndpoint(); endpoint != "" {
		cfg.BaseEndpoint = &endpoint
	}
	if role := access.GetRoleArn(); role != "" {
		cfg.Credentials = aws.NewCredentialsCache(stscreds.NewAssumeRoleProvider(sts.NewFromConfig(cfg), role))
	}
	return cfg, nil
}

// Classify gives an AWS client's error a reason and a remedy. action is the IAM action of the call,
// such as "ecs:ListTasks". It returns nil if err is nil.
func Classify(action string, err error) error {
	if err == nil {
		return nil
	}
	var code string
	if e, ok := errors.AsType[smithy.APIError](err); ok {
		code = e.ErrorCode()
	}
	_, undecodable := errors.AsType[*smithy.DeserializationError](err)
	has := func(s string) bool { return strings.Contains(code, s) }
	reason, remedy := remote.Describe(nil)
	switch _, throttled := retry.DefaultThrottleErrorCodes[code]; {
	case throttled:
		reason, remedy = remote.Throttled, "increase the interval, or request a higher API rate limit from AWS"
	// The SDK has no error type for a failure to obtain credentials.
	case has("ExpiredToken"), has("Signature"), has("InvalidClientTokenId"), has("UnrecognizedClient"), has("AuthFailure"),
		has("InvalidAccessKeyId"), strings.Contains(err.Error(), "get credentials: "):
		reason, remedy = remote.CredentialsInvalid, "give the control plane valid AWS credentials, and check that it may assume the configured role"
	case has("AccessDenied"), has("Unauthorized"):
		reason, remedy = remote.PermissionDenied, "allow "+action+" in the control plane's IAM policy"
	case has("NotFound"), has("NoSuch"), has("DoesNotExist"), has("NonExistent"):
		reason, remedy = remote.NotFound, "check the resource's name, region and account"
	case undecodable:
		reason, remedy = remote.Misconfigured, "check that the endpoint serves this AWS API; its response could not be decoded"
	case has("Invalid"), has("Validation"):
		reason, remedy = remote.Misconfigured, "correct the configuration"
	}
	return remote.Errorf(reason, remedy, "%s failed: %w", action, err)
}
