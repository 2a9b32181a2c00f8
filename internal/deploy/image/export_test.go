package image

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// editedImage returns base with another configuration.
func editedImage(t *testing.T, base v1.Image, edit func(*v1.ConfigFile)) v1.Image {
	config, err := base.ConfigFile()
	noError(t, err)
	config = config.DeepCopy()
	edit(config)
	img, err := mutate.ConfigFile(base, config)
	noError(t, err)
	return img
}

func randomImage(t *testing.T, architecture string) v1.Image {
	img, err := random.Image(1024, 2)
	noError(t, err)
	return editedImage(t, img, func(c *v1.ConfigFile) { c.OS, c.Architecture = "linux", architecture })
}

func dockerArchive(t *testing.T, img v1.Image) string {
	path := filepath.Join(t.TempDir(), "image.tar")
	noError(t, tarball.WriteToFile(path, name.MustParseReference("app:1"), img))
	return path
}

func ociLayout(t *testing.T, images ...v1.Image) string {
	dir, err := layout.Write(t.TempDir(), empty.Index)
	noError(t, err)
	for _, img := range images {
		config, err := img.ConfigFile()
		noError(t, cmp.Or(err, dir.AppendImage(img, layout.WithPlatform(*config.Platform()))))
	}
	return string(dir)
}

// containerdSave imitates `docker save` with the containerd store. index.json points to the image's own index, which
// also lists the platforms that were never pulled. manifest.json has only the first of those that were.
func containerdSave(t *testing.T, pulled []v1.Image, absent v1.Image) string {
	var index v1.ImageIndex = empty.Index
	for _, img := range append(pulled, absent) {
		config, err := img.ConfigFile()
		noError(t, err)
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: img, Platform: config.Platform()})
	}
	dir, err := layout.Write(t.TempDir(), empty.Index)
	noError(t, cmp.Or(err, dir.AppendIndex(index)))
	digest, _ := absent.Digest()
	noError(t, dir.RemoveBlob(digest))
	manifest, err := pulled[0].Manifest()
	noError(t, err)
	list := fmt.Sprintf(`[{"Config": %q, "Layers": [%q, %q]}]`,
		blobFile(manifest.Config.Digest), blobFile(manifest.Layers[0].Digest), blobFile(manifest.Layers[1].Digest))
	noError(t, dir.WriteFile("manifest.json", []byte(list), 0o600))
	return tarOf(t, string(dir), "-cf")
}

func tarOf(t *testing.T, dir, mode string) string {
	path := filepath.Join(t.TempDir(), "image")
	noError(t, exec.Command("tar", "-C", dir, mode, path, ".").Run())
	return path
}

func TestExporter_Archive(t *testing.T) {
	img, foreign := randomImage(t, "amd64"), randomImage(t, "arm64")
	rebuilt := editedImage(t, img, func(c *v1.ConfigFile) { c.Created.Time, c.Config.Image = time.Now(), "parent" })
	falsified := ociLayout(t, img)
	layers, err := img.Layers()
	noError(t, err)
	first, _ := layers[0].Digest()
	noError(t, os.WriteFile(filepath.Join(falsified, blobFile(first)), []byte("other content"), 0o600))
	export := func(path string) (string, error) {
		e := &Exporter{Dir: t.TempDir(), Architectures: []string{"amd64"}}
		blobs, err := e.Archive(t.Context(), path)
		if err != nil {
			return "", err
		}
		return blobs[len(blobs)-1].Digest, nil
	}
	want, err := export(dockerArchive(t, img))
	noError(t, err)
	for what, tc := range map[string]struct{ path, reason string }{
		"layout":                    {ociLayout(t, img), ""},
		"OCI archive":               {tarOf(t, ociLayout(t, img), "-cf"), ""},
		"compressed archive":        {tarOf(t, ociLayout(t, img), "-czf"), ""},
		"two platforms":             {ociLayout(t, foreign, img), ""},
		"saved on another platform": {containerdSave(t, []v1.Image{foreign, img}, randomImage(t, "amd64")), ""},
		"saved on this platform":    {containerdSave(t, []v1.Image{img}, foreign), ""},
		"platform not pulled":       {containerdSave(t, []v1.Image{foreign}, img), ReasonWrongPlatform},
		"built again":               {dockerArchive(t, rebuilt), ""},
		"other platform":            {dockerArchive(t, foreign), ReasonWrongPlatform},
		"false diff ID":             {falsified, ReasonCorrupt},
	} {
		if got, err := export(tc.path); tc.reason == "" && got != want || tc.reason != "" && !errcode.HasReason(err, tc.reason) {
			t.Errorf("%s: got %s, %v; want %s", what, got, err, cmp.Or(tc.reason, want))
		}
	}
	for _, path := range []string{"export_test.go", t.TempDir(), "absent", ociLayout(t, img, rebuilt)} {
		if _, err := export(path); errcode.CodeOf(err) != errcode.Invalid {
			t.Errorf("%s: got %v", path, err)
		}
	}
}

