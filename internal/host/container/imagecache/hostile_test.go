//go:build integration

package imagecache

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// blobs is a registry that answers each request for a digest with the given handler.
type blobs map[string]http.HandlerFunc

func (b blobs) add(kind types.MediaType, content []byte) v1.Descriptor {
	d := v1.Descriptor{MediaType: kind, Digest: hashOf(content), Size: int64(len(content))}
	b[d.Digest.String()] = func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", string(kind))
		w.Header().Set("Content-Length", strconv.Itoa(len(content)))
		_, _ = w.Write(content)
	}
	return d
}

func (b blobs) addJSON(kind types.MediaType, v any) v1.Descriptor {
	content, _ := json.Marshal(v)
	return b.add(kind, content)
}

// addImage adds an image of one layer, and returns its manifest's descriptor.
func (b blobs) addImage(layer v1.Descriptor, diffIDs ...v1.Hash) v1.Descriptor {
	config := b.addJSON(types.OCIConfigJSON, v1.ConfigFile{OS: "linux", Architecture: runtime.GOARCH, RootFS: v1.RootFS{DiffIDs: diffIDs}})
	return b.addJSON(types.OCIManifestSchema1, v1.Manifest{SchemaVersion: 2, Config: config, Layers: []v1.Descriptor{layer}})
}

func (b blobs) serve(t *testing.T, manifest v1.Descriptor) workload.Container {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if handler := b[path.Base(r.URL.Path)]; handler != nil {
			handler(w, r)
		}
	}))
	t.Cleanup(server.Close)
	return workload.Container{Image: server.Listener.Addr().String() + "/app:1", Digest: manifest.Digest.String()}
}

// Each attack is followed by a pull of the image that it imitates.
func TestGet_HostileRegistryCannotPoisonCache(t *testing.T) {
	type parts struct {
		blobs
		layer, manifest, index v1.Descriptor
	}
	good, evil := archiveOf(t, "good"+strings.Repeat(hashOf(nil).Hex, 20)), archiveOf(t, "evil")
	forged := func(img parts, content []byte) v1.Descriptor {
		return img.addImage(img.add(types.OCILayer, content), hashOf(evil))
	}
	for compression, compress := range compressions {
		for attack, prepare := range map[string]func(parts) (requested v1.Descriptor){
			"shorter layer and a close": func(img parts) v1.Descriptor {
				img.blobs[img.layer.Digest.String()] = func(w http.ResponseWriter, _ *http.Request) {
					w.Header().Set("Content-Length", strconv.FormatInt(img.layer.Size, 10))
					_, _ = w.Write(compress(evil))
				}
				return img.addImage(img.layer, hashOf(evil))
			},
			"wrong diff ID": func(img parts) v1.Descriptor { return img.addImage(img.layer, hashOf(evil)) },
			"no diff ID":    func(img parts) v1.Descriptor { return img.addImage(img.layer) },
			"other manifest": func(img parts) v1.Descriptor {
				img.blobs[img.manifest.Digest.String()] = img.blobs[forged(img, compress(evil)).Digest.String()]
				return img.manifest
			},
			"manifest whose digest is only in a header": func(img parts) v1.Descriptor {
				body := httptest.NewRecorder()
				img.blobs[forged(img, compress(evil)).Digest.String()](body, nil)
				img.blobs[img.manifest.Digest.String()] = func(w http.ResponseWriter, _ *http.Request) {
					w.Header().Set("Content-Type", string(types.DockerManifestSchema1Signed))
					w.Header().Set("Docker-Content-Digest", img.manifest.Digest.String())
					_, _ = body.Body.WriteTo(w)
				}
				return img.index
			},
		} {
			t.Run(compression+"/"+attack, func(t *testing.T) {
				build := func() parts {
					img := parts{blobs: blobs{}}
					img.layer = img.add(types.OCILayer, compress(good))
					img.manifest = img.addImage(img.layer, hashOf(good))
					img.manifest.Platform = &v1.Platform{OS: "linux", Architecture: runtime.GOARCH}
					img.index = img.addJSON(types.OCIImageIndex, v1.IndexManifest{SchemaVersion: 2, Manifests: []v1.Descriptor{img.manifest}})
					return img
				}
				f, hostile, honest := &fixture{t: t}, build(), build()
				f.open(t.TempDir())
				ref := hostile.serve(t, prepare(hostile))
				if _, err := f.Get(t.Context(), ref, anonymous); err == nil {
					t.Error("the hostile image was accepted")
				}
				f.wantEntries(f.path(dirLayers), 0)
				f.wantEntries(f.path(dirImages), 0)
				img := f.get(honest.serve(t, honest.index), nil)
				if got, err := os.ReadFile(filepath.Join(img.Layers[0], "file")); !bytes.HasPrefix(got, []byte("good")) {
					t.Errorf("the honest image's file = %.20q, %v", got, err)
				}
				if _, err := f.Get(t.Context(), ref, anonymous); err == nil && ref.Digest != honest.index.Digest.String() {
					t.Error("the hostile image was accepted once its layer was cached")
				}
			})
		}
	}
}

