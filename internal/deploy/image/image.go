// Package image is the container registry client of the control plane, which resolves tags to digests,
// and of hosts, which download images by digest. It also builds and exports images that are uploaded instead.
package image

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"golang.org/x/sync/errgroup"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	egress "github.com/fairlead-platform/fairlead/internal/base/remote"
)

// Reasons of the errors that a [Client] returns.
const (
	ReasonNotFound      = "ImageNotFound"
	ReasonAccessDenied  = "RegistryAccessDenied"
	ReasonUnreachable   = "RegistryUnreachable"
	ReasonRateLimited   = "RegistryRateLimited"
	ReasonAddressDenied = "RegistryAddressDenied"
	ReasonWrongPlatform = "ImagePlatformMismatch"
	ReasonCorrupt       = "ImageCorrupt"
	ReasonTooLarge      = "ImageTooLarge"
)

const (
	// resolveTimeout is short enough for the error to reach the client before its request times out.
	resolveTimeout   = 8 * time.Second
	maxConfigBytes   = 4 << 20
	maxManifestBytes = 4 << 20
	maxIndexDepth    = 4
	maxVariants      = 64
)

// Client accesses registries. The zero value is ready to use.
type Client struct {
	// Insecure lists the registries, as HOST[:PORT], that may use plain HTTP and resolve to loopback or
	// link-local addresses. See also [Client.LocalRegistry].
	Insecure []string
	// SharedLogins lists the registries, as HOST[:PORT], for which requests without credentials use the
	// Docker or Podman login of the current user.
	SharedLogins []string

	hub string // replaces Docker Hub's address in tests
}

// Resolve returns the digest of the image or multi-platform index that reference names.
func (c Client) Resolve(ctx context.Context, reference string, creds Credentials) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	desc, err := c.describe(ctx, reference, creds)
	if err != nil {
		return "", fmt.Errorf("cannot resolve image %s: %w", reference, err)
	}
	return desc.Digest.String(), nil
}

// describe returns the descriptor of a manifest or index. Docker Hub counts a download as a pull, and is trusted to
// have what it says, so it is only asked for the headers. Any other registry must prove that it has the content.
func (c Client) describe(ctx context.Context, reference string, creds Credentials) (v1.Descriptor, error) {
	ref, options, err := c.prepare(ctx, reference, creds)
	if err != nil {
		return v1.Descriptor{}, err
	}
	if ref.Context().RegistryStr() == cmp.Or(c.hub, name.DefaultRegistry) {
		desc, err := remote.Head(ref, options...)
		if err != nil {
			return v1.Descriptor{}, classify(err)
		}
		return *desc, nil
	}
	desc, err := download(ref, options)
	if err != nil {
		return v1.Descriptor{}, err
	}
	if index, err := v1.ParseIndexManifest(bytes.NewReader(desc.Manifest)); err != nil || len(index.Manifests) > 0 {
		desc.MediaType = types.OCIImageIndex // whatever the response claims
	}
	return desc.Descriptor, nil
}

// CheckVariants returns an error unless the registry has every variant of the image that reference names by its digest.
// Otherwise an index could name another user's image, which a Kubernetes node would take from its cache.
func (c Client) CheckVariants(ctx context.Context, reference string, creds Credentials) error {
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	desc, err := c.get(ctx, reference, creds)
	if err != nil {
		return fmt.Errorf("cannot read image %s: %w", reference, err)
	}
	invalid := Corrupt(errcode.Invalid, "image %s has an invalid or nested index, or more than %d variants", reference, maxVariants)
	index, err := v1.ParseIndexManifest(bytes.NewReader(desc.Manifest)) // whatever media type this response claims
	if err != nil || len(index.Manifests) > maxVariants {
		return invalid
	}
	repository, _, _ := strings.Cut(reference, "@")
	var reading errgroup.Group
	reading.SetLimit(8)
	for _, v := range index.Manifests {
		if v.Platform != nil && v.Platform.OS == "unknown" { // no node runs an attestation
			continue
		}
		reading.Go(func() error {
			variant, err := c.describe(ctx, repository+"@"+v.Digest.String(), creds)
			switch {
			case errcode.HasReason(err, ReasonNotFound):
				return errcode.New(errcode.Invalid, "push the image for every platform that its index lists",
					"the registry lacks variant %s of image %s", v.Digest, reference).WithReason(ReasonNotFound)
			case err != nil:
				return fmt.Errorf("cannot read variant %s of image %s: %w", v.Digest, reference, err)
			case variant.MediaType.IsIndex(), v.MediaType.IsIndex():
				return invalid
			}
			return nil
		})
	}
	return reading.Wait()
}

