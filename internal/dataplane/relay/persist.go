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

const admissionFile = "admission.json"

// loadAdmission reads the persisted admission parameters, so that a relay started during a
// control-plane outage respects its last limit.
func (r *Relay) loadAdmission() (d viewstream.AdmissionParams) {
	path := filepath.Join(r.cfg.Dir, admissionFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return d
	}
	if err == nil {
		err = json.Unmarshal(b, &d)
	}
	if err != nil {
		r.cfg.Log.Warn("cannot read the saved connection rate limit; using the default until the control plane sends it", "file", path, "error", err)
		return viewstream.AdmissionParams{}
	}
	return d
}

func (r *Relay) saveAdmission(d viewstream.AdmissionParams) {
	b, err := json.Marshal(d)
	if err == nil {
		err = fsutil.RewriteFile(filepath.Join(r.cfg.Dir, admissionFile), b)
	}
	if err != nil {
		r.cfg.Log.Warn("cannot save the connection rate limit", "error", err)
	}
}
