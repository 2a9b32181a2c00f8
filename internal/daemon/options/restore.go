package options

import (
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/backup/backupset"
)

// AllHosts stands for every host of a backup in [Restore.LostHosts].
const AllHosts = "all"

// Restore configures `fairlead cluster restore`. Of ControlPlane, it uses the region and the locations of the
// store, the bucket and the keys.
type Restore struct {
	Process
	ControlPlane

	// Volumes has the volumes and the record of File's backup.
	Volumes   backupset.Backup
	NoVolumes bool // restore none of them
	Progress  backupset.Progress
	// LostHosts lists the hosts that the user has declared lost, or is [AllHosts].
	LostHosts []string

	File    *backupfile.File
	DryRun  bool // only verify File
	Replace bool // allow a store that has documents
	Confirm bool // open what no survivor vouches for
}
