package image

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// Reasons of the errors of a build.
const (
	ReasonNoBuilder    = "NoImageBuilder"
	ReasonBuildFailed  = "ImageBuildFailed"
	ReasonNoDockerfile = "NoDockerfile" // and none was named
)

// BuilderVariable names the environment variable that selects the builder.
const BuilderVariable = "FAIRLEAD_BUILDER"

// Build describes how to build an image. Its paths are absolute.
type Build struct {
	Context    string
	Dockerfile string // optional
	Target     string
	Args       map[string]string
}

// Check returns b with its Dockerfile, or an error if that or the context does not exist.
func (b Build) Check() (Build, error) {
	if info, err := os.Stat(b.Context); err != nil || !info.IsDir() {
		return b, errcode.New(errcode.Invalid, "specify the directory that contains the Dockerfile", "build context %s is not a directory", b.Context)
	}
	names := []string{b.Dockerfile}
	if b.Dockerfile == "" {
		names = []string{filepath.Join(b.Context, "Dockerfile"), filepath.Join(b.Context, "Containerfile")}
	}
	for _, name := range names {
		if info, err := os.Stat(name); err == nil && !info.IsDir() {
			b.Dockerfile = name
			return b, nil
		}
	}
	err := errcode.New(errcode.Invalid, "create it, or name another with --dockerfile or fairlead.build.dockerfile", "%s does not exist", names[0])
	if b.Dockerfile == "" {
		return b, err.WithReason(ReasonNoDockerfile)
	}
	return b, err
}

// Builder is the user's Docker, Podman or Buildah.
type Builder struct {
	command []string
	kind    string // docker, podman or buildah
}

// FindBuilder returns the builder that command names, or else the first one that works. command may have
// several words, such as "sudo podman". A program of another name must accept Docker's arguments.
func FindBuilder(ctx context.Context, command string) (Builder, error) {
	if words := strings.Fields(command); len(words) > 0 {
		if _, err := exec.LookPath(words[0]); err != nil {
			return Builder{}, errcode.New(errcode.Invalid, "set it to docker, podman or buildah",
				"invalid %s: %w", BuilderVariable, err).
				WithReason(ReasonNoBuilder)
		}
		for _, word := range words {
			if kind := strings.TrimSuffix(filepath.Base(word), ".exe"); kind == "podman" || kind == "buildah" {
				return Builder{words, kind}, nil
			}
		}
		return Builder{words, "docker"}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	cause := "Docker, Podman and Buildah are not installed"
	for _, kind := range []string{"docker", "podman", "buildah"} {
		b := Builder{[]string{kind}, kind}
		if _, err := exec.LookPath(kind); err != nil {
			continue
		}
		if kind != "docker" || b.cmd(ctx, "version").Run() == nil {
			return b, nil
		}
		cause = "Docker's daemon does not answer, and Podman and Buildah are not installed"
	}
	return Builder{}, errcode.New(errcode.Invalid, "start or install one of them, or deploy an archive with --image ./FILE",
		"cannot build an image: %s", cause).WithReason(ReasonNoBuilder)
}

func (b Builder) cmd(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, b.command[0], slices.Concat(b.command[1:], args)...)
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(os.Interrupt) }, 5*time.Second
	return cmd
}

// buildArguments returns the command line that builds spec with the given tag.
func (b Builder) buildArguments(spec Build, tag string, architectures []string) []string {
	// The second tag remains, so that the builder keeps the layers for the next build.
	kept := fmt.Sprintf("localhost/fairlead-build:%.8x", sha256.Sum256(fmt.Append(nil, spec.Context, spec.Dockerfile, spec.Target)))
	args := []string{"build", "--file", spec.Dockerfile, "--tag", tag, "--tag", kept}
	if b.kind != "docker" {
		args = append(args, "--layers", "--format", "docker") // the default format ignores SHELL instructions
	}
	ignoreFile := spec.Dockerfile + ".dockerignore" // Docker finds it by itself
	if _, err := os.Stat(ignoreFile); err == nil && b.kind != "docker" {
		args = append(args, "--ignorefile", ignoreFile)
	}
	// Given a platform, Podman and Buildah ask the registry even about base images that they have.
	if len(architectures) == 1 && (b.kind == "docker" || architectures[0] != runtime.GOARCH) {
		args = append(args, "--platform", "linux/"+architectures[0])
	}
	if spec.Target != "" {
		args = append(args, "--target", spec.Target)
	}
	for _, name := range slices.Sorted(maps.Keys(spec.Args)) {
		args = append(args, "--build-arg", name+"="+spec.Args[name])
	}
	return append(args, spec.Context)
}

