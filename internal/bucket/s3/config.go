package s3

import (
	"cmp"
	"net/url"
	"regexp"
	"strconv"
	"strings"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/awsconfig"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/bucket"
)

// LockMode selects the Object Lock on blobs whose names have a retention date.
type LockMode string

// Lock modes. The zero value means LockAuto.
const (
	LockAuto       LockMode = "auto" // governance if the bucket has Object Lock, and otherwise off
	LockOff        LockMode = "off"
	LockGovernance LockMode = "governance"
	LockCompliance LockMode = "compliance"
)

// Required reports whether the mode needs a bucket with Object Lock.
func (m LockMode) Required() bool { return m == LockGovernance || m == LockCompliance }

// IsURL reports whether location is meant as a URL rather than as a directory.
func IsURL(location string) bool {
	return strings.Contains(location, "://") || strings.HasPrefix(location, "s3:")
}

// Location is a parsed bucket URL.
type Location struct {
	Bucket    string
	Prefix    string // empty, or ends with a slash
	Region    string
	Endpoint  string
	PathStyle *bool // nil selects path-style addressing for servers other than AWS
}

func (l Location) String() string { return strings.TrimSuffix("s3://"+l.Bucket+"/"+l.Prefix, "/") }

// ParseURL parses s3://NAME[/PREFIX] with the optional parameters region, endpoint and path-style.
// Errors do not quote the URL, in case it contains credentials.
func ParseURL(rawURL string) (Location, error) {
	return parseURL(rawURL, "--bucket", "use a directory, or s3://NAME[/PREFIX][?region=REGION&endpoint=URL&path-style=BOOL]")
}

func parseURL(rawURL, subject, hint string) (Location, error) {
	invalid := func(format string, args ...any) (Location, error) {
		return Location{}, errcode.New(errcode.Invalid, hint, "invalid "+subject+": "+format, args...)
	}
	u, err := url.Parse(rawURL)
	switch {
	case err != nil || u.Scheme != "s3" || u.Fragment != "":
		return invalid("not an S3 URL")
	case u.User != nil:
		return invalid("credentials belong in the AWS environment variables or files, not in the URL")
	case !regexp.MustCompile(`^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$`).MatchString(u.Host):
		return invalid("%q is not a bucket name", u.Host)
	}
	query, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return invalid("%w", err)
	}
	l := Location{Bucket: u.Host}
	if prefix := strings.Trim(u.Path, "/"); prefix != "" {
		if err := bucket.CheckName(prefix); err != nil {
			return invalid("bad prefix: %w", err)
		}
		l.Prefix = prefix + "/"
	}
	for name := range query {
		switch value := query.Get(name); name {
		case "region":
			l.Region = value
		case "endpoint":
			l.Endpoint = value
		case "path-style":
			pathStyle, err := strconv.ParseBool(value)
			if err != nil {
				return invalid("path-style must be true or false")
			}
			l.PathStyle = &pathStyle
		default:
			return invalid("unknown parameter %q", name)
		}
	}
	return l, awsconfig.Validate(&pb.AWSAccess{Endpoint: l.Endpoint})
}

// usePathStyle reports whether requests to endpoint name the bucket in the path instead of the host
// name. An empty endpoint means AWS.
func (l Location) usePathStyle(endpoint string) bool {
	if l.PathStyle != nil {
		return *l.PathStyle
	}
	u, err := url.Parse(cmp.Or(endpoint, "https://s3.amazonaws.com"))
	return err != nil || !strings.HasSuffix(u.Hostname(), ".amazonaws.com")
}
