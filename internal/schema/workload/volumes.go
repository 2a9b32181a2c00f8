package workload

import (
	"cmp"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/view"
)

// maxMounts limits the total number of volumes and empty directories in a container.
const maxMounts = 64

// VolumeMount gives an instance a directory whose contents outlive it. Hosts declare the volume, or else it is
// managed: one host creates it on first use.
type VolumeMount struct {
	Name string `json:"name"`
	// Path is absolute in a container. For a process, it is relative to the working directory.
	Path string `json:"path"`
	// SubPath is an optional relative path in the volume, to mount instead of its root.
	SubPath  string `json:"subPath,omitempty"`
	ReadOnly bool   `json:"readOnly,omitempty"`
	// Shared allows several writers at once. Without it, a writable mount has only one.
	Shared bool `json:"shared,omitempty"`
	// NoCopy keeps a new volume from getting the image's files.
	NoCopy bool `json:"noCopy,omitempty"`
	// BackupCommand is a shell command that writes a consistent tar archive of the volume to standard output. If it is
	// set, a backup runs it in the instance, instead of copying the files.
	BackupCommand string `json:"backupCommand,omitempty" label:"backup command"`
}

// SingleWriter reports whether nothing else may write to what v mounts.
func (v VolumeMount) SingleWriter() bool { return !v.ReadOnly && !v.Shared }

// OnNetwork reports whether every host that declares the volume sees the same data. The name of such
// a volume has the form SERVER:PATH, or begins with service.BucketVolumePrefix.
func (v VolumeMount) OnNetwork() bool { return strings.Contains(v.Name, ":") }

// CanManageVolume reports whether a volume with this name is managed if no host declares it. Other names refer to
// storage that exists elsewhere.
func CanManageVolume(name string) bool {
	return CheckVolumeName(name) == nil && !strings.ContainsAny(name, ":/")
}

// EnvName returns the variable that gives a process the absolute path of the mount.
func (v VolumeMount) EnvName() string {
	return "FAIRLEAD_VOLUME_" + strings.ToUpper(nonWord.ReplaceAllString(path.Clean(v.Path), "_"))
}

var nonWord = regexp.MustCompile(`\W`)

// ConflictsWith reports whether two instances cannot have these mounts at the same time.
func (v VolumeMount) ConflictsWith(o VolumeMount) bool {
	dir := func(m VolumeMount) string { return strings.TrimSuffix(path.Clean("/"+m.SubPath), "/") + "/" }
	overlap := v.Name == o.Name && (strings.HasPrefix(dir(v), dir(o)) || strings.HasPrefix(dir(o), dir(v)))
	return overlap && !v.ReadOnly && !o.ReadOnly && (!v.Shared || !o.Shared)
}

// AllVolumes returns the mounts of the main container and the sidecars. Together they count as one writer. The
// caller must not modify the result.
func (t Template) AllVolumes() []VolumeMount {
	all := slices.Clip(t.Volumes)
	for _, s := range t.Sidecars {
		all = append(all, s.Volumes...)
	}
	return all
}

// SingleWriter reports whether t's instance must be the only writer of one of its volumes.
func (t Template) SingleWriter() bool {
	return slices.ContainsFunc(t.AllVolumes(), VolumeMount.SingleWriter)
}

// WritesNetworkVolume reports whether t's instance is the only writer of a volume that it could also
// reach from another host. Its exit must then be confirmed, even if its host is lost.
func (t Template) WritesNetworkVolume() bool {
	return slices.ContainsFunc(t.AllVolumes(), func(v VolumeMount) bool { return v.SingleWriter() && v.OnNetwork() })
}

// LocalVolumes returns the names of the volumes that tie t's instance to one host.
func (t Template) LocalVolumes() (names []string) {
	for _, v := range t.AllVolumes() {
		if v.SingleWriter() && !v.OnNetwork() && !slices.Contains(names, v.Name) {
			names = append(names, v.Name)
		}
	}
	return names
}

// SharingHint tells the user how to allow several writers.
const SharingHint = "if several writers are safe, mount it with --volume NAME:PATH:shared, or list it in fairlead.sharedVolumes"

// CheckWriters returns an error if t allows one writer, and a setting asks for n. setting describes it,
// as in "3 instances", and fix is the change that makes it safe.
func (t Template) CheckWriters(n int, setting, fix string) error {
	i := slices.IndexFunc(t.AllVolumes(), VolumeMount.SingleWriter)
	if n <= 1 || i < 0 {
		return nil
	}
	return naming.Invalidf(fix+"; "+SharingHint, "cannot have %s: volume %s is writable, so it allows one writer", setting, t.AllVolumes()[i].Name)
}

