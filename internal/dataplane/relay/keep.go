package relay

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/fairlead-platform/fairlead/internal/dataplane/viewstream"
	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

const doorsFile = "doors.json"

// loadDoors reads the share that control told last: a relay that starts while
// control is away admits no more than it.
func (r *Relay) loadDoors() (d viewstream.Doors) {
	path := filepath.Join(r.cfg.Folder, doorsFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return d
	}
	if err == nil {
		err = json.Unmarshal(b, &d)
	}
	if err != nil {
		r.cfg.Log.Warn("cannot read how many are to be admitted: as few as there can be, until control says it", "file", path, "error", err)
		return viewstream.Doors{}
	}
	return d
}

// keepDoors has it outlive this process.
func (r *Relay) keepDoors(d viewstream.Doors) {
	b, err := json.Marshal(d)
	if err == nil {
		err = fsutil.RewriteFile(filepath.Join(r.cfg.Folder, doorsFile), b)
	}
	if err != nil {
		r.cfg.Log.Warn("cannot keep how many are to be admitted", "error", err)
	}
}