// Open returns the variant of an image that can run on this machine. Its layers are downloaded when
// they are read, until ctx is done, and the caller must verify them.
func (c Client) Open(ctx context.Context, reference string, creds Credentials) (v1.Image, error) {
	desc, _, err := c.getVariant(ctx, reference, creds, runsHere)
	if err != nil {
		return nil, err
	}
	img, config, err := openVariant(desc)
	if err != nil {
		return nil, err
	}
	if err := CheckPlatform(config); err != nil {
		return nil, err
	}
	return img, nil
}

// openVariant returns the image that a manifest describes, and its verified configuration.
func openVariant(desc *remote.Descriptor) (v1.Image, *v1.ConfigFile, error) {
	img, err := desc.Image()
	if err != nil {
		return nil, nil, classify(err)
	}
	manifest, err := img.Manifest()
	if err != nil || manifest.Config.Size < 0 || manifest.Config.Size > maxConfigBytes {
		return nil, nil, errcode.New(errcode.Invalid, "", "its manifest is invalid")
	}
	raw, err := img.RawConfigFile()
	if err != nil {
		return nil, nil, classify(err)
	}
	if actual, size, _ := v1.SHA256(bytes.NewReader(raw)); actual != manifest.Config.Digest || size != manifest.Config.Size {
		return nil, nil, Corrupt(errcode.Unavailable, "the registry sent a configuration of %d bytes with the digest %s", size, actual)
	}
	config, err := img.ConfigFile()
	if err != nil {
		return nil, nil, Corrupt(errcode.Invalid, "its configuration is invalid: %w", err)
	}
	return img, config, nil
}

// getVariant follows indexes to a manifest whose platform suits the earliest of preferences, or else has none. It
// fetches each one with get, which verifies it. It also returns the digest that reference itself names.
func (c Client) getVariant(ctx context.Context, reference string, creds Credentials, preferences ...func(*v1.Platform) bool,
) (_ *remote.Descriptor, digest string, _ error) {
	for range maxIndexDepth {
		desc, err := c.get(ctx, reference, creds)
		if err != nil {
			return nil, "", err
		}
		if digest = cmp.Or(digest, desc.Digest.String()); !desc.MediaType.IsIndex() {
			return desc, digest, nil
		}
		index, err := v1.ParseIndexManifest(bytes.NewReader(desc.Manifest))
		if err != nil {
			return nil, "", Corrupt(errcode.Invalid, "its index is invalid: %w", err)
		}
		i := slices.IndexFunc(index.Manifests, func(d v1.Descriptor) bool { return d.Platform == nil })
		for _, suits := range slices.Backward(preferences) {
			if j := slices.IndexFunc(index.Manifests, func(d v1.Descriptor) bool { return d.Platform != nil && suits(d.Platform) }); j >= 0 {
				i = j
			}
		}
		if i < 0 {
			return nil, "", wrongPlatform("other platforms")
		}
		repository, _, _ := strings.Cut(reference, "@")
		reference = repository + "@" + index.Manifests[i].Digest.String()
	}
	return nil, "", Corrupt(errcode.Invalid, "its indexes are nested too deeply")
}

var localPlatform = v1.Platform{OS: "linux", Architecture: runtime.GOARCH}

func runsHere(p *v1.Platform) bool { return p == nil || p.Satisfies(localPlatform) }

func wrongPlatform(builtFor string) error {
	return errcode.New(errcode.Invalid, "", "it was built for %s, but this host is %s", builtFor, localPlatform).WithReason(ReasonWrongPlatform)
}

// get downloads and verifies a manifest or index.
func (c Client) get(ctx context.Context, reference string, creds Credentials) (*remote.Descriptor, error) {
	ref, options, err := c.prepare(ctx, reference, creds)
	if err != nil {
		return nil, err
	}
	return download(ref, options)
}

