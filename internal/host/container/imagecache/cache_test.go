//go:build integration

package imagecache

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/random"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/host/container/userns"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

// fixture is a cache that reaches a registry through a proxy.
type fixture struct {
	*Cache
	t        *testing.T
	registry *imagetest.Registry
	proxy    string
	inUse    map[string]bool
	onBody   func(body []byte) // sees and may modify each response
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{t: t, registry: imagetest.StartRegistry(t), inUse: map[string]bool{}, onBody: func([]byte) {}}
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: f.registry.Address})
	proxy.ModifyResponse = func(res *http.Response) error {
		defer res.Body.Close()
		body, err := io.ReadAll(res.Body)
		f.onBody(body)
		res.Body = io.NopCloser(bytes.NewReader(body))
		return err
	}
	server := httptest.NewServer(proxy)
	t.Cleanup(server.Close)
	f.proxy = server.Listener.Addr().String()
	f.open(t.TempDir())
	return f
}

func (f *fixture) open(dir string) {
	f.Cache = Open(f.t.Context(), Config{
		Dir: dir, IDs: userns.Detect(), InUse: func() map[string]bool { return f.inUse }, Log: slog.Default(),
	})
	f.syncFS = func(string) error { return nil }
}

func (f *fixture) push(layers ...imagetest.Layer) workload.Container {
	ref := f.registry.Push(f.t, "app:1", imagetest.Image(f.t, imagetest.Config{}, layers...))
	ref.Image = f.proxy + "/app:1"
	return ref
}

func anonymous(context.Context) (image.Credentials, error) { return image.Credentials("{}"), nil }

func (f *fixture) get(ref workload.Container, want error) Image {
	f.t.Helper()
	img, err := f.Get(f.t.Context(), ref, anonymous)
	if !errors.Is(err, want) {
		f.t.Errorf("Get = %v, want %v", err, want)
	}
	return img
}

// getLongAgo caches an image, and backdates its last use.
func (f *fixture) getLongAgo(ref workload.Container, age time.Duration) workload.Container {
	f.get(ref, nil)
	if err := os.Chtimes(f.path(dirImages, ref.Digest), time.Time{}, time.Now().Add(-age)); err != nil {
		f.t.Fatal(err)
	}
	return ref
}

func (f *fixture) wantEntries(dir string, want int) {
	f.t.Helper()
	if entries, _ := os.ReadDir(dir); len(entries) != want {
		f.t.Errorf("%s contains %v, want %d entries", dir, entries, want)
	}
}

func fileLayer(content string) imagetest.Layer {
	return imagetest.Layer{imagetest.File("file", content)}
}

func TestGet_DownloadsSharedLayerOnceAndWorksOffline(t *testing.T) {
	f := newFixture(t)
	var downloads atomic.Int32
	f.onBody = func(body []byte) { downloads.Add(int32(bytes.Count(body, []byte("shared")))) }
	a, b := f.push(fileLayer("shared"), fileLayer("a")), f.push(fileLayer("shared"), fileLayer("b"), fileLayer("shared"))
	var wg sync.WaitGroup
	for _, ref := range []workload.Container{a, b, a, b} {
		wg.Go(func() { f.get(ref, nil) })
	}
	wg.Wait()
	f.registry.Stop()
	f.open(f.cfg.Dir)
	if img := f.get(b, nil); len(img.Layers) != 2 || downloads.Load() != 1 {
		t.Errorf("layers = %v after %d downloads of the shared one; want 2 and 1", img.Layers, downloads.Load())
	}
}

func TestGet_SlowDownloadOutlivesCallerAndBlocksNothing(t *testing.T) {
	f := newFixture(t)
	ctx, cancel := context.WithCancel(t.Context())
	resume := make(chan struct{})
	f.onBody = func(body []byte) {
		if bytes.Contains(body, []byte("slow")) {
			cancel()
			<-resume // a second download would hang
		}
	}
	slow := f.push(fileLayer("base"), fileLayer("slow"))
	if _, err := f.Get(ctx, slow, anonymous); !errors.Is(err, errcode.Timeout) {
		t.Errorf("canceled Get = %v, want Timeout", err)
	}
	f.get(f.push(fileLayer("other")), nil)
	mirrored := slow
	mirrored.Image = f.registry.Address + "/app:1"
	f.trimTo(0)
	f.get(mirrored, nil)
	resume <- struct{}{}
	_, _, _ = f.imagePulls.Do(pullKey(slow), func() (any, error) { return nil, nil }) // awaits the pull
	f.get(slow, nil)
}

