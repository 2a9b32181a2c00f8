package host

import (
	"crypto/rand"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/certs"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
)

// Entries of the state directory that this package owns.
const (
	dirSlots      = "slots"
	dirInstances  = "instances"
	dirLogs       = "logs"
	dirFailedLogs = "failed-logs"
	dirWork       = "work"
	dirArtifacts  = "artifacts"
	dirIdentities = "identities"
	fileFence     = "fence.json"
	fileRelays    = "relays.json"
	fileMarker    = "marker.json"
)

func openStateDir(root string, log *slog.Logger) (*statedir.Dir, error) {
	return statedir.Open(root, log, dirSlots, dirInstances, dirLogs, dirWork, dirArtifacts)
}

// slotRecord is what a host was last asked for one slot.
type slotRecord struct {
	Assignment service.Assignment `json:"assignment"`
	Stop       *service.Stop      `json:"stop,omitempty"` // set: the slot is to end
	// Restarts counts its earlier processes under this assignment.
	Restarts int `json:"restarts"`
	// Port is the port of the slot's latest process, which the next process reuses.
	Port int `json:"port,omitempty"`
}

// Check refuses a record that says nothing of the slot that it is named after.
func (r slotRecord) Check(name string) error {
	if r.Assignment.Slot != name {
		return fmt.Errorf("it is of slot %q", r.Assignment.Slot)
	}
	return nil
}

// record is one process. It is written before the process is made, then again
// with Pid: where a host dies in between, the identity in the environment of
// the process finds it.
type record struct {
	ID         string             `json:"id"`
	Assignment service.Assignment `json:"assignment"` // as of its start
	Restarts   int                `json:"restarts"`
	Port       int                `json:"port"`
	Folder     string             `json:"folder,omitempty"` // of its own, removed with it
	// Offered says that gateways were told of it.
	Offered bool   `json:"offered,omitempty"`
	Boot    string `json:"boot"`
	Pid     int    `json:"pid,omitempty"`
	Start   uint64 `json:"start,omitempty"`
}

// Check refuses a record that is of no slot or of another instance.
func (r record) Check(name string) error {
	if r.ID != name || !statedir.SafeName.MatchString(r.Assignment.Slot) {
		return fmt.Errorf("it is of instance %q, slot %q", r.ID, r.Assignment.Slot)
	}
	return nil
}

func slotFile(id string) string { return filepath.Join(dirSlots, id+".json") }

func instanceFile(id string) string { return filepath.Join(dirInstances, id+".json") }

type markerRecord struct {
	Marker string `json:"marker"`
}

// loadMarker returns the state directory's random ID, which every instance has in its environment.
// If the record is lost, the ID is recovered from a running instance or generated again.
func loadMarker(dir *statedir.Dir) (string, error) {
	m, err := statedir.ReadOrReset[markerRecord](dir, fileMarker)
	if err != nil || statedir.SafeName.MatchString(m.Marker) {
		return m.Marker, err
	}
	m.Marker = newID(time.Now())
	running, _ := process.Discover() // on failure there is nothing to recover from
	for _, p := range running {
		id, marker := p.Env[process.EnvInstance], p.Env[process.EnvHost]
		// An instance's record is written before its process starts, but may be corrupt by now.
		file := dir.Path(instanceFile(id))
		if statedir.SafeName.MatchString(id) && statedir.SafeName.MatchString(marker) &&
			(exists(file) || exists(file+statedir.CorruptExt)) {
			dir.Log.Warn("recovered the state directory's ID from a running instance", "dir", dir.Root)
			m.Marker = marker
			break
		}
	}
	return m.Marker, dir.WriteTwice(fileMarker, m)
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func newID(now time.Time) string { return ulid.MustNew(ulid.Timestamp(now), rand.Reader).String() }

func (r *record) certRecipient() certs.Instance {
	return certs.Instance{ID: r.ID, Service: r.Assignment.Service, Dir: r.Folder, User: r.Assignment.Template.User}
}
