package backup

import (
	"encoding/json"
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// inventory collects what a backup's documents say about its hosts and about earlier backups.
type inventory struct {
	started record
	hosts   []string
	history []*pb.BackupRecord // newest first
}

// add ignores an unreadable document, which the control plane reports.
func (v *inventory) add(key store.Key, body []byte) {
	switch {
	case key.Kind == kindBackup.Name && key.Name == nameStarted:
		_ = json.Unmarshal(body, &v.started)
	case key.Kind == service.KindHost.Name:
		var h fleet.Host
		if json.Unmarshal(body, &h) == nil && !h.Retired && !h.Kubernetes {
			v.hosts = append(v.hosts, key.Name)
		}
	case key.Kind == kindHistory.Name:
		var e historyEntry
		if json.Unmarshal(body, &e) == nil && e.record.GetId() != "" {
			v.history = slices.Insert(v.history, 0, e.record)
		}
	}
}

// otherHosts returns the active hosts that did not run in the process that made the backup.
func (v *inventory) otherHosts() []string {
	return slices.DeleteFunc(slices.Clone(v.hosts), func(name string) bool { return slices.Contains(v.started.OwnHosts, name) })
}
