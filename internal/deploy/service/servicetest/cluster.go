package servicetest

import (
	"fmt"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

// ParseCluster builds a ClusterState from a list of live instances: "host:service+" is in rotation and
// "host:service-" is ejected. "host:service?" has not started to listen.
func ParseCluster(text string) *service.ClusterState {
	byService := map[string][]fleet.Instance{}
	w := &service.ClusterState{Observer: service.ReportsOnly{}, Hosts: map[string]fleet.HostState{}}
	Fake(w).OnReports = func(name string) *service.Reports { return service.NewReports(byService[name]) }
	out := map[string]bool{} // by instance
	for i, x := range strings.Fields(text) {
		host, name, _ := strings.Cut(x, ":")
		id := fmt.Sprint("i", i)
		out[id] = strings.HasSuffix(name, "-")
		state := fleet.InstanceLive
		if strings.HasSuffix(name, "?") {
			state = fleet.InstanceStarting
		}
		name = strings.TrimRight(name, "+-?")
		h := w.Hosts[host]
		h.Host, h.Connected, h.Reported = fleet.Host{Name: host, Zone: host[:1]}, true, true
		if name != "" {
			in := fleet.Instance{Address: "127.0.0.1:1", ID: id, Slot: fmt.Sprintf("%s-00001.%d", name, i), Service: name, Revision: name + "-00001", Host: host, State: state}
			h.Instances = append(h.Instances, &in)
			byService[name] = append(byService[name], in)
		}
		w.Hosts[host] = h
	}
	Fake(w).OnEjected = func(_, instance string) bool { return out[instance] }
	return w
}

// RevisionIn returns the named service's first revision, with a slot for each of its processes in a [ParseCluster].
func RevisionIn(cs *service.ClusterState, name string) service.Revision {
	r := service.Revision{Name: name + "-00001", Service: name}
	for i := range 10 {
		id := fleet.SlotID(r.Name, i)
		if ps := cs.Reports(name).BySlot[id]; len(ps) > 0 {
			r.Slots = append(r.Slots, service.Slot{ID: id, Host: ps[0].Host, Zone: ps[0].Host[:1]})
		}
	}
	return r
}
