package service

import (
	"fmt"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/model/naming"
)

// maxMounts limits the total number of volumes and empty directories in a container.
const maxMounts = 64

// VolumeMount gives a container a directory that its host declares as a volume.
type VolumeMount struct {
	Name string `json:"name"`
	Path string `json:"path"` // absolute, in the container
	// SubPath is an optional relative path in the volume, to mount instead of its root.
	SubPath  string `json:"subPath,omitempty"`
	ReadOnly bool   `json:"readOnly,omitempty"`
}

// Source describes what is mounted, such as "media, path img, read-only".
func (v VolumeMount) Source() string {
	text := v.Name
	if v.SubPath != "" {
		text += ", path " + v.SubPath
	}
	if v.ReadOnly {
		text += ", read-only"
	}
	return text
}

// volumeName matches the names of buckets and claims, and NFS exports in the form SERVER:PATH.
var volumeName = regexp.MustCompile(`^\w[\w.:/-]*$`)

// CheckVolumeName returns an error unless name can name a host volume.
func CheckVolumeName(name string) error {
	if len(name) > 253 || !volumeName.MatchString(name) {
		return naming.Invalidf("use 1 to 253 letters, digits and characters from _.:/-", "invalid volume name %q", name)
	}
	return nil
}

func (v VolumeMount) checkSource() error {
	if p := v.SubPath; p != "" && (!filepath.IsLocal(p) || !isValidPath(p)) {
		return naming.Invalidf("use a relative path inside the volume", "invalid path %q in volume %s", p, v.Name)
	}
	return CheckVolumeName(v.Name)
}

func isValidPath(p string) bool { return len(p) <= maxPathBytes && !strings.ContainsRune(p, 0) }

func (c Container) checkMounts() error {
	targets := slices.Concat(c.EmptyDirs, c.ReadOnlyDirs)
	for _, v := range c.Volumes {
		if err := v.checkSource(); err != nil {
			return err
		}
		targets = append(targets, v.Path)
	}
	if len(targets) > maxMounts {
		return naming.Invalidf("", "too many mounts: %d (the limit is %d)", len(targets), maxMounts)
	}
	taken := map[string]bool{}
	for _, target := range targets {
		clean := path.Clean(target)
		switch {
		case !path.IsAbs(target) || clean == "/" || !isValidPath(target):
			return naming.Invalidf("use an absolute path other than /", "invalid mount path %q", target)
		case taken[clean]:
			return naming.Invalidf("remove one of them", "two volumes are mounted at %s", clean)
		}
		taken[clean] = true
	}
	return nil
}

// missingVolume describes the first of the revision's volumes that a host lacks, or returns "".
func (f hostFilter) missingVolume(host string) string {
	for _, v := range f.template.Container.Volumes {
		if !slices.Contains(f.cluster.Hosts[host].Volumes, v.Name) {
			return fmt.Sprintf("missing volume: start the host with --volume %s=DIR", v.Name)
		}
	}
	return ""
}
