package host

import (
	"crypto/rand"
	"errors"
	"fmt"
	"hash/maphash"
	"log/slog"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"

	"github.com/oklog/ulid/v2"

	"github.com/fairlead-platform/fairlead/internal/host/certs"
	"github.com/fairlead-platform/fairlead/internal/host/cgroup"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/instanceapi"
	"github.com/fairlead-platform/fairlead/internal/host/kube"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Entries of the state directory that this package owns.
const (
	dirSlots         = "slots"
	dirInstances     = "instances"
	dirLogs          = "logs"
	dirShims         = "shims"
	dirWork          = "work"
	dirArtifacts     = "artifacts"
	dirSecrets       = "secrets"
	dirUsers         = "users"
	dirImages        = "containers"
	dirIdentities    = "identities"
	dirVolumes       = "volumes" // see managedVolumes; unlike the rest, they cannot be recreated
	fileKnownVolumes = "known-volumes.json"
	fileFence        = "fence.json" // highest accepted leader epochs, for rejecting stale leaders
	fileRelays       = "relays.json"
	fileVolumes      = "volumes.json" // see writtenVolumes
	fileHostID       = "marker.json"  // the state directory's random ID
)

func openStateDir(root string, log *slog.Logger) (*statedir.Dir, error) {
	return statedir.Open(root, log, dirSlots, dirInstances, dirLogs, dirShims, dirWork, dirArtifacts, dirSecrets, instanceapi.QueueDir)
}

// slotFiles keeps the records of slots and instances on disk in step with the table.
type slotFiles struct {
	dir   *statedir.Dir
	table *slotTable
	log   *slog.Logger

	locks [64]sync.Mutex // taken before table.mu
	seed  maphash.Seed   // hashes slot IDs to locks
}

// lock orders the writes of a slot's and its instances' records, until unlock is called.
func (sf *slotFiles) lock(slot string) (unlock func()) {
	mu := &sf.locks[maphash.String(sf.seed, slot)%uint64(len(sf.locks))]
	mu.Lock()
	return mu.Unlock
}

// update calls change on a copy of a slot's record. If that returns true, update saves the copy, and only
// then repeats the change in memory. change may depend only on fields that are set under the slot's lock.
// The slot's supervisor is woken if it has to stop.
func (sf *slotFiles) update(name string, change func(*slotRecord) bool) error {
	defer sf.lock(name)()
	s, next := sf.table.lookup(name)
	if s == nil || !change(&next) {
		return nil
	}
	// On a read-only disk, a slot stops all the same, because clients have already left it. See ADR 0032.
	if err := sf.dir.Write(slotFile(name), next); err != nil && (next.Stop == nil || sf.dir.Writable() == nil) {
		return err
	}
	sf.table.mu.Lock()
	defer sf.table.mu.Unlock()
	if change(&s.rec); s.rec.Stop != nil {
		s.wakeSupervisor()
	}
	return nil
}

// setFinal saves [slotRecord.Final] for each slot.
func (sf *slotFiles) setFinal(final bool) {
	for _, name := range sf.table.slotNames() {
		sf.table.mu.Lock()
		s := sf.table.slots[name]
		want := final && s != nil && !s.unconfirmed && s.rec.Assignment.Template.Exclusive()
		sf.table.mu.Unlock()
		err := sf.update(name, func(r *slotRecord) (changed bool) {
			changed, r.Final = r.Final != want, want
			return changed
		})
		if err != nil {
			sf.log.Error("cannot save a slot's record", "slot", name, "error", err)
		}
	}
}

// slotRecord is the state of a slot that is saved to disk.
type slotRecord struct {
	Assignment workload.Assignment `json:"assignment"`
	Stop       *workload.Stop      `json:"stop,omitempty"` // non-nil if the slot is stopping
	// Restarts counts the slot's earlier processes under this assignment.
	Restarts int `json:"restarts"`
	// FailedLaunches counts the Restarts that followed a launch that failed because of the host.
	FailedLaunches int `json:"failedLaunches,omitempty"`
	// Port is the port of the slot's latest process, which the next process reuses.
	Port int `json:"port,omitempty"`
	// TunnelPort is like Port, for the tunnel of a process without mutual TLS.
	TunnelPort int `json:"tunnelPort,omitempty"`
	// Inheritable is set if the slot's processes have a [fleet.InheritableID].
	Inheritable bool `json:"inheritable,omitempty"`
	// Fallback is the replaced assignment, for as long as [workload.StopOnTrial] allows its return.
	Fallback *workload.Assignment `json:"fallback,omitempty"`
	// Final is set, for an exclusive slot, from a clean shutdown until the next start. It shows that no stop is missing.
	Final bool `json:"final,omitempty"`
}

// nextInstance returns the initial record of the slot's next process. For its ID, see [fleet.InstanceID].
func (r *slotRecord) nextInstance(host, bootID string) instanceRecord {
	id := fleet.InstanceID(newID(), host, r.Assignment.Slot, r.Assignment.RevisionUID)
	if r.Inheritable {
		id = fleet.InheritableID(newID(), host, r.Assignment.Service)
	}
	return instanceRecord{ID: id, Assignment: r.Assignment, Restarts: r.Restarts, FailedLaunches: r.FailedLaunches, Boot: bootID}
}

// Check returns an error if the record does not match its file name.
func (r slotRecord) Check(fileName string) error {
	if r.Assignment.Slot != fileName {
		return fmt.Errorf("record belongs to another slot, %q", r.Assignment.Slot)
	}
	return nil
}

// instanceRecord is the persisted state of an instance. It is written before the process starts, and
// again when it first becomes ready and when it is replaced. The instance's shim holds a copy.
type instanceRecord struct {
	ID         string              `json:"id"`
	Assignment workload.Assignment `json:"assignment"` // at the time of launch
	Restarts   int                 `json:"restarts"`
	Port       int                 `json:"port"`
	Dir        string              `json:"dir,omitempty"`  // deleted with the instance
	User       *driver.User        `json:"user,omitempty"` // nil means the host's user
	Cgroup     cgroup.Group        `json:"cgroup,omitempty"`
	Task       taskRecord          `json:"task,omitzero"`
	// PortGroup is a further cgroup to remove, if the process was started without a network of its own. It may equal Cgroup.
	PortGroup cgroup.Group `json:"portGroup,omitempty"`
	// OneOff is set if the instance runs a user's command. It has no slot, and is not reported.
	OneOff bool `json:"oneOff,omitempty"`
	// IP is the host's address when Port was allocated.
	IP netip.Addr `json:"ip,omitzero"`
	// HostDir is the path that the host's directory had at launch. It is empty for pods.
	HostDir string `json:"hostDir,omitempty"`
	// BackendPort is the port on which the instance accepts plaintext from the agent, if Port has mutual TLS.
	BackendPort int `json:"backendPort,omitempty"`
	// TunnelPort leads to the instance's further ports, if it has any. It may equal Port.
	TunnelPort int `json:"tunnelPort,omitempty"`
	// Pod is set once a pod has been ready.
	Pod kube.Location `json:"pod,omitzero"`
	// FailedLaunches is the value of [slotRecord.FailedLaunches] when this instance was launched.
	FailedLaunches int `json:"failedLaunches,omitempty"`
	// Replaced is set once the process has begun to drain in favor of another process of its slot.
	Replaced bool `json:"replaced,omitempty"`
	// Announced is true if gateways may know about the instance or, for a task, once it has started.
	Announced bool   `json:"offered,omitempty"`
	Boot      string `json:"boot"`          // the machine's boot ID at launch
	Pid       int    `json:"pid,omitempty"` // never signaled: it may have been reused
}

// Check returns an error if the record does not match its file name or has an invalid slot.
func (r instanceRecord) Check(fileName string) error {
	if r.ID != fileName || !statedir.SafeName().MatchString(r.Assignment.Slot) {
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
	if err != nil || statedir.SafeName().MatchString(m.HostID) {
		return m.HostID, err
	}
	m.HostID = newID()
	return m.HostID, dir.WriteWithBackup(fileHostID, m)
}

func newID() string { return ulid.MustNew(ulid.Now(), rand.Reader).String() }

func (r *instanceRecord) certRecipient() certs.Instance {
	return certs.Instance{ID: r.ID, Holder: certHolder(r.Assignment), Dir: r.Dir, User: r.User}
}

func certHolder(a workload.Assignment) certs.Holder {
	return certs.Holder{Service: a.Service, RevisionUID: a.RevisionUID}
}

// Tokens returns the assignment tokens of all slots and instances, for a CA rotation to replace.
func (sf *slotFiles) Tokens() []string {
	tokens := map[string]bool{}
	for _, token := range sf.table.podTokens() {
		tokens[token] = true
	}
	sf.table.mu.Lock()
	defer sf.table.mu.Unlock()
	for _, s := range sf.table.slots {
		tokens[s.rec.Assignment.Token] = true
		for _, inst := range s.instances {
			tokens[inst.assignmentToken()] = true
		}
	}
	return slices.Collect(maps.Keys(tokens))
}

// ReplaceTokens saves the renewed tokens, which are keyed by the old ones. Instances get theirs only after
// every slot's is saved.
func (sf *slotFiles) ReplaceTokens(renewed map[string]string) (err error) {
	for _, name := range sf.table.slotNames() {
		err = errors.Join(err, sf.update(name, func(r *slotRecord) bool {
			token, ok := renewed[r.Assignment.Token]
			if ok {
				r.Assignment.Token = token
			}
			return ok
		}))
	}
	for pod, old := range sf.table.podTokens() {
		if token, ok := renewed[old]; ok && err == nil {
			err = pod.SaveToken(token)
		}
	}
	if err != nil {
		return err
	}
	sf.table.mu.Lock()
	defer sf.table.mu.Unlock()
	for _, inst := range sf.table.instances {
		if token, ok := renewed[inst.assignmentToken()]; ok {
			inst.renewedToken.Store(&token)
			sf.table.pending.markChangedLocked(inst)
		}
	}
	return nil
}
