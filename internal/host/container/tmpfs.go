package container

import (
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func tmpfsByIndex(c workload.Container) map[int]string {
	options := map[int]string{}
	for dir, text := range c.Tmpfs {
		options[slices.Index(c.EmptyDirs, dir)] = text
	}
	return options
}

// tmpfsFlags has the options that mount(2) takes as flags. Each sets the first and clears the second.
var tmpfsFlags = map[string][2]uintptr{
	"noexec": {unix.MS_NOEXEC, 0}, "exec": {0, unix.MS_NOEXEC}, "nosuid": {}, "nodev": {}, "rw": {}, "ro": {},
	"noatime": {unix.MS_NOATIME, 0}, "relatime": {unix.MS_RELATIME, 0}, "strictatime": {unix.MS_STRICTATIME, 0},
}

// mountTmpfs puts an empty directory in memory, if the container asks for that. Like mountVolumes, it must follow
// mountRoot. runc only binds the result, because its older versions replace the mode with that of the image's directory.
func (b *bundle) mountTmpfs(i int) error {
	text, ok := b.Tmpfs[i]
	if !ok {
		return nil
	}
	dir, options := emptyDirName(i), strings.Split(text, ",")
	flags := uintptr(unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC)
	var data []string
	var uid, gid uint64
	for _, option := range options {
		change, isFlag := tmpfsFlags[option]
		switch name, value, _ := strings.Cut(option, "="); {
		case isFlag:
			flags = flags&^change[1] | change[0]
		case name == "uid":
			uid, _ = strconv.ParseUint(value, 10, 32) // the template is valid
		case name == "gid":
			gid, _ = strconv.ParseUint(value, 10, 32)
		default:
			data = append(data, option)
		}
	}
	if err := unix.Mount("tmpfs", dir, "tmpfs", flags, strings.Join(data, ",")); err != nil {
		return errcode.New(errcode.Invalid, "", "cannot mount a tmpfs with the options %s: %w", text, err)
	}
	for j, m := range b.Spec.Mounts {
		if m.Source == dir && slices.Contains(options, "ro") {
			b.Spec.Mounts[j].Options = append(m.Options, "ro")
		}
	}
	return b.chown(dir, uint32(uid), uint32(gid))
}
