//go:build integration

package imagecache

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"sync/atomic"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
)

func TestGet_UploadedImage(t *testing.T) {
	artifacts, fetches := map[string][]byte{}, atomic.Int32{}
	f := &fixture{t: t}
	f.open(t.TempDir())
	f.cfg.FetchArtifact = func(_ context.Context, digest string, to io.Writer) error {
		if fetches.Add(1); artifacts[digest] == nil {
			return fs.ErrNotExist
		}
		_, err := to.Write(artifacts[digest])
		return err
	}
	store := func(content []byte, _ error) v1.Descriptor {
		digest := v1.Hash{Algorithm: "sha256", Hex: fmt.Sprintf("%x", sha256.Sum256(content))}
		artifacts[digest.String()] = content
		return v1.Descriptor{Digest: digest, Size: int64(len(content))}
	}
	layer := func(content string) v1.Descriptor {
		layers, _ := imagetest.Image(t, imagetest.Config{}, imagetest.Layer{imagetest.File("file", content)}).Layers()
		r, _ := layers[0].Compressed()
		return store(io.ReadAll(r))
	}
	base, top, lost, damaged := layer("base"), layer("top"), layer("lost"), layer("damaged")
	delete(artifacts, lost.Digest.String())
	artifacts[damaged.Digest.String()] = artifacts[top.Digest.String()]
	type layers = []v1.Descriptor
	for _, step := range []struct {
		name           string
		architecture   string
		blobs, diffIDs layers
		want           error
		fetches        int32
	}{
		{"false diff ID", "", layers{base}, layers{top}, errcode.Invalid, 3},
		{"first image", "", layers{base}, layers{base}, nil, 3},
		{"false diff ID of a cached layer", "", layers{base}, layers{top}, errcode.Invalid, 2},
		{"one more layer", "", layers{base, top}, layers{base, top}, nil, 3},
		{"cached image", "", layers{base, top}, layers{base, top}, nil, 0},
		{"lost layer", "", layers{lost}, layers{lost}, errcode.Unavailable, 3},
		{"damaged layer", "", layers{damaged}, layers{damaged}, errcode.Unavailable, 3},
		{"other platform", "mips", layers{base}, layers{base}, errcode.Invalid, 2},
	} {
		var config v1.ConfigFile
		if config.Architecture = step.architecture; step.architecture != "" {
			config.OS = "linux"
		}
		for _, d := range step.diffIDs {
			config.RootFS.DiffIDs = append(config.RootFS.DiffIDs, d.Digest)
		}
		digest := store(json.Marshal(v1.Manifest{Config: store(json.Marshal(config)), Layers: step.blobs})).Digest.String()
		fetches.Store(0)
		if f.get(workload.Container{Image: workload.UploadedImage(digest), Digest: digest}, step.want); fetches.Load() != step.fetches {
			t.Errorf("%s: %d fetches, want %d", step.name, fetches.Load(), step.fetches)
		}
	}
}
