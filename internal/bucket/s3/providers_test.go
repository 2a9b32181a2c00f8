package s3

import (
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/remote"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/bucket/buckettest"
)

// conditions is what a server does with If-None-Match on a write.
type conditions int

const (
	enforced conditions = iota
	ignored             // Garage and Google Cloud Storage
	rejected
)

// provider is an S3 server that differs from AWS as Cloudflare R2 does: it has no versions and no Object Lock, and a
// token for objects cannot read a bucket's settings. Like Google's, it rewrites Accept-Encoding before it checks a signature.
type provider struct {
	conditions conditions
	// conflict, if set, runs instead of the next write that would create an object, which gets a 409.
	conflict func(key string)

	mu      sync.Mutex
	objects map[string][]byte
	uploads map[string][]byte // by ID; a missing one cannot be completed
}

func (p *provider) start(t *testing.T, lock LockMode) *Bucket {
	for name, value := range map[string]string{"AWS_ACCESS_KEY_ID": "key", "AWS_SECRET_ACCESS_KEY": "secret", "AWS_EC2_METADATA_DISABLED": "true"} {
		t.Setenv(name, value)
	}
	p.objects, p.uploads = map[string][]byte{}, map[string][]byte{}
	server := httptest.NewServer(p)
	t.Cleanup(server.Close)
	b, err := New(t.Context(), Location{Bucket: "bucket", Prefix: "eu/", Region: "auto", Endpoint: server.URL}, lock)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func writeError(w http.ResponseWriter, status int, code string) {
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
}

func (p *provider) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	p.mu.Lock()
	defer p.mu.Unlock()
	key, query := strings.TrimPrefix(r.URL.Path, "/bucket/"), r.URL.Query()
	id := query.Get("uploadId")
	parts, uploading := p.uploads[id]
	switch {
	case strings.Contains(r.Header.Get("Authorization"), "accept-encoding"):
		writeError(w, http.StatusForbidden, "SignatureDoesNotMatch")
	case r.Header.Get("Accept-Encoding") != "identity": // the content could arrive changed
		writeError(w, http.StatusBadRequest, "InvalidArgument")
	case query.Has("versions"), query.Has("versionId"), r.Header.Get("X-Amz-Object-Lock-Mode") != "":
		writeError(w, http.StatusNotImplemented, "NotImplemented")
	case query.Has("object-lock"):
		writeError(w, http.StatusForbidden, "AccessDenied")
	case query.Has("list-type"):
		p.list(w, query.Get("prefix"), max(query.Get("start-after"), query.Get("continuation-token")))
	case query.Has("uploads"):
		id = strconv.FormatInt(time.Now().UnixNano(), 10)
		p.uploads[id] = nil
		fmt.Fprintf(w, "<R><UploadId>%s</UploadId></R>", id)
	case id != "" && !uploading:
		writeError(w, http.StatusNotFound, "NoSuchUpload")
	case uploading && r.Method == http.MethodPut:
		p.uploads[id] = append(parts, body...)
	case uploading:
		delete(p.uploads, id)
		if r.Method == http.MethodPost {
			p.create(w, r, key, parts)
		}
	case r.Method == http.MethodPut:
		p.create(w, r, key, body)
	case r.Method == http.MethodDelete:
		delete(p.objects, key)
	case p.objects[key] == nil:
		writeError(w, http.StatusNotFound, "NoSuchKey")
	default:
		http.ServeContent(w, r, "", time.Now(), bytes.NewReader(p.objects[key]))
	}
}

func (p *provider) create(w http.ResponseWriter, r *http.Request, key string, content []byte) {
	conditional := r.Header.Get("If-None-Match") == "*"
	switch {
	case conditional && p.conditions == rejected:
		writeError(w, http.StatusNotImplemented, "NotImplemented")
	case conditional && p.conditions == enforced && p.objects[key] != nil:
		writeError(w, http.StatusPreconditionFailed, "PreconditionFailed")
	case conditional && p.conflict != nil:
		p.conflict(key)
		p.conflict = nil
		writeError(w, http.StatusConflict, codeConflict)
	default:
		p.objects[key] = append([]byte{}, content...)
		fmt.Fprint(w, "<R></R>")
	}
}