// Build builds an image, and returns its blobs as [Exporter.Archive] does. spec must have passed [Build.Check].
// The builder writes to output.
func (e *Exporter) Build(ctx context.Context, b Builder, spec Build, output io.Writer) ([]Blob, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("cannot listen for the built image: %w", err)
	}
	defer listener.Close()
	tag := fmt.Sprintf("%s/fairlead-build:%s", listener.Addr(), rand.Text())
	build := b.cmd(ctx, b.buildArguments(spec, tag, e.Architectures)...)
	build.Stdout, build.Stderr = output, output
	if err := build.Run(); err != nil {
		return nil, errcode.New(errcode.Invalid, "see the builder's output above", "%s build failed, and nothing was deployed: %w",
			b.kind, cmp.Or(ctx.Err(), err)).WithReason(ReasonBuildFailed)
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		_ = b.cmd(ctx, "rmi", tag).Run() // removes only the tag, which is harmless if it stays
	}()
	fmt.Fprintln(output, "Compressing the layers that the control plane lacks")
	// Elsewhere the builder runs in a virtual machine, which cannot reach the listener.
	if runtime.GOOS == "linux" {
		if blobs, err := e.push(ctx, b, tag, listener); err == nil || ctx.Err() != nil || errcode.HasReason(err, ReasonWrongPlatform) {
			return blobs, err
		}
	}
	fmt.Fprintf(output, "Saving the image from %s\n", b.kind)
	return e.save(ctx, b, tag, output)
}

// contactTimeout is how long a builder may take to reach the receiver. A remote one retries for much longer.
var contactTimeout = 4 * time.Second

var pushedDigest = regexp.MustCompile(`digest: (sha256:[0-9a-f]{64})`)

// push has the builder send only the layers that the control plane lacks.
func (e *Exporter) push(ctx context.Context, b Builder, tag string, listener net.Listener) ([]Blob, error) {
	pushing, cancel := context.WithCancel(ctx)
	defer cancel()
	unreachable := time.AfterFunc(contactTimeout, cancel)
	defer unreachable.Stop()
	r := &receiver{exporter: e}
	server := &http.Server{Handler: r, ReadHeaderTimeout: time.Minute, ConnState: func(net.Conn, http.ConnState) { unreachable.Stop() }}
	go server.Serve(listener) //nolint:errcheck // the push fails too
	defer server.Close()

	// Any local user can reach the receiver, so the image's digest comes from the builder's output, not from a request.
	digestFile, args := filepath.Join(e.Dir, "digest"), []string{"push", tag}
	if b.kind != "docker" {
		args = []string{"push", "--quiet", "--tls-verify=false", "--digestfile", digestFile, tag}
	}
	out, err := b.cmd(pushing, args...).Output()
	if err != nil {
		return nil, err
	}
	reported, _ := os.ReadFile(digestFile) // NewHash rejects an empty digest
	if m := pushedDigest.FindSubmatch(out); m != nil {
		reported = m[1]
	}
	digest, err := v1.NewHash(strings.TrimSpace(string(reported)))
	if err != nil {
		return nil, err
	}
	img, err := e.findManifest(r.open, blobFile(digest), digest.String())
	if err != nil {
		return nil, err
	}
	return e.export(ctx, img)
}

// save has the builder write the whole image to an archive.
func (e *Exporter) save(ctx context.Context, b Builder, tag string, output io.Writer) ([]Blob, error) {
	f, err := os.CreateTemp(e.Dir, "")
	if err != nil {
		return nil, err
	}
	cmd := b.cmd(ctx, "save", tag)
	if b.kind == "buildah" {
		cmd = b.cmd(ctx, "push", "--quiet", tag, "docker-archive:/dev/stdout")
	}
	cmd.Stdout, cmd.Stderr = f, output
	if err := cmp.Or(cmd.Run(), f.Close()); err != nil {
		return nil, fmt.Errorf("cannot save the image from %s: %w", b.kind, cmp.Or(ctx.Err(), err))
	}
	return e.Archive(ctx, f.Name())
}
