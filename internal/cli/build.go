package cli

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

type buildFlags struct {
	Build      string `placeholder:"DIR" help:"Build and upload an image with local Docker, Podman or Buildah; $$FAIRLEAD_BUILDER picks one. Node.js, Python, Go, Ruby and static projects need no Dockerfile."`
	Dockerfile string `placeholder:"FILE" help:"File to build. Default: Dockerfile or Containerfile in the --build directory."`

	BuildArg    []string `sep:"none" placeholder:"K=V" help:"Set an ARG of the Dockerfile; K alone takes the value from the environment. May be repeated."`
	BuildTarget string   `placeholder:"STAGE" help:"Stage of the Dockerfile to build. Default: the last."`
}

// imageSource is an image on this machine: an archive, or else a build.
type imageSource struct {
	archive string
	build   image.Build
	// projectKind names the kind of project for which check has written a Dockerfile, if it has.
	projectKind string
}

// archiveReference matches the values of --image that cannot be, or are unlikely to be, names in a registry.
var archiveReference = regexp.MustCompile(`^(?:oci|docker)-archive:(.+)|^((?:\.{0,2}|[A-Za-z]:)[/\\].*|\.{1,2}|[^:]*\.(?:tar|tgz|tar\.gz|tar\.zst))$`)

// localImage returns the image that --build or --image asks to upload, or nil if there is none.
func (f programFlags) localImage(getenv func(string) string) (*imageSource, error) {
	switch {
	case f.Build == "" && (f.Dockerfile != "" || f.BuildArg != nil || f.BuildTarget != ""):
		return nil, naming.Invalidf("add --build DIR", "--dockerfile, --build-arg and --build-target need --build")
	case f.Build != "" && (f.Image != nil || f.Source != nil && *f.Source != ""):
		return nil, naming.Invalidf("choose one", "cannot combine --build with --image or --source")
	case f.Build == "":
		if m := archiveReference.FindStringSubmatch(*cmp.Or(f.Image, new(""))); m != nil {
			return newImageSource(".", m[1]+m[2], image.Build{})
		}
		return nil, nil
	}
	b := image.Build{Context: f.Build, Dockerfile: f.Dockerfile, Target: f.BuildTarget, Args: map[string]string{}}
	for _, arg := range f.BuildArg {
		name, value, assigned := strings.Cut(arg, "=")
		if !assigned {
			value = getenv(name)
		}
		if name == "" || !assigned && value == "" {
			return nil, naming.Invalidf("use NAME=VALUE, or the name of a variable that is set", "invalid --build-arg value %q", arg)
		}
		b.Args[name] = value
	}
	return newImageSource(".", "", b)
}

// newImageSource makes the paths of an archive or a build absolute. They are relative to dir.
func newImageSource(dir, archive string, b image.Build) (*imageSource, error) {
	dir, err := filepath.Abs(dir)
	for _, path := range []*string{&archive, &b.Context, &b.Dockerfile} {
		if filepath.IsAbs(*path) {
			*path = filepath.Clean(*path)
		} else if *path != "" {
			*path = filepath.Join(dir, *path)
		}
	}
	return &imageSource{archive: archive, build: b}, err
}

// check returns an error if the source's files do not exist, or include credentials. It fills in the default Dockerfile,
// or writes one.
func (s *imageSource) check() (err error) {
	if s.archive == "" {
		if s.build, err = s.build.Check(); errcode.HasReason(err, image.ReasonNoDockerfile) {
			err = s.generateDockerfile()
		}
		if err != nil {
			return err
		}
		return checkBuildContext(s.build)
	}
	if _, err = os.Stat(s.archive); err != nil {
		err = naming.Invalidf("specify an OCI or Docker archive, or an OCI layout", "cannot read the image: %v", err)
	}
	return err
}

// architectureLabel is the label with a host's processor architecture.
const architectureLabel = "kubernetes.io/arch"

// hostArchitectures returns the architectures of the hosts that match selector, or none if they are unknown.
func (u *uploader) hostArchitectures(selector map[string]string) (all []string) {
	if arch := selector[architectureLabel]; arch != "" {
		return []string{arch}
	}
	// A user who may not list the hosts learns of a mismatch from the host that refuses the image.
	resp, _ := u.cl.admin.ListHosts(u.ctx, &fairleadv1.ListHostsRequest{})
	for _, h := range resp.GetHosts() {
		arch, matches := h.GetLabels()[architectureLabel], h.GetState() == "" || h.GetState() == "unhealthy"
		for key, value := range selector {
			matches = matches && h.GetLabels()[key] == value
		}
		if matches && !h.GetKubernetes() && arch != "" && !slices.Contains(all, arch) {
			all = append(all, arch)
		}
	}
	slices.Sort(all)
	return all
}

