//go:build integration

package image

import (
	"os"
	"path/filepath"
	"runtime"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

func TestClient_PrivateRegistry(t *testing.T) {
	configDir := t.TempDir()
	t.Setenv("DOCKER_CONFIG", configDir)
	registry := imagetest.StartPrivateRegistry(t)
	index := func(architectures ...string) v1.ImageIndex {
		var all v1.ImageIndex = empty.Index
		for _, arch := range architectures {
			all = mutate.AppendManifests(all, mutate.IndexAddendum{
				Add:        imagetest.Image(t, imagetest.Config{User: arch, Shell: []string{arch}}, nil),
				Descriptor: v1.Descriptor{Platform: &v1.Platform{OS: "linux", Architecture: arch}},
			})
		}
		return all
	}
	app, foreign := registry.Push(t, "app:1", index("mips", runtime.GOARCH)), registry.Push(t, "app:mips", index("mips"))
	good, _ := NewCredentials(registry.Address, imagetest.Username, imagetest.Password)
	bad, _ := NewCredentials(registry.Address, imagetest.Username, "wrong")

	var c Client
	for _, tc := range []struct {
		image  string
		creds  Credentials
		reason string
	}{
		{app.Image, nil, ReasonAccessDenied},
		{app.Image, bad, ReasonAccessDenied},
		{app.Image + "0", good, ReasonNotFound},
		{foreign.Image, good, ReasonWrongPlatform},
	} {
		if _, err := c.Open(t.Context(), tc.image, tc.creds); !errcode.HasReason(err, tc.reason) {
			t.Errorf("Open(%s) = %v, want %s", tc.image, err, tc.reason)
		}
	}

	for reference, want := range map[string]string{app.Image: app.Digest + runtime.GOARCH, foreign.Image: foreign.Digest + "mips"} {
		if digest, settings, err := c.Inspect(t.Context(), reference, good); err != nil || digest+settings.Shell[0] != want {
			t.Errorf("Inspect(%s) = %s, %v, %v; want %s", reference, digest, settings, err, want)
		}
	}

	if err := os.WriteFile(filepath.Join(configDir, "config.json"), good, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c.SharedLogins = range [][]string{nil, {"other.example"}} {
		if _, err := c.Resolve(t.Context(), app.Image, nil); !errcode.HasReason(err, ReasonAccessDenied) {
			t.Errorf("Resolve with the logins of %v = %v, want %s", c.SharedLogins, err, ReasonAccessDenied)
		}
	}
	c.SharedLogins = []string{registry.Address}
	if digest, err := c.Resolve(t.Context(), app.Image, nil); err != nil || digest != app.Digest {
		t.Errorf("Resolve with the user's Docker configuration = %s, %v; want %s", digest, err, app.Digest)
	}
	registry.Push(t, "app:1", index("mips"))
	img, err := c.Open(t.Context(), app.PinnedImage(), good)
	if err != nil {
		t.Fatalf("Open after the tag moved: %v", err)
	}
	if file, _ := img.ConfigFile(); file.Config.User != runtime.GOARCH {
		t.Errorf("Open chose the image for %s", file.Config.User)
	}
	registry.Stop()
	if _, err := c.Resolve(t.Context(), app.Image, good); !errcode.HasReason(err, ReasonUnreachable) {
		t.Errorf("Resolve without the registry = %v, want %s", err, ReasonUnreachable)
	}
}
