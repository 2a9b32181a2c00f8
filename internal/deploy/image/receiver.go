package image

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path"
	"strconv"
	"strings"
	"sync"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// receiver is as much of a registry as a builder needs for one push. It claims to have the layers that the
// control plane has, so that the builder does not read them. It serves no content.
type receiver struct {
	exporter *Exporter
	files    sync.Map // each Blob that has arrived, by its name in an OCI layout
	uploads  sync.Map // the Blob that each unfinished upload has so far, by its ID
}

func (r *receiver) open(name string) (io.ReadCloser, error) {
	file, ok := r.files.Load(name)
	if !ok {
		return nil, &fs.PathError{Op: "open", Path: name, Err: fs.ErrNotExist}
	}
	return os.Open(file.(Blob).Path)
}

func (r *receiver) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	dir, name := path.Split(req.URL.Path)
	w.Header().Set("Docker-Distribution-API-Version", "registry/2.0")
	switch {
	case req.URL.Path == "/v2/":
	case req.Method == http.MethodHead && strings.HasSuffix(dir, "/blobs/"):
		r.describe(w, name)
	case req.Method == http.MethodPost && strings.HasSuffix(dir, "/blobs/uploads/"):
		w.Header().Set("Location", dir+rand.Text())
		w.WriteHeader(http.StatusAccepted)
	case req.Method == http.MethodPatch, req.Method == http.MethodPut:
		if err := r.receive(w, req, name); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest) // a builder does not retry this status
		}
	default:
		w.WriteHeader(http.StatusNotFound)
	}
}

// describe answers whether a blob exists. Podman and Buildah ask about a layer by its diff ID. Docker asks by
// its compressed digest, also after sending it.
func (r *receiver) describe(w http.ResponseWriter, name string) {
	digest, err := v1.NewHash(name)
	if err != nil {
		w.WriteHeader(http.StatusNotFound)
		return
	}
	blob, found := r.files.Load(blobFile(digest))
	if diffID := digest; !found {
		r.exporter.recall("alias", digest, &diffID)
		blob, found = r.exporter.storedLayer(diffID)
	}
	if !found {
		w.WriteHeader(http.StatusNotFound)
		return
	}
	w.Header().Set("Content-Length", strconv.FormatInt(blob.(Blob).Size, 10))
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Docker-Content-Digest", name)
}

// receive stores a manifest or blob under the digest of its content. Builders send that in one request: either
// a PUT, or a PATCH that an empty PUT completes.
func (r *receiver) receive(w http.ResponseWriter, req *http.Request, id string) error {
	blob, err := r.exporter.write(func(file io.Writer) error {
		_, err := io.Copy(file, req.Body)
		return err
	})
	if err != nil {
		return err
	}
	w.Header().Set("Location", req.URL.Path)
	if req.Method == http.MethodPatch {
		r.uploads.Store(id, blob)
		w.Header().Set("Range", fmt.Sprintf("0-%d", max(blob.Size-1, 0)))
		w.WriteHeader(http.StatusAccepted)
		return nil
	}
	if patched, ok := r.uploads.LoadAndDelete(id); ok {
		blob = patched.(Blob)
	}
	if claimed := cmp.Or(req.URL.Query().Get("digest"), blob.Digest); claimed != blob.Digest {
		return fmt.Errorf("received %s instead of %s", blob.Digest, claimed)
	}
	r.files.Store(blobFile(blob.descriptor("").Digest), blob)
	w.Header().Set("Docker-Content-Digest", blob.Digest)
	w.WriteHeader(http.StatusCreated)
	return nil
}
