package workload

import (
	"cmp"
	"slices"
	"strings"
)

// uploadedName is the name of every image that is stored as artifacts, and not in a registry.
const uploadedName = "uploaded"

// UploadedImage returns the reference of the uploaded image whose manifest has the given digest. With no
// digest, it stands for an image that has yet to be built, and passes only a dry run.
func UploadedImage(digest string) string { return strings.TrimSuffix(uploadedName+"@"+digest, "@") }

// IsUploaded reports whether the image is stored as artifacts.
func (c Container) IsUploaded() bool {
	name, _, _ := strings.Cut(c.Image, "@")
	return name == uploadedName
}

// Artifacts returns the digests of the uploads that t needs: its executable, source directory and images.
func (t Template) Artifacts() []string {
	all := slices.Concat([]string{t.Artifact, t.Source}, t.SourceParts, t.Container.artifacts())
	for _, s := range t.Sidecars {
		all = append(all, s.Container.artifacts()...)
	}
	return slices.DeleteFunc(all, func(d string) bool { return d == "" })
}

func (c Container) artifacts() []string {
	if !c.IsUploaded() {
		return nil
	}
	return append([]string{c.Digest}, c.Blobs...)
}

// WithoutUploadLists returns t without SourceParts and Blobs, which a deploy derives from the uploads. The
// result has its own copy of Sidecars.
func (t Template) WithoutUploadLists() Template {
	t.SourceParts, t.Container.Blobs, t.Sidecars = nil, nil, slices.Clone(t.Sidecars)
	for i := range t.Sidecars {
		t.Sidecars[i].Container.Blobs = nil
	}
	return t
}

// Program identifies the image, source directory or executable that t runs. It is empty for a program on the hosts.
func (t Template) Program() string { return cmp.Or(t.Container.Digest, t.Source, t.Artifact) }
