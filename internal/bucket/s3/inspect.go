package s3

import (
	"context"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	sdk "github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/fairlead-platform/fairlead/internal/base/awsconfig"
)

// ParseBackupURL is like [ParseURL], for the location of backups.
func ParseBackupURL(rawURL string) (Location, error) {
	return parseURL(rawURL, "backup location", "use a directory, or s3://NAME[/PREFIX][?region=REGION&endpoint=URL&path-style=BOOL]")
}

// Keys are an access key and its secret. The zero value stands for the default AWS credential chain.
type Keys struct{ ID, Secret string }

// Listing is what another program needs to use a location, and what it will find there.
type Listing struct {
	Endpoint    string // empty for AWS
	Region      string
	PathStyle   bool
	Credentials aws.Credentials
	// Names has up to 1,000 of the objects and directories directly below the location.
	Names []string
}

// Inspect resolves a location's settings, and lists it. It returns within seconds during an outage.
func Inspect(ctx context.Context, at Location, keys Keys) (Listing, error) {
	c, err := newClient(ctx, at)
	if err != nil {
		return Listing{}, err
	}
	o := c.Options()
	if keys != (Keys{}) {
		o.Credentials = credentials.NewStaticCredentialsProvider(keys.ID, keys.Secret, "")
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	in := &sdk.ListObjectsV2Input{Bucket: &at.Bucket, Prefix: &at.Prefix, Delimiter: aws.String("/")}
	page, err := c.ListObjectsV2(ctx, in, func(call *sdk.Options) { call.Credentials = o.Credentials })
	if err != nil {
		return Listing{}, awsconfig.Classify("s3:ListBucket", err)
	}
	l := Listing{Endpoint: aws.ToString(o.BaseEndpoint), Region: o.Region, PathStyle: o.UsePathStyle}
	add := func(key *string) {
		if name := strings.TrimSuffix(strings.TrimPrefix(aws.ToString(key), at.Prefix), "/"); name != "" {
			l.Names = append(l.Names, name)
		}
	}
	for _, object := range page.Contents {
		add(object.Key)
	}
	for _, dir := range page.CommonPrefixes {
		add(dir.Prefix)
	}
	l.Credentials, err = o.Credentials.Retrieve(ctx)
	return l, err
}
