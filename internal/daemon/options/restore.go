package options

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/backup/backupset"
)

// Restore configures `fairlead cluster restore`. Of ControlPlane, it uses the region and the locations of the
// store, the bucket and the keys.
type Restore struct {
	Process
	ControlPlane

	// Volumes, unless it is nil, has the volumes of File's backup.
	Volumes  backupset.Backup
	Progress backupset.Progress
	// HostWait is how long `up` waits for the backup's hosts before it retires them. Zero means forever.
	HostWait time.Duration

	File    *backupfile.File
	DryRun  bool // only verify File
	Replace bool // allow a store that has documents
	Confirm bool // open what no survivor vouches for
}
