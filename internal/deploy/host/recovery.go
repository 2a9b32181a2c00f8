package host

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/host/driver"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/model/fleet"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
)

// foundInstance is an instance that an earlier host process started.
type foundInstance struct {
	rec      instanceRecord
	restored bool            // its record on disk is missing or corrupt
	proc     driver.Instance // nil if the machine has restarted since
}

func (f foundInstance) running() bool { return f.proc != nil && f.proc.PID() != 0 }

// findInstances returns the instances that have a record or a shim's directory, oldest first.
func (l *launcher) findInstances(bootID string) ([]foundInstance, error) {
	records, _, err := statedir.ReadAll[instanceRecord](l.dir, dirInstances)
	if err != nil {
		return nil, err
	}
	shims, err := os.ReadDir(l.dir.Path(dirShims))
	if err != nil {
		return nil, fmt.Errorf("cannot list the shims of instances: %w", err)
	}
	restored := map[string]bool{}
	for _, e := range shims {
		if id := e.Name(); records[id].ID == "" && e.IsDir() {
			if records[id], err = l.restoreRecord(id, bootID); err != nil {
				return nil, err
			}
			restored[id] = true
		}
	}
	var found []foundInstance
	for _, id := range slices.Sorted(maps.Keys(records)) { // IDs begin with the time
		f := foundInstance{rec: records[id], restored: restored[id]}
		if f.rec.Boot == bootID {
			if f.proc, err = l.driverFor(f.rec.Assignment.Template).Adopt(l.ref(f.rec)); err != nil {
				return nil, err
			}
		}
		found = append(found, f)
	}
	return found, nil
}

// restoreRecord returns the copy of an instance's record that its shim holds. If the shim has exited,
// the record has no assignment, and serves only to clean up.
func (l *launcher) restoreRecord(id, bootID string) (instanceRecord, error) {
	r := instanceRecord{ID: id, Boot: bootID}
	b, err := process.ReadRecord(l.dir.Path(dirShims, id))
	if err != nil || b == nil {
		return r, err
	}
	if err := json.Unmarshal(b, &r); err != nil {
		return r, fmt.Errorf("cannot restore the record of instance %s: %w", id, err)
	}
	r.Announced = true // the copy predates any offer to gateways
	return r, nil
}

// inferSlots returns, by slot ID, the records that the slots' newest instances imply. An instance
// shows that its slot is still assigned if the slot's record is corrupt, or if the instance is both
// running and recorded. instances must be ordered oldest first.
func inferSlots(instances []foundInstance, corruptSlots map[string]bool, host string) map[string]slotRecord {
	slots := map[string]slotRecord{}
	for _, f := range instances {
		a := f.rec.Assignment
		if !corruptSlots[a.Slot] && (f.restored || !f.running()) {
			continue
		}
		if best := slots[a.Slot].Assignment; !sameRevisionUID(a, best) || a.RestartGeneration >= best.RestartGeneration {
			slots[a.Slot] = slotRecord{
				Assignment: a, Restarts: f.rec.Restarts, FailedLaunches: f.rec.FailedLaunches, Port: f.rec.Port,
				Inheritable: len(f.rec.ID) == naming.InstanceIDLength && f.rec.ID == fleet.InheritableID(f.rec.ID, host, a.Service),
			}
		}
	}
	return slots
}