func TestGet_DecompressesLayers(t *testing.T) {
	f := newFixture(t)
	gzipped, err := random.Image(1024, 1)
	if err != nil {
		t.Fatal(err)
	}
	f.wantEntries(f.get(f.registry.Push(t, "app:1", gzipped), nil).Layers[0], 1)
}

func TestGet_RejectsCorruptDownload(t *testing.T) {
	f := newFixture(t)
	f.onBody = func(body []byte) { copy(body, bytes.ReplaceAll(body, []byte("good"), []byte("evil"))) }
	f.get(f.push(fileLayer("good")), errcode.Unavailable)
	f.wantEntries(f.path(dirLayers), 0)
	f.wantEntries(f.path(dirTemp), 0)
}

func TestGet_FetchesUnsyncedLayerAgainAfterCrash(t *testing.T) {
	f := newFixture(t)
	ref, crashed := f.push(fileLayer("content")), t.TempDir()
	f.syncFS = func(dir string) error { // the crash keeps the names of files, but loses their data
		return errors.Join(os.Truncate(filepath.Join(dir, layerFS, "file"), 0), os.CopyFS(crashed, os.DirFS(f.cfg.Dir)))
	}
	f.get(ref, nil)
	f.wantEntries(filepath.Join(crashed, dirTemp), 1)
	f.open(crashed)
	f.wantEntries(f.path(dirTemp), 1) // deleting it would delay the start of the host
	f.CleanUp()
	f.wantEntries(f.path(dirTemp), 0)
	if got, err := os.ReadFile(filepath.Join(f.get(ref, nil).Layers[0], "file")); string(got) != "content" {
		t.Errorf("file = %q, %v; want its content", got, err)
	}
}

func TestGet_FetchesDeletedLayerAgain(t *testing.T) {
	f := newFixture(t)
	ref := f.push(fileLayer("content"))
	if err := os.RemoveAll(f.get(ref, nil).Layers[0]); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(f.get(ref, nil).Layers[0], "file")); string(got) != "content" {
		t.Errorf("file = %q, %v; want its content", got, err)
	}
}

func TestGet_LayerCannotEscape(t *testing.T) {
	f := newFixture(t)
	outside := t.TempDir()
	victim, up := filepath.Join(outside, "victim"), strings.Repeat("../", 20)
	if err := os.WriteFile(victim, []byte("intact"), 0o600); err != nil {
		t.Fatal(err)
	}
	hardLink := imagetest.Entry{Header: tar.Header{Typeflag: tar.TypeLink, Name: "hard", Linkname: "link/victim"}}
	f.get(f.push(imagetest.Layer{imagetest.File(up+victim, "x")}), errcode.Invalid)
	f.get(f.push(imagetest.Layer{imagetest.File(".wh...", "")}), errcode.Invalid)
	f.get(f.push(imagetest.Layer{imagetest.Symlink("link", outside), hardLink}), errcode.Invalid)
	// Symbolic links are resolved within the image, as they are in the container.
	f.get(f.push(imagetest.Layer{
		imagetest.Symlink("absolute", outside), imagetest.File("absolute/new", "x"),
		imagetest.Symlink("relative", up+outside), imagetest.File("relative/.wh.victim", ""),
		imagetest.Symlink("file", victim), imagetest.File("file", "x"),
	}), nil)
	f.wantEntries(outside, 1)
	if got, err := os.ReadFile(victim); string(got) != "intact" {
		t.Errorf("the file outside the image is now %q, %v", got, err)
	}
}

func TestTrim_DeletesLeastRecentlyUsedImages(t *testing.T) {
	f := newFixture(t)
	running := f.getLongAgo(f.push(fileLayer("base"), fileLayer("running")), 3*time.Hour)
	f.getLongAgo(f.push(fileLayer("base"), fileLayer("old")), 2*time.Hour)
	recent := f.getLongAgo(f.push(fileLayer("recent")), time.Hour)
	f.registry.Stop()
	f.inUse[running.Digest] = true

	f.trimTo(3 * blockSize)
	f.wantEntries(f.path(dirLayers), 3)
	f.getLongAgo(recent, time.Hour)

	f.trimTo(0)
	f.wantEntries(f.path(dirLayers), 2)
	f.wantEntries(f.path(dirTemp), 0)
	f.get(running, nil)
}

func TestTrim_FreesDiskSpaceBelowSizeLimit(t *testing.T) {
	f := newFixture(t)
	f.inUse[f.getLongAgo(f.push(fileLayer("running")), time.Hour).Digest] = true
	f.getLongAgo(f.push(fileLayer("unused")), time.Hour)
	f.Trim()
	f.wantEntries(f.path(dirLayers), 2)
	f.cfg.MinFreeBytes = 1 << 60
	f.Trim()
	f.wantEntries(f.path(dirLayers), 1)
}