// list returns pages of two objects.
func (p *provider) list(w http.ResponseWriter, prefix, after string) {
	type object struct {
		Key          string
		Size         int
		LastModified time.Time
	}
	var page struct {
		XMLName               xml.Name `xml:"ListBucketResult"`
		Contents              []object
		IsTruncated           bool
		NextContinuationToken string
	}
	for _, key := range slices.Sorted(maps.Keys(p.objects)) {
		if !strings.HasPrefix(key, prefix) || key <= after {
			continue
		}
		if page.IsTruncated = len(page.Contents) == 2; page.IsTruncated {
			break
		}
		page.Contents, page.NextContinuationToken = append(page.Contents, object{key, len(p.objects[key]), time.Now().UTC()}), key
	}
	xml.NewEncoder(w).Encode(page)
}

func TestServerWithoutVersions_Conformance(t *testing.T) {
	buckettest.Run(t, func(t *testing.T) bucket.Bucket { return new(provider).start(t, LockAuto) })
}

func TestCheck_RefusesUnsafeServers(t *testing.T) {
	for name, tc := range map[string]struct {
		conditions conditions
		lock       LockMode
		refusal    string
	}{
		"R2":                     {},
		"R2 with a history lock": {lock: LockCompliance, refusal: "does not have Object Lock"},
		"conditions are ignored": {conditions: ignored, refusal: "ignores If-None-Match"},
		"conditions are refused": {conditions: rejected, refusal: "NotImplemented"},
	} {
		t.Run(name, func(t *testing.T) {
			p := &provider{conditions: tc.conditions}
			err := p.start(t, tc.lock).Check(t.Context())
			reason, _ := remote.Describe(err)
			if (err == nil) != (tc.refusal == "") || err != nil && (reason != remote.Misconfigured || !strings.Contains(err.Error(), tc.refusal)) {
				t.Errorf("Check = %v (%s), want the refusal %q", err, reason, tc.refusal)
			}
			if len(p.objects) > 0 {
				t.Errorf("Check left %d objects", len(p.objects))
			}
		})
	}
}

// A replica that starts during an outage has not checked the server.
func TestPut_DoesNotTrustAnUncheckedServer(t *testing.T) {
	p := &provider{conditions: ignored}
	b := p.start(t, LockAuto)
	p.objects["eu/cluster.json"] = []byte("theirs")
	_, err := b.Put(t.Context(), "cluster.json", strings.NewReader("ours"), true)
	if reason, _ := remote.Describe(err); reason != remote.Misconfigured || string(p.objects["eu/cluster.json"]) != "theirs" {
		t.Errorf("Put = %v, and left %q", err, p.objects["eu/cluster.json"])
	}
}

func TestPut_Conflict(t *testing.T) {
	for name, tc := range map[string]struct {
		size     int
		otherWon bool
		want     error
	}{
		"one request is repeated":            {size: 1},
		"parts must be uploaded again":       {size: partBytes + 1, want: errcode.Unavailable},
		"parts have lost to another request": {size: partBytes + 1, otherWon: true, want: bucket.ErrExists},
	} {
		t.Run(name, func(t *testing.T) {
			p := new(provider)
			b := p.start(t, LockAuto)
			p.conflict = func(key string) {
				if tc.otherWon {
					p.objects[key] = []byte("other")
				}
			}
			put := func() error {
				_, err := b.Put(t.Context(), "blob", bytes.NewReader(make([]byte, tc.size)), true)
				return err
			}
			err := put()
			if !errors.Is(err, tc.want) {
				t.Fatalf("Put = %v, want %v", err, tc.want)
			}
			if tc.want == errcode.Unavailable && (!IsOutage(err) || put() != nil) {
				t.Errorf("Put = %v; want an error that passes when it is repeated", err)
			}
		})
	}
}