// image builds or reads an image for the hosts that match selector, and uploads what the server lacks. It returns
// the digest for [workload.UploadedImage]. Equal sources are processed once. src must have passed check.
func (u *uploader) image(src *imageSource, selector map[string]string) (string, error) {
	e := &image.Exporter{Architectures: u.hostArchitectures(selector), Stored: func(b image.Blob) bool {
		missing, err := u.missing(u.ctx, []blob{{digest: b.Digest, size: b.Size}})
		return err == nil && len(missing) == 0
	}}
	key := fmt.Sprintf("%q %q", *src, e.Architectures)
	if digest, done := u.images[key]; done {
		return digest, nil
	}
	if len(e.Architectures) > 1 {
		fmt.Fprintf(u.env.Stderr, "warning: the hosts have the architectures %s, and the image runs on only one; select it with the host label %s\n",
			sanitize(strings.Join(e.Architectures, " and ")), architectureLabel)
	}
	if dir, err := os.UserCacheDir(); err == nil {
		e.CacheDir = filepath.Join(dir, "fairlead", "layers")
	}
	var err error
	if e.Dir, err = os.MkdirTemp("", "fairlead-image-"); err != nil {
		return "", fmt.Errorf("cannot export the image: %w", err)
	}
	defer os.RemoveAll(e.Dir)
	exported, err := u.export(e, src)
	if err != nil {
		return "", err
	}
	blobs := make([]blob, len(exported))
	for i, b := range exported {
		if blobs[i] = (blob{digest: b.Digest, size: b.Size}); b.Path == "" {
			continue
		}
		f, err := os.Open(b.Path)
		if err != nil {
			return "", err
		}
		defer f.Close()
		blobs[i].content = f
	}
	if _, err := u.send("the image", blobs); err != nil {
		return "", err
	}
	u.images[key] = blobs[len(blobs)-1].digest
	return u.images[key], nil
}

func (u *uploader) export(e *image.Exporter, src *imageSource) ([]image.Blob, error) {
	if src.archive != "" {
		return e.Archive(u.ctx, src.archive)
	}
	u.allowGrace(undoGrace)
	builder, err := image.FindBuilder(u.ctx, u.env.Getenv(image.BuilderVariable))
	if err != nil {
		return nil, err
	}
	if src.projectKind != "" {
		fmt.Fprintf(u.env.Stderr, "There is no Dockerfile, so this is built as a %s project. To keep and edit that recipe, run `fairlead init`.\n", src.projectKind)
	}
	output := u.env.Stderr
	if t, ok := output.(terminalWriter); ok {
		output = t.raw // the builder draws its progress, as when the user runs it
	}
	return e.Build(u.ctx, builder, src.build, output)
}

// uploadPrograms builds and uploads the programs of a set. It then renews the requests, which until then could
// only assume the images.
func (set *manifestSet) uploadPrograms(u *uploader, force bool) (err error) {
	images := slices.DeleteFunc(set.programs(), func(s *manifestService) bool { return s.image == nil })
	for _, s := range images {
		if err := s.image.check(); err != nil {
			return fmt.Errorf("%s: %w", s.Name, err)
		}
	}
	for _, s := range set.programs() {
		switch {
		case s.image != nil:
			s.digest, err = u.image(s.image, s.Template("").HostSelector)
		case s.source != nil:
			err = u.source(s.source)
		case s.executable != nil:
			err = u.executable(s.executable)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", s.Name, err)
		}
	}
	if len(images) == 0 {
		return nil
	}
	quiet := *u.invocation // the warnings have been printed
	quiet.env.Stderr = io.Discard
	return set.buildRequests(&quiet, u.cl, force)
}

// noteUnbuiltImages says what a comparison leaves out.
func (set manifestSet) noteUnbuiltImages(w io.Writer) {
	for _, s := range set.programs() {
		if s.image != nil {
			fmt.Fprintf(w, "note: only apply builds or reads the image of %s, so changes to it are not shown\n", s.Name)
		}
	}
}
