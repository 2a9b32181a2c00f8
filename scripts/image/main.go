// Command image builds Fairlead's multi-platform container image from static binaries, without a
// container runtime or a base image. scripts/release.sh runs it with arguments of the form ARCH=DIRECTORY.
// Each directory has fairlead, and restic for its backups.
//
// The image can run every role except `host` and `up`, which start programs.
package main

import (
	"archive/tar"
	"bytes"
	"cmp"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
)

// uid is the user and group that the Helm chart runs as.
const uid = 65532

var (
	version        = flag.String("version", "dev", "the image's version and tag")
	created        = flag.Int64("time", 0, "the time of all files, in Unix seconds")
	caBundle       = flag.String("ca-bundle", "", "a PEM file of root certificates")
	licenses       = flag.String("third-party-licenses", "", "a file with the licenses of dependencies")
	resticLicenses = flag.String("restic-licenses", "", "a file with the licenses of restic and its dependencies")
	out            = flag.String("out", "", "the directory for the OCI image layout")
	push           = flag.String("push", "", "a reference to push to, with Docker's credentials")
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	if err := run(flag.Args()); err != nil {
		log.Fatal(err)
	}
}

func run(args []string) error {
	var index v1.ImageIndex = empty.Index
	for _, arg := range args {
		arch, programs, _ := strings.Cut(arg, "=")
		image, err := build(arch, programs)
		if err != nil {
			return fmt.Errorf("cannot build the image for %s: %w", arch, err)
		}
		platform := v1.Descriptor{Platform: &v1.Platform{OS: "linux", Architecture: arch}}
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: image, Descriptor: platform})
	}
	tagged := v1.Descriptor{Annotations: map[string]string{
		"org.opencontainers.image.ref.name": *version,
		"io.containerd.image.name":          "docker.io/library/fairlead:" + *version,
	}}
	_, err := layout.Write(*out, mutate.AppendManifests(empty.Index, mutate.IndexAddendum{Add: index, Descriptor: tagged}))
	if err != nil || *push == "" {
		return err
	}
	ref, err := name.ParseReference(*push, name.StrictValidation)
	if err != nil {
		return err
	}
	return remote.WriteIndex(ref, index, remote.WithAuthFromKeychain(authn.DefaultKeychain))
}

func build(arch, programs string) (v1.Image, error) {
	files, err := rootFS(programs)
	if err != nil {
		return nil, err
	}
	open := func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(files)), nil }
	layer, err := tarball.LayerFromOpener(open, tarball.WithMediaType(types.OCILayer), tarball.WithCompressedCaching)
	if err != nil {
		return nil, err
	}
	at := v1.Time{Time: time.Unix(*created, 0).UTC()}
	base := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	image, err := mutate.ConfigFile(base, &v1.ConfigFile{
		OS: "linux", Architecture: arch, Created: at, RootFS: v1.RootFS{Type: "layers"},
		Config: v1.Config{
			Entrypoint: []string{"fairlead"},
			Env:        []string{"PATH=/usr/local/bin", "FAIRLEAD_DATA=/var/lib/fairlead"},
			User:       fmt.Sprintf("%d:%d", uid, uid),
			Labels:     map[string]string{"org.opencontainers.image.version": *version},
		},
	})
	if err != nil {
		return nil, err
	}
	return mutate.Append(image, mutate.Addendum{Layer: layer, History: v1.History{Created: at}})
}

// rootFS returns the image's only layer, as a tar archive.
func rootFS(programs string) ([]byte, error) {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	for _, entry := range []struct {
		name, source string // a name that ends in a slash is a directory
		mode         int64
		owner        int
	}{
		{name: "etc/"},
		{name: "etc/ssl/"},
		{name: "etc/ssl/certs/"},
		{name: "etc/ssl/certs/ca-certificates.crt", source: *caBundle, mode: 0o644},
		{name: "licenses/"},
		{name: "licenses/LICENSE", source: "LICENSE", mode: 0o644},
		{name: "licenses/RESTIC_LICENSES", source: *resticLicenses, mode: 0o644},
		{name: "licenses/THIRD_PARTY_LICENSES", source: *licenses, mode: 0o644},
		{name: "tmp/", mode: 0o1777},
		{name: "usr/"},
		{name: "usr/local/"},
		{name: "usr/local/bin/"},
		{name: "usr/local/bin/fairlead", source: filepath.Join(programs, "fairlead")},
		{name: "usr/local/bin/restic", source: filepath.Join(programs, "restic")},
		{name: "var/"},
		{name: "var/lib/"},
		{name: "var/lib/fairlead/", owner: uid},
	} {
		var content []byte
		if !strings.HasSuffix(entry.name, "/") {
			var err error
			if content, err = os.ReadFile(entry.source); err != nil {
				return nil, err
			}
		}
		err := w.WriteHeader(&tar.Header{
			Name: entry.name, Size: int64(len(content)), Mode: cmp.Or(entry.mode, 0o755),
			Uid: entry.owner, Gid: entry.owner, ModTime: time.Unix(*created, 0),
		})
		if err == nil {
			_, err = w.Write(content)
		}
		if err != nil {
			return nil, err
		}
	}
	err := w.Close()
	return archive.Bytes(), err
}