// ExclusiveCause returns a phrase that names the volume that makes t exclusive, or "" if none does.
func (t Template) ExclusiveCause() string {
	if i := slices.IndexFunc(t.AllVolumes(), VolumeMount.SingleWriter); i >= 0 {
		return " (volume " + t.AllVolumes()[i].Name + " allows one writer)"
	}
	return ""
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
	if v.Shared {
		text += ", shared"
	}
	if v.NoCopy {
		text += ", without the image's files"
	}
	if v.BackupCommand != "" {
		text += ", with a backup command"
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
	if p := strings.TrimSuffix(name, ":/"); path.Clean(p) != p { // SERVER:/ is a whole NFS export
		return naming.Invalidf("use the name that hosts declare with --volume; a manifest's subPath selects a directory in it",
			"invalid volume name %q: it is not a path", name)
	}
	return nil
}

func (v VolumeMount) checkSource() error {
	if p := v.SubPath; p != "" && (!filepath.IsLocal(p) || !isValidPath(p)) {
		return naming.Invalidf("use a relative path inside the volume", "invalid path %q in volume %s", p, v.Name)
	}
	if v.ReadOnly && v.Shared {
		return naming.Invalidf("choose one; any number of instances may read a volume", "volume %s is both read-only and shared", v.Name)
	}
	return cmp.Or(CheckVolumeName(v.Name), v.checkBackupCommand())
}

func isValidPath(p string) bool { return len(p) <= maxPathBytes && !strings.ContainsRune(p, 0) }

// ReservedDirs lists the directories of a container that the runtime provides, and relies on to confine it.
var ReservedDirs = []string{"/dev", "/proc", "/sys"}

// IsReservedPath reports whether a mount at the clean, absolute target would interfere with
// [ReservedDirs]. A larger /dev/shm is a common need, and harmless.
func IsReservedPath(target string) bool {
	within := func(dir string) bool { return strings.HasPrefix(target+"/", dir+"/") }
	return slices.ContainsFunc(ReservedDirs, within) && !within("/dev/shm")
}

func reservedPathError(target string) error {
	return naming.Invalidf("choose a path outside /dev, /proc and /sys; only /dev/shm may be replaced",
		"cannot mount anything at %s, which the container runtime provides", target)
}

func (t Template) checkMounts() error {
	targets := slices.Concat(t.Container.EmptyDirs, t.Container.ReadOnlyDirs)
	for _, v := range t.Volumes {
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
		case IsReservedPath(clean):
			return reservedPathError(target)
		case taken[clean]:
			return naming.Invalidf("remove one of them", "two volumes are mounted at %s", clean)
		}
		taken[clean] = true
	}
	return nil
}

// checkProcessMounts validates the volumes of a template without an image.
func (t Template) checkProcessMounts() error {
	if len(t.Volumes) > maxMounts {
		return naming.Invalidf("", "too many mounts: %d (the limit is %d)", len(t.Volumes), maxMounts)
	}
	for i, v := range t.Volumes {
		dir := path.Clean(v.Path) + "/"
		overlaps := func(p string) bool {
			p = path.Clean(p) + "/"
			return strings.HasPrefix(p, dir) || strings.HasPrefix(dir, p)
		}
		switch err := v.checkSource(); {
		case err != nil:
			return err
		case !filepath.IsLocal(v.Path) || dir == "./" || !isValidPath(v.Path):
			return naming.Invalidf("without an image, use a path in the working directory, such as data",
				"invalid mount path %q for volume %s", v.Path, v.Name)
		case path.IsAbs(t.Dir):
			return naming.Invalidf("use --source instead of --dir", "cannot mount volume %s in %s, which instances share", v.Name, t.Dir)
		case slices.ContainsFunc(t.Volumes[:i], func(o VolumeMount) bool { return overlaps(o.Path) || o.EnvName() == v.EnvName() }),
			slices.ContainsFunc(t.Secrets, func(s SecretRef) bool { return s.Path != "" && overlaps(s.Path) }):
			return naming.Invalidf("choose another path", "the mount path %s conflicts with another volume or a secret file", v.Path)
		}
	}
	return nil
}

// VolumeCopyHint tells the user how to copy the files of a volume on any runtime.
const VolumeCopyHint = "copy the files with `fairlead run NAME -- tar -c -C PATH . >FILE` and `fairlead run NAME -- tar -x -C PATH <FILE`"

// VolumeMoveHint tells the user how to take a workload's data to another runtime or namespace.
const VolumeMoveHint = "to move it, stop the workload with `fairlead scale NAME 0`, and " + VolumeCopyHint +
	"; between those commands, deploy it to its new place with a volume that has a new name"

// VolumeWriters returns what a host reports about the writable mounts of a slot with this assignment.
func (a Assignment) VolumeWriters() (out []fleet.VolumeWriter) {
	for _, v := range a.Template.AllVolumes() {
		if !v.ReadOnly {
			out = append(out, fleet.VolumeWriter{
				Volume: v.Name, SubPath: v.SubPath, Shared: v.Shared,
				Service: a.Service, Revision: a.Revision, RevisionUID: a.RevisionUID, Task: a.RunsTasks(),
			})
		}
	}
	return out
}

// IsDatabase reports whether t looks like a database, whose data an earlier version may not be able to read.
func (t Template) IsDatabase() bool { return t.SingleWriter() && t.Protocol == view.TCP }
