package restic

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/bucket/s3"
)

// Location is where a repository is, or is to be.
type Location struct {
	// Address is a directory, or an S3 URL as in [s3.ParseURL].
	Address string
	Keys    s3.Keys
}

// Check validates the syntax of l.
func (l Location) Check() error {
	if !s3.IsURL(l.Address) {
		return nil
	}
	_, err := s3.ParseBackupURL(l.Address)
	return err
}

// String returns a canonical form of the address, without its parameters.
func (l Location) String() string {
	if !s3.IsURL(l.Address) {
		path, _ := filepath.Abs(l.Address) // it fails only without a working directory
		return cmp.Or(path, l.Address)
	}
	at, _ := s3.ParseBackupURL(l.Address) // see Check
	return at.String()
}

// backend is how restic reaches a location.
type backend struct {
	args, env []string
	names     []string // what the location holds
}

func (l Location) inspect(ctx context.Context) (backend, error) {
	if s3.IsURL(l.Address) {
		return l.inspectS3(ctx)
	}
	dir := l.String()
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) { // a missing parent may be a disk that is not mounted
		_, err = os.Stat(filepath.Dir(dir))
	}
	if err != nil {
		return backend{}, errcode.New(errcode.Invalid, "name a directory, or a new one whose parent exists", "cannot use %s: %w", dir, err)
	}
	b := backend{args: []string{"--repo", "local:" + dir}}
	for _, e := range entries {
		if e.Name() != "lost+found" {
			b.names = append(b.names, e.Name())
		}
	}
	return b, nil
}

func (l Location) inspectS3(ctx context.Context) (backend, error) {
	at, err := s3.ParseBackupURL(l.Address)
	if err != nil {
		return backend{}, err
	}
	listing, err := s3.Inspect(ctx, at, l.Keys)
	if err != nil {
		code, hint := errcode.Invalid, "check that the bucket exists, its region and endpoint, and the AWS credentials"
		if reason, _ := remote.Describe(err); reason == remote.Unreachable || reason == remote.Throttled {
			code, hint = errcode.Unavailable, "check the endpoint, and the network"
		}
		return backend{}, errcode.New(code, hint, "cannot use %s: %v", at, err).WithReason(ReasonUnreachable)
	}
	lookup := "dns"
	if listing.PathStyle {
		lookup = "path"
	}
	endpoint := strings.TrimSuffix(cmp.Or(listing.Endpoint, "https://s3."+listing.Region+".amazonaws.com"), "/")
	b := backend{names: listing.Names, args: []string{
		"--repo", "s3:" + endpoint + "/" + strings.TrimSuffix(at.Bucket+"/"+at.Prefix, "/"),
		"--option", "s3.region=" + listing.Region, "--option", "s3.bucket-lookup=" + lookup,
	}}
	if c := listing.Credentials; !c.CanExpire { // restic renews those of a role itself
		b.env = []string{"AWS_ACCESS_KEY_ID=" + c.AccessKeyID, "AWS_SECRET_ACCESS_KEY=" + c.SecretAccessKey, "AWS_SESSION_TOKEN=" + c.SessionToken}
	}
	if bundle := os.Getenv("AWS_CA_BUNDLE"); bundle != "" {
		b.args = append(b.args, "--cacert", bundle)
	}
	return b, nil
}

func (b backend) hasRepository() bool { return slices.Contains(b.names, "config") }
