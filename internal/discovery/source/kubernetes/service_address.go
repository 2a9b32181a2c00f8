package kubernetes

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/fairlead-platform/fairlead/view"
)

const defaultClusterDomain = "cluster.local"

// serviceAddress returns where a slice's pods and their successors can be reached without Fairlead. It is zero if the
// Service has no such address, or if that could lead to pods which the source does not select. further is a result of
// [service.furtherPorts].
func (c *cluster) serviceAddress(f *feed, sl *slice, further map[string]string) view.KubernetesService {
	s := f.service
	if !s.clusterIP.IsValid() || s.selector == "" || f.labels != "" {
		return view.KubernetesService{}
	}
	number, same := s.portLeadingTo(sl, f.port)
	if number == 0 {
		return view.KubernetesService{}
	}
	k := view.KubernetesService{
		Name:    s.key.Name + "." + s.key.Namespace + ".svc." + cmp.Or(c.domain, defaultClusterDomain),
		Address: netip.AddrPortFrom(s.clusterIP, number).String(), MapsPort: !same, Ports: map[string]int{},
	}
	for declared, name := range further {
		if number, _ := s.portLeadingTo(sl, name); number != 0 {
			k.Ports[declared] = int(number)
		}
	}
	return k
}

// portLeadingTo returns a port of the Service that leads to a slice's named port, or 0. It prefers one with the same
// number, because the clients of address records cannot be told another.
func (s *service) portLeadingTo(sl *slice, name string) (number uint16, same bool) {
	target := sl.portNumber(name)
	for _, p := range s.ports {
		if int32(target) == p.number && sl.portNumber(p.name) == target {
			return target, true
		}
		if p.name == name && target != 0 {
			number = uint16(p.number)
		}
	}
	return number, false
}

// portNumber returns 0 if the slice has no such port.
func (sl *slice) portNumber(name string) uint16 {
	if i := slices.IndexFunc(sl.ports, func(p slicePort) bool { return p.name == name }); i >= 0 {
		return sl.ports[i].number
	}
	return 0
}