// prepare parses a reference, and returns the options for a request to its registry.
func (c Client) prepare(ctx context.Context, reference string, creds Credentials) (name.Reference, []remote.Option, error) {
	ref, err := name.ParseReference(reference)
	if err == nil && c.allowsHTTP(ref.Context().RegistryStr()) {
		ref, err = name.ParseReference(reference, name.Insecure)
	}
	if err == nil && !fs.ValidPath(ref.Context().RepositoryStr()) { // a registry might resolve it to another repository
		err = fmt.Errorf("repository name %q has an empty or relative component", ref.Context().RepositoryStr())
	}
	if err != nil {
		return nil, nil, errcode.Wrap(errcode.Invalid, "use [REGISTRY/]NAME[:TAG] with a lower-case name", err)
	}
	auth, err := creds.authenticator(ctx, ref.Context(), c.SharedLogins)
	if err != nil {
		return nil, nil, err
	}
	return ref, []remote.Option{
		remote.WithContext(ctx), remote.WithAuth(auth), remote.WithPlatform(localPlatform), remote.WithUserAgent("fairlead"),
		remote.WithTransport(limitManifests{policyTransport{c, c.LocalRegistry(reference) != ""}}),
	}, nil
}

func download(ref name.Reference, options []remote.Option) (*remote.Descriptor, error) {
	desc, err := remote.Get(ref, options...)
	if err != nil {
		return nil, classify(err)
	}
	// For one media type, the library believes the digest in a response header.
	if _, pinned := ref.(name.Digest); pinned {
		if actual, _, _ := v1.SHA256(bytes.NewReader(desc.Manifest)); actual.String() != ref.Identifier() {
			return nil, Corrupt(errcode.Unavailable, "the registry sent a manifest with the digest %s", actual)
		}
	}
	return desc, nil
}

// Corrupt returns an error with [ReasonCorrupt], for content that is not what its image declares.
func Corrupt(code errcode.Code, format string, args ...any) error {
	return errcode.New(code, "if this persists, push the image again, and check the registry and any proxy", format, args...).WithReason(ReasonCorrupt)
}

// limitManifests enforces maxManifestBytes. The library's own limit lets one response use gigabytes of
// memory once it is decoded.
type limitManifests struct{ http.RoundTripper }

func (t limitManifests) RoundTrip(req *http.Request) (*http.Response, error) {
	res, err := t.RoundTripper.RoundTrip(req)
	if err == nil && strings.Contains(req.Header.Get("Accept"), "manifest") { // a redirect keeps the header
		res.Body = http.MaxBytesReader(nil, res.Body, maxManifestBytes)
	}
	return res, err
}

// classify adds a code, reason and hint to the error of a registry request.
func classify(err error) error {
	invalid := func(reason, hint, message string) error {
		return &errcode.Error{Code: errcode.Invalid, Reason: reason, Hint: hint, Message: message}
	}
	_, tooLarge := errors.AsType[*http.MaxBytesError](err)
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	response, answered := errors.AsType[*transport.Error](err)
	hint := "check the registry's address, and that it is running"
	switch {
	case tooLarge:
		return invalid(ReasonTooLarge, "", fmt.Sprintf("its manifest is larger than %d MiB", maxManifestBytes>>20))
	case errors.Is(err, egress.ErrDenied):
		return invalid(ReasonAddressDenied, "the registry, its redirects and its token server must have routable addresses, "+
			"unless the control plane and hosts list them under --insecure-registry", err.Error())
	case answered && response.StatusCode == http.StatusNotFound:
		return invalid(ReasonNotFound, "check the name and tag, and that the image was pushed", "the registry has no such image")
	case answered && (response.StatusCode == http.StatusUnauthorized || response.StatusCode == http.StatusForbidden):
		return invalid(ReasonAccessDenied, deniedHint(response.Request),
			"the registry denied access: the credentials are missing, wrong or expired, or the image does not exist")
	case answered && response.StatusCode == http.StatusTooManyRequests:
		return &errcode.Error{
			Code: errcode.Unavailable, Reason: ReasonRateLimited, Message: "the registry's rate limit is used up",
			Hint: "wait, log in with --pull-secret for a higher limit, or use another registry; Docker Hub counts pulls for six hours, by account or address",
		}
	case untrusted: // a retry would not help
		return invalid(ReasonUnreachable, "the registry's certificate must match its name, and its CA must be in the system's trust store; "+
			"restart Fairlead after changing that store", err.Error())
	case errors.Is(err, http.ErrSchemeMismatch), errors.Is(err, errPlainHTTP):
		hint = "if the registry has no TLS, start the control plane and hosts with --insecure-registry"
	}
	return &errcode.Error{Code: errcode.Unavailable, Reason: ReasonUnreachable, Message: err.Error(), Hint: hint}
}
