package compose

import (
	"maps"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// CheckVolumes refuses a template, from any source, whose instances would lose the files in an image's VOLUME. It calls
// read for each container that may newly do so. deployed is zero for a new workload.
func CheckVolumes(name string, t, deployed workload.Template, read func(workload.Template) (image.Settings, error)) error {
	earlier := maps.Collect(deployed.Containers())
	for container, c := range t.Containers() {
		before := earlier[container]
		c.Container.IgnoredVolumes, before.Container.IgnoredVolumes = ignoredVolumes(t), ignoredVolumes(deployed)
		if !c.IsContainer() || slices.Contains(c.Container.IgnoredVolumes, "/") || SameImage(c, before) && keepsMounts(c, before) {
			continue
		}
		settings, err := read(c)
		if err != nil && t.KubernetesRuntime() != "" && strings.Contains(c.Container.Image, "@") {
			continue // perhaps only the nodes can read it; otherwise the deploy reports the error
		}
		if err != nil {
			return err
		}
		if dirs := unmountedVolumes(c, settings); len(dirs) > 0 {
			hint := "to keep them, add --volume " + name + "-data:" + dirs[0] + " or, in a manifest, mount a persistentVolumeClaim there; " +
				"if they may be lost, add --ignore-image-volume " + dirs[0] + " or list the path in fairlead.ignoreImageVolumes"
			return errcode.New(errcode.Invalid, hint, "the image %s of %s declares the VOLUME %s, whose files would be lost whenever an instance exits; "+
				"nothing was changed", c.Container.Image, name, strings.Join(dirs, " and "))
		}
	}
	return nil
}

// ignoredVolumes returns the paths whose files t accepts to lose, by its own setting or by that of its Compose file.
func ignoredVolumes(t workload.Template) []string {
	use, _ := storedUse(t)
	return slices.Concat(t.Container.IgnoredVolumes, use.Ignored)
}

// SameImage reports whether t is certain to run the deployed image.
func SameImage(t, deployed workload.Template) bool {
	pinned := t.Container.PinnedImage()
	return strings.Contains(pinned, "@") && pinned == deployed.Container.PinnedImage()
}

// keepsMounts reports whether t provides for every path that the deployed template does.
func keepsMounts(t, deployed workload.Template) bool {
	paths := map[string]struct{}{}
	for _, v := range deployed.Volumes {
		paths[v.Path] = struct{}{}
	}
	for _, dir := range slices.Concat(deployed.Container.EmptyDirs, deployed.Container.IgnoredVolumes) {
		paths[dir] = struct{}{}
	}
	return len(unmountedVolumes(t, image.Settings{Volumes: paths})) == 0
}
