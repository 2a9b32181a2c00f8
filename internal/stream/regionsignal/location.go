package regionsignal

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/bucket/s3"
)

// readLimit is large enough to detect a document that is too large.
const readLimit = maxDocumentBytes + 1

var (
	errMissing     = problemf(Missing, "there is no document")
	errNotModified = s3.ErrNotModified
	errModified    = s3.ErrModified
)

// stored is the content of a location.
type stored struct {
	content []byte
	exists  bool
	version string // for a conditional write; empty if the server provides none
	// cacheable is set if the content cannot change without a change of version.
	cacheable bool
}

// location is a place that holds one copy of the document. It is not safe for concurrent use.
type location interface {
	// read returns errMissing if there is no document. It may return errNotModified if the version is
	// knownVersion.
	read(ctx context.Context, knownVersion string) (stored, error)
	// write replaces previous. It returns errModified if it detects another writer's change.
	write(ctx context.Context, content []byte, previous stored) error
}

// openLocation parses an address. It performs no I/O.
func openLocation(address string) (location, error) {
	if strings.HasPrefix(address, "s3:") {
		object, err := s3.ParseObjectURL(address)
		return s3Location{object}, err
	}
	if filepath.IsAbs(address) {
		return fileLocation(address), nil
	}
	if !isHTTPURL(address) {
		return nil, errcode.New(errcode.Invalid, "use an https://, http:// or s3:// URL, or an absolute path", "invalid location %q", displayName(address))
	}
	return httpLocation{address, newHTTPClient()}, nil
}

func isHTTPURL(address string) bool {
	u, err := url.Parse(address)
	return err == nil && u.Host != "" && (u.Scheme == "http" || u.Scheme == "https")
}

// displayName returns an address without the parts that may hold credentials.
func displayName(address string) string {
	u, err := url.Parse(address)
	switch {
	case filepath.IsAbs(address):
		return address
	case err != nil:
		return "(not a URL)"
	case u.Scheme != "s3":
		u.RawQuery = ""
	}
	u.User = nil
	return u.String()
}

// newHTTPClient returns a client that uses HTTP/1.1, with which a timeout discards a dead connection.
func newHTTPClient() *http.Client {
	protocols := new(http.Protocols)
	protocols.SetHTTP1(true)
	return &http.Client{
		Transport: &http.Transport{
			Proxy: http.ProxyFromEnvironment, Protocols: protocols, IdleConnTimeout: 10 * time.Second, TLSHandshakeTimeout: 10 * time.Second,
			DialContext:         remote.Dialer{}.DialContext,
			MaxIdleConnsPerHost: maxRegions,
			DisableCompression:  true, // it would make ETags weak
		},
		CheckRedirect: func(r *http.Request, via []*http.Request) error {
			if via[0].Method != http.MethodGet || len(via) > 3 {
				return http.ErrUseLastResponse
			}
			return nil
		},
	}
}

// send is like client.Do, but its errors do not quote the URL.
func send(client *http.Client, req *http.Request) (*http.Response, error) {
	resp, err := client.Do(req)
	if errors.Is(err, context.DeadlineExceeded) {
		return nil, errors.New("no response")
	}
	if e, ok := errors.AsType[*url.Error](err); ok {
		return nil, e.Err
	}
	return resp, err
}

type httpLocation struct {
	url    string
	client *http.Client
}

func (l httpLocation) read(ctx context.Context, knownVersion string) (stored, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, l.url, nil)
	if err != nil {
		return stored{}, err
	}
	req.Header.Set("Cache-Control", "no-cache")
	if knownVersion != "" {
		req.Header.Set("If-None-Match", knownVersion)
	}
	resp, err := send(l.client, req)
	if err != nil {
		return stored{}, err
	}
	defer resp.Body.Close()
	content, err := io.ReadAll(io.LimitReader(resp.Body, readLimit))
	switch code := resp.StatusCode; {
	case code == http.StatusNotModified && knownVersion != "":
		return stored{}, errNotModified
	case code == http.StatusNotFound, code == http.StatusGone:
		return stored{}, errMissing
	case code != http.StatusOK:
		return stored{}, fmt.Errorf("GET returned status %d", code)
	}
	return stored{content: content, exists: true, version: resp.Header.Get("ETag"), cacheable: hasReliableETag(resp.Header)}, err
}

// hasReliableETag reports whether a later change will alter a response's ETag. Servers such as nginx
// derive it from a file's size and modification time in seconds, which two quick writes can share.
func hasReliableETag(h http.Header) bool {
	modified, err := http.ParseTime(h.Get("Last-Modified"))
	if err != nil {
		return true
	}
	now, err := http.ParseTime(h.Get("Date"))
	return err == nil && now.Sub(modified) >= 2*time.Second
}

func (l httpLocation) write(ctx context.Context, content []byte, previous stored) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodPut, l.url, bytes.NewReader(content))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/jose")
	if !previous.exists {
		req.Header.Set("If-None-Match", "*")
	} else if strings.HasPrefix(previous.version, `"`) { // a weak ETag never matches
		req.Header.Set("If-Match", previous.version)
	}
	resp, err := send(l.client, req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	switch {
	case resp.StatusCode == http.StatusPreconditionFailed:
		return errModified
	case resp.StatusCode/100 != 2:
		return fmt.Errorf("PUT returned status %d", resp.StatusCode)
	}
	// Some servers, including nginx, ignore the conditions. Reading again detects most lost races.
	if now, err := l.read(ctx, ""); err == nil && !bytes.Equal(now.content, content) {
		return errModified
	}
	return nil
}

type s3Location struct{ object *s3.Object }

func (l s3Location) read(ctx context.Context, knownVersion string) (stored, error) {
	content, etag, err := l.object.Read(ctx, knownVersion, readLimit)
	if errors.Is(err, bucket.ErrNotFound) {
		return stored{}, errMissing
	}
	return stored{content: content, exists: true, version: etag, cacheable: true}, err
}

func (l s3Location) write(ctx context.Context, content []byte, previous stored) error {
	return l.object.Write(ctx, content, previous.version)
}

// fileLocation is an absolute path.
type fileLocation string

func (l fileLocation) read(context.Context, string) (stored, error) {
	switch info, err := os.Stat(string(l)); {
	case errors.Is(err, fs.ErrNotExist):
		return stored{}, errMissing
	case err == nil && !info.Mode().IsRegular(): // opening a pipe would block
		return stored{}, errors.New("not a regular file")
	}
	f, err := os.Open(string(l))
	if err != nil {
		return stored{}, err
	}
	defer f.Close()
	content, err := io.ReadAll(io.LimitReader(f, readLimit))
	return stored{content: content, exists: true, version: fmt.Sprintf("%x", sha256.Sum256(content))}, err
}

func (l fileLocation) write(ctx context.Context, content []byte, previous stored) error {
	dir, err := os.Open(filepath.Dir(string(l)))
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := fsutil.Lock(dir); err != nil {
		return err
	}
	if now, _ := l.read(ctx, ""); now.version != previous.version {
		return errModified
	}
	return fsutil.Write(string(l), func(f *os.File) error {
		_, err := f.Write(content)
		return errors.Join(err, f.Chmod(0o644)) // a web server must be able to read it
	})
}
