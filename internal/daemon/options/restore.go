package options

import "github.com/fairlead-platform/fairlead/internal/backup/backupfile"

// Restore configures `fairlead cluster restore`. Of ControlPlane, it uses the region and the locations of the
// store, the bucket and the keys.
type Restore struct {
	Process
	ControlPlane
	File    *backupfile.File
	DryRun  bool // only verify File
	Replace bool // allow a store that has documents
	Confirm bool // open what no survivor vouches for
}
