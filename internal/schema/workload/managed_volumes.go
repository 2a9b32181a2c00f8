package workload

import (
	"fmt"
	"slices"
)

// Actions that a host performs on a managed volume.
const (
	VolumeExport  = "export"
	VolumeImport  = "import"
	VolumeDelete  = "delete"
	VolumeLimit   = "limit"
	VolumeMeasure = "measure" // its output is the size in bytes, in decimal
	// VolumeBackUp sends a consistent archive of each of several volumes, while their writers run.
	VolumeBackUp = "back-up"
	// VolumeSwap imports an archive while instances mount the volume, and then sends an archive of the data that it has replaced.
	VolumeSwap = "swap"
	// VolumeRehearseImport unpacks an archive, and deletes the result.
	VolumeRehearseImport = "rehearse-import"
)

// LostVolumeHint tells the user what to do about the named managed volume, whose data is lost.
func LostVolumeHint(name string) string {
	return fmt.Sprintf("restore it with `fairlead volume restore %s` or `fairlead volume import %[1]s FILE --force`, "+
		"or start afresh with `fairlead volume delete %[1]s --force`", name)
}

// StopHint tells the user how to end the use of a volume by the named workload, which has this template.
func (t Template) StopHint(name string) string {
	if t.Kind == JobWorkload {
		return "wait for its task or command to finish"
	}
	return "first stop it with `fairlead scale " + name + " 0`"
}

// VolumeNames returns the distinct names of the volumes that t mounts.
func (t Template) VolumeNames() (names []string) {
	for _, v := range t.AllVolumes() {
		if !slices.Contains(names, v.Name) {
			names = append(names, v.Name)
		}
	}
	return names
}