// fakeBuilder pushes through the test, if that has made the pipes, and otherwise only saves.
const fakeBuilder = `#!/bin/sh
echo "${0##*/} $*" >> "$FAKE/calls"
for tag; do :; done
case $1 in
version) [ -z "$NO_DAEMON" ] ;;
build) echo building; [ -z "$BROKEN" ] ;;
save) cat "$ARCHIVE" ;;
push)
	[ -p "$FAKE/tag" ] || exit 1
	echo "$tag" > "$FAKE/tag"
	read -r digest < "$FAKE/digest"
	if [ "$4" = --digestfile ]; then echo "$digest" > "$5"; else echo "tag: digest: $digest size: 1"; fi ;;
esac
`

func TestExporter_Build(t *testing.T) {
	contactTimeout = time.Minute
	base := randomImage(t, runtime.GOARCH)
	layer, err := random.Layer(1024, "application/vnd.docker.image.rootfs.diff.tar.gzip")
	noError(t, err)
	changed, err := mutate.AppendLayers(base, layer)
	noError(t, err)
	for _, tc := range []struct {
		variable, builder string
		pushes            bool
		reason            string
	}{
		{"UNUSED", "docker", true, ""},
		{"UNUSED", "docker", false, ""},
		{"NO_DAEMON", "podman", true, ""},
		{"NO_DAEMON", "podman", false, ""},
		{"BROKEN", "docker", false, ReasonBuildFailed},
	} {
		t.Run(fmt.Sprint(tc), func(t *testing.T) {
			dir, cache, stored := t.TempDir(), t.TempDir(), map[string]bool{}
			for _, program := range []string{"docker", "podman"} {
				noError(t, os.WriteFile(filepath.Join(dir, program), []byte(fakeBuilder), 0o700))
			}
			t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
			t.Setenv("FAKE", dir)
			t.Setenv(tc.variable, "1")
			if tc.pushes {
				noError(t, cmp.Or(syscall.Mkfifo(dir+"/tag", 0o600), syscall.Mkfifo(dir+"/digest", 0o600)))
			}
			builder, err := FindBuilder(t.Context(), "")
			noError(t, err)
			spec := Build{Context: "/app", Dockerfile: "/app/File", Target: "web", Args: map[string]string{"A": "b"}}
			for _, step := range []struct {
				image    v1.Image
				newBlobs int
			}{{base, 4}, {changed, 3}, {changed, 2}} {
				if t.Setenv("ARCHIVE", dockerArchive(t, step.image)); tc.pushes {
					go pushWhenAsked(dir, step.image)
				}
				var output bytes.Buffer
				e := &Exporter{Dir: t.TempDir(), CacheDir: cache, Stored: func(b Blob) bool { return stored[b.Digest] }}
				blobs, err := e.Build(t.Context(), builder, spec, &output)
				if (err != nil || tc.reason != "") && !errcode.HasReason(err, tc.reason) || !strings.Contains(output.String(), "building") {
					t.Fatalf("got %v, with the output %q", err, &output)
				} else if err != nil {
					return
				}
				exported := 0
				for _, b := range blobs {
					if stored[b.Digest] = true; b.Path != "" {
						exported++
					}
				}
				// Of a push, the exporter also has each new blob as it arrived, and an empty file that ended it.
				files, _ := os.ReadDir(e.Dir)
				if exported != step.newBlobs || tc.pushes && len(files) > 3*step.newBlobs {
					t.Errorf("exported %d blobs using %d files, want %d blobs", exported, len(files), step.newBlobs)
				}
			}
			calls, _ := os.ReadFile(dir + "/calls")
			if text := string(calls); strings.Contains(text, " save ") == tc.pushes || !strings.Contains(text, tc.builder+" build --file /app/File") ||
				!strings.Contains(text, "--target web --build-arg A=b /app\n") || !strings.Contains(text, tc.builder+" rmi 127.0.0.1:") {
				t.Errorf("unexpected calls:\n%s", text)
			}
		})
	}
}

// pushWhenAsked performs one push of fakeBuilder.
func pushWhenAsked(dir string, img v1.Image) {
	var answer any
	tag, _ := os.ReadFile(dir + "/tag")
	ref, err := name.ParseReference(strings.TrimSpace(string(tag)))
	if err == nil {
		err = remote.Write(ref, img)
	}
	if config, _ := img.ConfigName(); err == nil { // Docker checks that what it has sent exists
		blob, _ := remote.Layer(ref.Context().Digest(config.String()))
		_, err = blob.Size()
	}
	if answer, _ = img.Digest(); err != nil {
		answer = err
	}
	_ = os.WriteFile(dir+"/digest", fmt.Appendln(nil, answer), 0o600) // the test then sees a save
}

func TestFindBuilder_WithoutOne(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	for _, command := range []string{"", "podman"} {
		if _, err := FindBuilder(t.Context(), command); !errcode.HasReason(err, ReasonNoBuilder) {
			t.Errorf("%q: got %v", command, err)
		}
	}
}

func TestReadUploaded_RefusesWhatIsNoImage(t *testing.T) {
	for _, content := range []string{"private text", "{}", `{"config":{"digest":"../x"}}`} {
		digest, _, _ := v1.SHA256(strings.NewReader(content))
		_, _, err := ReadUploaded(digest.String(), func(string) (io.ReadCloser, error) { return io.NopCloser(strings.NewReader(content)), nil })
		if !errcode.HasReason(err, ReasonCorrupt) {
			t.Errorf("%s: got %v", content, err)
		}
	}
}