func TestGet_RefusesBombs(t *testing.T) {
	var huge bytes.Buffer // only the header, which must suffice for the refusal
	if err := tar.NewWriter(&huge).WriteHeader(&tar.Header{Name: "file", Size: 1 << 62}); err != nil {
		t.Fatal(err)
	}
	f, registry := &fixture{t: t}, blobs{}
	f.open(t.TempDir())
	for name, manifest := range map[string]v1.Descriptor{
		"file":     registry.addImage(registry.add(types.OCILayer, compressions["zstd"](huge.Bytes())), hashOf(huge.Bytes())),
		"download": registry.addImage(v1.Descriptor{Digest: hashOf(nil), Size: 1 << 50}, hashOf(nil)),
		"manifest": registry.add(types.OCIManifestSchema1, bytes.Repeat([]byte(" "), 5<<20)),
	} {
		if _, err := f.Get(t.Context(), registry.serve(t, manifest), anonymous); !errcode.HasReason(err, image.ReasonTooLarge) {
			t.Errorf("%s: Get = %v, want %s", name, err, image.ReasonTooLarge)
		}
		f.wantEntries(f.path(dirTemp), 0)
	}
}

func TestGet_CachedPrivateImageNeedsItsPullSecret(t *testing.T) {
	f, registry, archive := &fixture{t: t}, blobs{}, archiveOf(t, "private")
	f.open(t.TempDir())
	layer := registry.add(types.OCILayer, archive)
	ref := registry.serve(t, registry.addImage(layer, hashOf(archive)))
	ref.PullSecret, f.inUse = "team", map[string]bool{ref.Digest: true}
	f.get(ref, nil)

	thief := blobs{} // it knows every digest, but has no layer
	layer.Annotations = map[string]string{"another": "image"}
	sameLayer := thief.serve(t, thief.addImage(layer, hashOf(archive)))
	for _, stolen := range []workload.Container{sameLayer, {Image: sameLayer.Image, Digest: ref.Digest}} {
		for _, stolen.PullSecret = range []string{"", "other-team", ref.PullSecret} {
			if _, err := f.Get(t.Context(), stolen, anonymous); err == nil {
				t.Errorf("%+v was served from the cache", stolen)
			}
		}
	}
	clear(registry)
	sibling := ref
	sibling.Image = strings.Replace(ref.Image, "/app:1", "/other:1", 1)
	if _, err := f.Get(t.Context(), sibling, anonymous); err == nil {
		t.Error("another repository of the registry was served from the cache")
	}
	ref.Image = strings.Replace(ref.Image, "/app:1", "/app:2", 1)
	if err := os.Chtimes(f.path(dirImages, entryName(ref.Digest, ref)), time.Time{}, time.Unix(1, 0)); err != nil {
		t.Fatal(err)
	}
	f.trimTo(0)
	f.get(ref, nil)
}
