package workload

import (
	"io/fs"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

var tmpfsOption = naming.LazyRegexp(`^(r[ow]|(no)?exec|nosuid|nodev|(no|rel|strict)atime|` +
	`size=\d{1,15}[kKmMgG%]?|nr_inodes=\d{1,9}[kKmM]?|mode=0?[0-7]{3,4}|[ug]id=\d{1,5})$`)

// CheckTmpfsOptions validates the mount options of a tmpfs, which are separated by commas. As in Docker, its files
// cannot be executed unless one is "exec".
func CheckTmpfsOptions(options string) error {
	for option := range strings.SplitSeq(options, ",") {
		if !tmpfsOption().MatchString(option) {
			return naming.Invalidf("use size, nr_inodes, mode, uid, gid, exec, noexec, ro or rw", "the tmpfs option %q is not supported", option)
		}
	}
	return nil
}

func (c Container) checkTmpfs() error {
	for _, dir := range slices.Sorted(maps.Keys(c.Tmpfs)) {
		if !slices.Contains(c.EmptyDirs, dir) {
			return naming.Invalidf("", "the tmpfs %q is not a writable empty directory", dir)
		}
		if c.EmptyDirNames[dir] != "" {
			return naming.Invalidf("use an emptyDir volume on disk", "containers cannot share the tmpfs %s", dir)
		}
		if err := CheckTmpfsOptions(c.Tmpfs[dir]); err != nil {
			return err
		}
	}
	return nil
}

func (c Container) checkIgnoredVolumes() error {
	for _, dir := range c.IgnoredVolumes {
		if !path.IsAbs(dir) || len(dir) > maxPathBytes {
			return naming.Invalidf("use an absolute path, such as /data", "invalid path %.80q of an image's volume", dir)
		}
	}
	return nil
}

// FileAccess says who may use a secret file in a container. With the zero value, it belongs to the container's
// user, and anyone can read it.
type FileAccess struct {
	// Owner has the form UID:GID. An empty part stands for the container's user.
	Owner string      `json:"owner,omitempty"`
	Mode  fs.FileMode `json:"mode,omitempty"`
}

var fileOwner = naming.LazyRegexp(`^\d{0,5}:\d{0,5}$`)

// IDs returns the file's owner, given the container's user.
func (a FileAccess) IDs(uid, gid uint32) (uint32, uint32) {
	user, group, _ := strings.Cut(a.Owner, ":")
	if n, err := strconv.ParseUint(user, 10, 32); err == nil {
		uid = uint32(n)
	}
	if n, err := strconv.ParseUint(group, 10, 32); err == nil {
		gid = uint32(n)
	}
	return uid, gid
}

func (t Template) checkFileAccess(r SecretRef) error {
	const maxID = 65535
	uid, gid := r.IDs(0, 0)
	switch {
	case r.FileAccess == FileAccess{}:
		return nil
	case r.Path == "" || !t.IsContainer():
		return naming.Invalidf("", "secret %s can have an owner or a mode only as a file in a container", r.Name)
	case r.Mode != r.Mode.Perm():
		return naming.Invalidf("use an octal number up to 0777", "invalid mode %#o for secret %s", uint32(r.Mode), r.Name)
	case r.Owner != "" && !fileOwner().MatchString(r.Owner), max(uid, gid) > maxID:
		return naming.Invalidf("use UID:GID, with numbers up to 65535", "invalid owner %q for secret %s", r.Owner, r.Name)
	}
	return nil
}

var tmpfsSize = naming.LazyRegexp(`(?i)(?:^|,)size=(\d+)([kmg]?)(?:,|$)`)

// TmpfsBytes returns the size in the options of a tmpfs, or zero if they have no absolute one.
func TmpfsBytes(options string) int64 {
	m := tmpfsSize().FindStringSubmatch(options)
	if m == nil {
		return 0
	}
	n, _ := strconv.ParseInt(m[1], 10, 64) // the options are valid
	return n << map[string]int{"k": 10, "m": 20, "g": 30}[strings.ToLower(m[2])]
}

// checkFilesOnKubernetes refuses the settings for which a pod has no field.
func (t Template) checkFilesOnKubernetes() error {
	refuse := func(setting string) error {
		return naming.Invalidf("remove it, or use --runtime hosts", "a Kubernetes runtime cannot apply %s", setting)
	}
	for _, options := range t.Container.Tmpfs {
		for option := range strings.SplitSeq(options, ",") {
			if option != "rw" && option != "exec" && TmpfsBytes(option) == 0 {
				return refuse("the tmpfs option " + option)
			}
		}
	}
	for _, r := range t.Secrets {
		if r.Owner != "" {
			return refuse("the owner of " + r.Path)
		}
	}
	if name := t.Container.Hostname; name != "" && !naming.IsDNSLabel(name) {
		return refuse("the hostname " + name + ", which is not a DNS label")
	}
	if t.Container.StopSignal != "" {
		return refuse("a stop signal other than the image's")
	}
	return nil
}
