package desired

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/secret"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// The pull secret does not exist, so any attempt to ask the registry fails.
func TestPinImage_DigestDoesNotProveAccessToAPrivateImage(t *testing.T) {
	st := memory.Open(memory.Options{})
	defer st.Close()
	w := &Writer{Store: st, State: &state.Reader{Store: st}, Secrets: &secret.Store{Records: st}}
	private := workload.Template{Container: workload.Container{Image: "r.example/app:1", Digest: "sha256:" + strings.Repeat("a", 64), PullSecret: "login"}}
	var tx records.Tx
	records.Put(&tx, service.KindDesired, "web", 0, service.Desired{Template: private})
	records.Put(&tx, service.KindDesired, "deleted", 0, service.Desired{Template: private, Deleted: true})
	records.Put(&tx, job.KindJob, "report", 0, job.Job{Spec: job.Spec{Template: private}})
	if err := tx.Commit(t.Context(), st); err != nil {
		t.Fatal(err)
	}
	for name, accepted := range map[string]bool{"web": true, "report": true, "deleted": false, "other": false} {
		if err := w.pinImage(t.Context(), Request{Service: name}, new(private.Container), false); (err == nil) != accepted {
			t.Errorf("%s: error = %v, want accepted = %v", name, err, accepted)
		}
	}
}

func TestPinImage_ForPodsWithoutAccessToTheRegistry(t *testing.T) {
	registry := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v2/" {
			w.WriteHeader(http.StatusForbidden)
		}
	}))
	defer registry.Close()
	st := memory.Open(memory.Options{})
	defer st.Close()
	address, digest := registry.Listener.Addr().String(), "sha256:"+strings.Repeat("a", 64)
	w := &Writer{Store: st, State: &state.Reader{Store: st}, Secrets: &secret.Store{Records: st}, Registry: image.Client{Insecure: []string{address}}}
	tagged, pinned := address+"/app:1", address+"/app@"+digest
	var tx records.Tx
	known := workload.Container{Image: tagged, Digest: digest, ImageUser: "101"}
	records.Put(&tx, service.KindDesired, "web", 0, service.Desired{Template: workload.Template{Runtime: "k", Container: known}})
	for name, runtime := range map[string]string{"team-old": "k", "team-hosts": ""} {
		unread := workload.Template{Runtime: runtime, Container: workload.Container{Image: pinned, Digest: digest}}
		records.Put(&tx, service.KindDesired, name, 0, service.Desired{Template: unread})
	}
	if err := tx.Commit(t.Context(), st); err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct {
		workload string
		in       workload.Container
		pods     bool
		want     string // the image's user, or "error"
	}{
		"read by an earlier deploy": {"web", workload.Container{Image: tagged, Digest: digest}, true, "101"},
		"read for another workload": {"other", workload.Container{Image: tagged, Digest: digest}, true, "error"},
		"left to the nodes":         {"other", workload.Container{Image: pinned}, true, ""},
		"by a scoped user":          {"team-new", workload.Container{Image: pinned}, true, "error"},
		"kept by a scoped user":     {"team-old", workload.Container{Image: pinned}, true, ""},
		"moved by a scoped user":    {"team-hosts", workload.Container{Image: pinned}, true, "error"},
		"with a pull secret":        {"other", workload.Container{Image: pinned, PullSecret: "login"}, true, "error"},
		"moved to hosts":            {"web", known, false, ""},
	} {
		tc.in.ImageUser = "claimed"
		r := Request{Service: tc.workload}
		if strings.HasPrefix(tc.workload, "team-") {
			r.Author.Tenant = "team"
		}
		err := w.pinImage(t.Context(), r, &tc.in, tc.pods)
		if (err != nil) != (tc.want == "error") || err == nil && (tc.in.ImageUser != tc.want || tc.in.Digest != digest) {
			t.Errorf("%s: container = %+v, error = %v, want %q", name, tc.in, err, tc.want)
		}
	}
}

func TestPinImage_ScopedUsersIndexCannotNameAnotherImage(t *testing.T) {
	blobs := map[string]string{}
	add := func(content string) (descriptor string) {
		digest := fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(content)))
		blobs[digest] = content
		return fmt.Sprintf(`"digest":%q,"size":%d`, digest, len(content))
	}
	registry := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		content, found := blobs[path.Base(r.URL.Path)]
		if !found && r.URL.Path != "/v2/" {
			w.WriteHeader(http.StatusNotFound)
		} else if strings.Contains(content, "manifests") {
			w.Header().Set("Content-Type", "application/vnd.oci.image.index.v1+json")
		} else {
			w.Header().Set("Content-Type", "application/vnd.oci.image.manifest.v1+json")
		}
		io.WriteString(w, content)
	}))
	defer registry.Close()
	own, foreign := add(`{"config":{`+add(`{"os":"linux"}`)+`}}`), `"digest":"sha256:`+strings.Repeat("a", 64)+`"`
	index := func(other string) string {
		return `{"manifests":[{` + own + `,"platform":{"os":"linux"}},{` + other + `,"platform":{"os":"linux","architecture":"x86_64"}}]}`
	}
	blobs["honest"], blobs["foreign"], blobs["nested"] = index(own), index(foreign), index(add(index(foreign)))
	add(blobs["honest"])
	add(blobs["nested"])
	st, address := memory.Open(memory.Options{}), registry.Listener.Addr().String()
	defer st.Close()
	w := &Writer{Store: st, State: &state.Reader{Store: st}, Registry: image.Client{Insecure: []string{address}}}
	for _, tag := range []string{"honest", "foreign", "nested"} {
		for _, tenant := range []string{"", "team"} {
			r := Request{Service: "web", Author: service.Author{Tenant: tenant}}
			if err := w.pinImage(t.Context(), r, &workload.Container{Image: address + "/app:" + tag}, true); (err == nil) != (tag == "honest" || tenant == "") {
				t.Errorf("%s, deployed by %q: error = %v", tag, tenant, err)
			}
		}
	}
}
