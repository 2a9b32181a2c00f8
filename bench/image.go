package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
	specs "github.com/opencontainers/runtime-spec/specs-go"
)

// maxImageOverhead is the target for the duration of a cached image's deploy beyond minReady.
const maxImageOverhead = 500 * time.Millisecond

// benchImage compares deploys of the same program as an image and as a process, and with runc alone.
func benchImage(ctx context.Context, b *bench) (*section, error) {
	backend, err := b.buildBackend(ctx)
	if err != nil {
		return nil, err
	}
	server := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer server.Close()
	image := server.Listener.Addr().String() + "/backend:1"
	if err := pushImage(ctx, image, backend); err != nil {
		return nil, fmt.Errorf("cannot push the image: %w", err)
	}
	c, err := b.startCluster(ctx)
	if err != nil {
		return nil, err
	}
	defer c.close()
	deploy := func(args ...string) func() (time.Duration, error) {
		return func() (time.Duration, error) {
			startedAt := time.Now()
			_, err := c.runCLI(ctx, append([]string{"deploy", "--force"}, args...)...)
			return time.Since(startedAt) - minReady, err
		}
	}
	t, err := compareTimings(b.runs, []timing{
		{"cached image, assigned port", maxImageOverhead, deploy("shared", "--image", image)},
		{
			"cached image, fixed container port", maxImageOverhead,
			deploy("private", "--image", image, "--port", "8080", "--env", "LISTEN_IP=0.0.0.0"),
		},
		{"process", maxDeployOverhead, deploy("process", "--", backend)},
		{"`runc run` until the program listens", 0, func() (time.Duration, error) {
			return timeRunc(ctx, b.dir, backend)
		}},
	})
	return &section{tables: []table{t}, notes: []string{fmt.Sprintf(
		"Wall-clock time of `fairlead deploy` beyond the %s readiness period, as user %d. It includes "+
			"resolving the tag at a local registry. runc alone uses the host network and no seccomp profile.",
		minReady, os.Geteuid())}}, err
}

// timing is an operation whose duration is measured.
type timing struct {
	label   string
	target  time.Duration // zero for a baseline
	measure func() (time.Duration, error)
}

// compareTimings measures the operations in turn, after one extra round that fills the caches.
func compareTimings(rounds int, timings []timing) (table, error) {
	elapsed := make([][]float64, len(timings))
	for range 1 + rounds {
		for i, one := range timings {
			d, err := one.measure()
			if err != nil {
				return table{}, fmt.Errorf("%s: %w", one.label, err)
			}
			elapsed[i] = append(elapsed[i], millis(d))
		}
	}
	t := newTargetTable()
	for i, one := range timings {
		cached := elapsed[i][1:]
		measured := formatMedianRange(cached, "%.0f ms")
		if one.target == 0 {
			t.addRow(one.label, measured, "", "")
			continue
		}
		t.addResult(one.label, measured, "≤ "+formatMillis(one.target), median(cached) <= millis(one.target))
	}
	return t, nil
}

// pushImage uploads an image that contains only a statically linked program.
func pushImage(ctx context.Context, image, program string) error {
	dir, file := filepath.Split(program)
	return pushFiles(ctx, image, []string{"/" + file}, dir, file)
}

// pushFiles uploads an image with files, which are relative to dir.
func pushFiles(ctx context.Context, image string, entrypoint []string, dir string, files ...string) error {
	ref, err := name.ParseReference(image)
	if err != nil {
		return err
	}
	archive, err := runCommand(ctx, dir, "tar", append([]string{"--owner=0", "--group=0", "--hard-dereference", "-chf", "-"}, files...)...)
	if err != nil {
		return err
	}
	img, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{
		OS: "linux", Architecture: runtime.GOARCH, RootFS: v1.RootFS{Type: "layers"},
		Config: v1.Config{Entrypoint: entrypoint},
	})
	if err != nil {
		return err
	}
	img, err = mutate.AppendLayers(img, static.NewLayer([]byte(archive), types.DockerUncompressedLayer))
	if err != nil {
		return err
	}
	return remote.Write(ref, img, remote.WithContext(ctx))
}

// timeRunc runs program in a new bundle under dir, and returns the time until it listens.
func timeRunc(ctx context.Context, dir, program string) (time.Duration, error) {
	address, err := freeAddress()
	if err != nil {
		return 0, err
	}
	bundle, err := os.MkdirTemp(dir, "fairlead-bench")
	if err != nil {
		return 0, err
	}
	if err := writeBundle(ctx, bundle, program, portOf(address)); err != nil {
		return 0, err
	}
	startedAt := time.Now()
	p, err := startProcess(nil, "runc", "--root", filepath.Join(bundle, "state"),
		"run", "--bundle", bundle, filepath.Base(bundle))
	if err != nil {
		return 0, err
	}
	defer p.stop()
	err = p.awaitPort(ctx, address)
	return time.Since(startedAt), err
}

// writeBundle fills an OCI bundle with program and runc's default configuration, on the host network.
func writeBundle(ctx context.Context, bundle, program, port string) error {
	if _, err := runCommand(ctx, bundle, "install", "-D", program, "rootfs/program"); err != nil {
		return err
	}
	rootless := fmt.Sprint("--rootless=", os.Geteuid() != 0)
	if _, err := runCommand(ctx, bundle, "runc", "spec", rootless); err != nil {
		return err
	}
	file := filepath.Join(bundle, "config.json")
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	var spec specs.Spec
	if err := json.Unmarshal(text, &spec); err != nil {
		return err
	}
	spec.Process.Terminal = false
	spec.Process.Args, spec.Process.Env = []string{"/program"}, []string{"PORT=" + port}
	spec.Linux.Namespaces = slices.DeleteFunc(spec.Linux.Namespaces, func(ns specs.LinuxNamespace) bool {
		return ns.Type == specs.NetworkNamespace
	})
	if text, err = json.Marshal(spec); err != nil {
		return err
	}
	return os.WriteFile(file, text, 0o644)
}
