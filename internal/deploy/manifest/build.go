package manifest

import (
	"cmp"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Build describes how to build an image. Its paths are relative to the manifest.
type Build struct {
	Context    string            `yaml:"context" doc:"The directory to build, relative to the manifest. Default: the manifest's directory."`
	Dockerfile string            `yaml:"dockerfile" doc:"Relative to the manifest. Default: the context's Dockerfile or Containerfile."`
	Target     string            `yaml:"target" doc:"The stage to build. Default: the last."`
	Args       map[string]string `yaml:"args" doc:"Values for the Dockerfile's ARG instructions."`
}

// localImageSpec holds the fields with which a service, pool or job gets its image without a registry.
type localImageSpec struct {
	Build        *Build `yaml:"build" doc:"Builds the image with this machine's Docker, Podman or Buildah, and uploads it."`
	ImageArchive string `yaml:"imageArchive" doc:"An OCI or Docker archive, or an OCI layout, to upload. It is relative to the manifest."`
}

// UploadsImage reports whether the image comes from the machine that applies the manifest.
func (s Service) UploadsImage() bool { return s.Build != nil || s.ImageArchive != "" }

// localImage applies fairlead.build and fairlead.imageArchive. It returns the container's image.
func (c converter) localImage() string {
	in, image := c.doc.Fairlead.localImageSpec, c.container.Image
	if c.out.Build, c.out.ImageArchive = in.Build, in.ImageArchive; !c.out.UploadsImage() {
		return image
	}
	c.exactlyOne("fairlead", "build, imageArchive and source", in.Build != nil, in.ImageArchive != "", c.doc.Fairlead.Source != "")
	if image != "" {
		c.add(NoEffect, c.path+".image", "has no effect: the image is uploaded from this machine")
	}
	if b := in.Build; b != nil {
		if b.Context = cmp.Or(b.Context, "."); strings.Contains(b.Context, "://") || strings.HasPrefix(b.Context, "git@") {
			c.add(Unsupported, "fairlead.build.context", "must be a directory on this machine; clone the repository first")
		}
	}
	return workload.UploadedImage("")
}

// assumeImage returns the digest for [Service.Template]. An image that has not been built yet is taken to be
// the one in deployed, so that a comparison shows only the changes that are certain.
func (s Service) assumeImage(digest string, deployed workload.Template) string {
	if digest == "" && s.UploadsImage() && deployed.Container.IsUploaded() {
		return deployed.Container.Digest
	}
	return digest
}
