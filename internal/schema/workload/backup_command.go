package workload

import (
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// BackupCommandHint tells the user how to back up a volume that cannot be copied.
const BackupCommandHint = "declare a backup command with `fairlead deploy NAME --backup-command VOLUME=COMMAND`"

const maxBackupCommandBytes = 4096

// BackupCommand returns the [VolumeMount.BackupCommand] for a volume, and the name of the sidecar that has it, if any.
func (t Template) BackupCommand(volume string) (container, script string) {
	find := func(mounts []VolumeMount) string {
		for _, v := range mounts {
			if v.Name == volume && !v.ReadOnly && v.BackupCommand != "" {
				return v.BackupCommand
			}
		}
		return ""
	}
	if script = find(t.Volumes); script != "" {
		return "", script
	}
	for _, s := range t.Sidecars {
		if script = find(s.Volumes); script != "" {
			return s.Name, script
		}
	}
	return "", ""
}

// Writes reports whether t's instances may write to the named volume.
func (t Template) Writes(volume string) bool {
	return slices.ContainsFunc(t.AllVolumes(), func(v VolumeMount) bool { return v.Name == volume && !v.ReadOnly })
}

func (v VolumeMount) checkBackupCommand() error {
	switch {
	case v.BackupCommand == "":
		return nil
	case len(v.BackupCommand) > maxBackupCommandBytes || strings.ContainsRune(v.BackupCommand, 0):
		return naming.Invalidf("use up to 4 KiB of text", "invalid backup command for volume %s", v.Name)
	case v.ReadOnly:
		return naming.Invalidf("declare it in the workload that writes to the volume; to remove it here, pass --backup-command "+v.Name+"=",
			"volume %s is mounted read-only, so this workload cannot declare its backup command", v.Name)
	case v.SubPath != "":
		return naming.Invalidf("mount the whole volume", "the backup command of volume %s would see only its path %s", v.Name, v.SubPath)
	case !CanManageVolume(v.Name):
		return naming.Invalidf("remove the backup command", "volume %s is not managed, so backups do not include it", v.Name)
	}
	return nil
}
