package restore

import (
	"bytes"
	"encoding/json"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/view"
)

// keepMembers adds the hosts and gateways that have joined since the backup, so that the leader waits for them.
func (a *amendment) keepMembers(s *Survivors) {
	for name, h := range s.hosts {
		if !a.docs.has(service.KindHost, name) && !h.Retired && records.Key(service.KindHost, name).Validate() == nil {
			put(a.docs, service.KindHost, name, h)
		}
	}
	for _, name := range s.store.names(service.KindGateway) {
		if g, ok := get(s.store, service.KindGateway, name); ok && !a.docs.has(service.KindGateway, name) {
			g.Serving, g.Persisted = view.Version{}, view.Version{} // the restored store will reuse these versions
			put(a.docs, service.KindGateway, name, g)
		}
	}
}

// keepUserNumbers keeps the user IDs that were allocated since the backup from other workloads.
func (a *amendment) keepUserNumbers(later documents) {
	own, hasOwn := a.docs[service.KindUserNumber.Name][service.UserNumberCluster]
	other, hasOther := later[service.KindUserNumber.Name][service.UserNumberCluster]
	if hasOwn && hasOther && !bytes.Equal(own.Body, other.Body) {
		return // another cluster is being replaced
	}
	for name, d := range later[service.KindUserNumber.Name] {
		if !a.docs.has(service.KindUserNumber, name) && json.Valid(d.Body) {
			a.docs.add(d)
		}
	}
}
