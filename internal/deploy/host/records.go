package host

import (
	"crypto/rand"
	"fmt"
	"log/slog"
	"path/filepath"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/certs"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/cgroup"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/driver"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/queueproxy"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
)

// Entries of the state directory that this package owns.
const (
	dirSlots      = "slots"
	dirInstances  = "instances"
	dirLogs       = "logs"
	dirFailedLogs = "failed-logs"
	dirTaskLogs   = "task-logs"
	dirShims      = "shims"
	dirWork       = "work"
	dirArtifacts  = "artifacts"
	dirSecrets    = "secrets"
	dirUsers      = "users"
	dirImages     = "containers"
	dirIdentities = "identities"
	fileFence     = "fence.json" // highest accepted leader epochs, for rejecting stale leaders
	fileRelays    = "relays.json"
	fileVolumes   = "volumes.json" // see writtenVolumes
	fileHostID    = "marker.json"  // the state directory's random ID
)

func openStateDir(root string, log *slog.Logger) (*statedir.Dir, error) {
	return statedir.Open(root, log, dirSlots, dirInstances, dirLogs, dirShims, dirWork, dirArtifacts, dirSecrets, queueproxy.Dir)
}

// slotRecord is the state of a slot that is saved to disk.
type slotRecord struct {
	Assignment service.Assignment `json:"assignment"`
	Stop       *service.Stop      `json:"stop,omitempty"` // non-nil if the slot is stopping
	// Restarts counts the slot's earlier processes under this assignment.
	Restarts int `json:"restarts"`
	// FailedLaunches counts the Restarts that followed a launch that failed because of the host.
	FailedLaunches int `json:"failedLaunches,omitempty"`
	// Port is the port of the slot's latest process, which the next process reuses.
	Port int `json:"port,omitempty"`
	// Inheritable is set if the slot's processes have a [fleet.InheritableID].
	Inheritable bool `json:"inheritable,omitempty"`
	// Fallback is the replaced assignment, for as long as [service.StopOnTrial] allows its return.
	Fallback *service.Assignment `json:"fallback,omitempty"`
}

// instanceID returns the ID for a process of the slot. See [fleet.InstanceID].
func (r *slotRecord) instanceID(ulid, host string) string {
	if r.Inheritable {
		return fleet.InheritableID(ulid, host, r.Assignment.Service)
	}
	return fleet.InstanceID(ulid, host, r.Assignment.Slot, r.Assignment.RevisionUID)
}

// Check returns an error if the record does not match its file name.
func (r slotRecord) Check(fileName string) error {
	if r.Assignment.Slot != fileName {
		return fmt.Errorf("record belongs to another slot, %q", r.Assignment.Slot)
	}
	return nil
}

// instanceRecord is the persisted state of an instance. It is written before the process starts, and
// again when it first becomes ready. The instance's shim holds a copy.
type instanceRecord struct {
	ID         string             `json:"id"`
	Assignment service.Assignment `json:"assignment"` // at the time of launch
	Restarts   int                `json:"restarts"`
	Port       int                `json:"port"`
	Dir        string             `json:"dir,omitempty"`  // deleted with the instance
	User       *driver.User       `json:"user,omitempty"` // nil means the host's user
	Cgroup     cgroup.Group       `json:"cgroup,omitempty"`
	Task       taskRecord         `json:"task,omitzero"`
	// FailedLaunches is the value of [slotRecord.FailedLaunches] when this instance was launched.
	FailedLaunches int `json:"failedLaunches,omitempty"`
	// Announced is true if gateways may know about the instance or, for a task, once it has started.
	Announced bool   `json:"offered,omitempty"`
	Boot      string `json:"boot"`          // the machine's boot ID at launch
	Pid       int    `json:"pid,omitempty"` // never signaled: it may have been reused
}

// Check returns an error if the record does not match its file name or has an invalid slot.
func (r instanceRecord) Check(fileName string) error {
	if r.ID != fileName || !statedir.SafeName.MatchString(r.Assignment.Slot) {
		return fmt.Errorf("record has unexpected instance ID %q or invalid slot %q", r.ID, r.Assignment.Slot)
	}
	return nil
}

func slotFile(id string) string { return filepath.Join(dirSlots, id+".json") }

func instanceFile(id string) string { return filepath.Join(dirInstances, id+".json") }

// hostIDRecord stores the random ID of a state directory.
type hostIDRecord struct {
	HostID string `json:"marker"`
}

// loadHostID returns the random ID that distinguishes this host's resources from those of other hosts
// on the machine. It generates one if there is none on disk.
func loadHostID(dir *statedir.Dir) (string, error) {
	m, err := statedir.ReadOrReset[hostIDRecord](dir, fileHostID)
	if err != nil || statedir.SafeName.MatchString(m.HostID) {
		return m.HostID, err
	}
	m.HostID = newID(time.Now())
	return m.HostID, dir.WriteWithBackup(fileHostID, m)
}

func newID(now time.Time) string { return ulid.MustNew(ulid.Timestamp(now), rand.Reader).String() }

func (r *instanceRecord) certRecipient() certs.Instance {
	return certs.Instance{ID: r.ID, Holder: certHolder(r.Assignment), Dir: r.Dir, User: r.User, Serves: r.Port != 0}
}

func certHolder(a service.Assignment) certs.Holder {
	return certs.Holder{Service: a.Service, RevisionUID: a.RevisionUID}
}
