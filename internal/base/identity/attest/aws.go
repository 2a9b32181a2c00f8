package attest

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"path"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/sts"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// AudienceHeader ties a signed STS request to one cluster and one key.
const AudienceHeader = "X-Fairlead-Audience"

const (
	stsBody = "Action=GetCallerIdentity&Version=2011-06-15"
	awsHint = "give the task or instance an IAM role"
)

// NewSTSRequest returns the unsigned request that proves an AWS identity. The client signs it, and the
// control plane builds it again and sends it with the client's signature.
func NewSTSRequest(ctx context.Context, params *pb.GetSTSParametersResponse, csrPEM []byte) (*http.Request, error) {
	csr, err := credential.ParseCSR(csrPEM)
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, params.GetUrl(), strings.NewReader(stsBody))
	if err != nil {
		return nil, fmt.Errorf("cannot create the STS request: %w", err)
	}
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded; charset=utf-8")
	req.Header.Set(AudienceHeader, params.GetCaFingerprint()+":"+hash(csr.RawSubjectPublicKeyInfo))
	return req, nil
}

// SignSTSRequest signs the request from [NewSTSRequest] with the default credential chain.
func SignSTSRequest(ctx context.Context, params *pb.GetSTSParametersResponse, csrPEM []byte) (*pb.AWSProof, error) {
	req, err := NewSTSRequest(ctx, params, csrPEM)
	if err != nil {
		return nil, err
	}
	cfg, err := LoadAWSConfig(ctx)
	if err != nil {
		return nil, err
	}
	creds, err := cfg.Credentials.Retrieve(ctx)
	if err != nil {
		return nil, errcode.New(errcode.Unauthenticated, awsHint, "cannot get AWS credentials: %w", err)
	}
	if err := v4.NewSigner().SignHTTP(ctx, creds, req, hash([]byte(stsBody)), "sts", params.GetRegion(), time.Now()); err != nil {
		return nil, fmt.Errorf("cannot sign the STS request: %w", err)
	}
	return &pb.AWSProof{
		Authorization: req.Header.Get("Authorization"), Date: req.Header.Get("X-Amz-Date"), SecurityToken: req.Header.Get("X-Amz-Security-Token"),
	}, nil
}

// LoadAWSConfig loads the default configuration. It needs no region, because STS has a default.
func LoadAWSConfig(ctx context.Context) (aws.Config, error) {
	cfg, err := config.LoadDefaultConfig(ctx, config.WithDefaultRegion("us-east-1"))
	if err != nil {
		return cfg, fmt.Errorf("cannot load the AWS configuration: %w", err)
	}
	return cfg, nil
}

func sessionName(ctx context.Context) (string, error) {
	cfg, err := LoadAWSConfig(ctx)
	if err != nil {
		return "", err
	}
	caller, err := sts.NewFromConfig(cfg).GetCallerIdentity(ctx, nil)
	if err != nil {
		return "", errcode.New(errcode.Unauthenticated, awsHint+", or set --name to its ID", "cannot get the AWS session name: %w", err)
	}
	return path.Base(aws.ToString(caller.Arn)), nil
}

func hash(b []byte) string { return fmt.Sprintf("%x", sha256.Sum256(b)) }
