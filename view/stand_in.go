package view

import (
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// KubernetesService is the Service that selects a pod. Its address outlasts the pods, and Kubernetes keeps it leading to
// the ready ones without Fairlead. It means something only inside the pod's cluster, and only while the Service exists.
type KubernetesService struct {
	// Name is the Service's DNS name. A client may use Address only if its own name server gives that IP address for Name.
	Name string
	// Address is the IP:port that leads to the endpoint's port, and Ports has the numbers that lead to its further ports.
	Address string
	Ports   map[string]int
	// MapsPort is set if Address has another port than the pod.
	MapsPort bool
}

// ID tells Services apart. Their names or their addresses alone can recur in another cluster.
func (k KubernetesService) ID() string { return k.Name + "@" + k.Address }

const servicePortPrefix = "service.port."

func (k KubernetesService) encode(q url.Values) {
	if k.Name == "" {
		return
	}
	q.Set("service.name", k.Name)
	q.Set("service.address", k.Address)
	if k.MapsPort {
		q.Set("service.maps", "")
	}
	for name, number := range k.Ports {
		q.Set(servicePortPrefix+name, strconv.Itoa(number))
	}
}

func decodeKubernetesService(q url.Values) KubernetesService {
	k := KubernetesService{Name: q.Get("service.name"), Address: q.Get("service.address"), MapsPort: q.Has("service.maps")}
	for key, values := range q {
		name, isPort := strings.CutPrefix(key, servicePortPrefix)
		if !isPort {
			continue
		}
		if number, err := strconv.ParseUint(values[0], 10, 16); err == nil {
			k.Ports = withEntry(k.Ports, name, int(number))
		}
	}
	return k
}

// standInSuffix follows the ID of a pod in that of its stand-in.
const standInSuffix = "-service"

// IsStandIn reports whether the endpoint takes the place of a pod, at the address of its [KubernetesService]. It has the
// pod's revision and zone, so that shares stay as they were, but any pod of the Service may answer.
func (e Endpoint) IsStandIn() bool { return strings.HasSuffix(e.ID, standInSuffix) }

// Degraded reports whether the view is not being updated, and relies on Kubernetes to find the service's pods.
func (s *Service) Degraded() bool { return len(s.StandIns) > 0 }

// WithStandIns returns s with a stand-in for each selected pod that is in rotation, if s.StandIns has its Service.
// s may be nil, and is not modified.
func (s *Service) WithStandIns(selected func(Endpoint) bool) *Service {
	if s == nil || !s.Degraded() {
		return s
	}
	out := *s
	out.Endpoints, out.Sum = slices.Clone(s.Endpoints), [2]uint64{}
	out.Standby = s.Standby.WithStandIns(selected)
	for i, e := range s.Endpoints {
		if e.Ephemeral && e.InRotation() && selected(e) {
			out.Endpoints[i] = s.standIn(e)
		}
	}
	slices.SortFunc(out.Endpoints, func(a, b Endpoint) int { return strings.Compare(a.ID, b.ID) })
	return &out
}

// standIn returns the stand-in for a pod, or the pod if it can have none.
func (s *Service) standIn(pod Endpoint) Endpoint {
	m := pod.Metadata.Decode()
	if !slices.Contains(s.StandIns, m.Service.ID()) {
		return pod
	}
	address := m.Service.Address
	if len(s.Ports) > 0 && m.Ports[s.Ports[0].Name] != 0 { // s is the view of a further port
		number := m.Service.Ports[s.Ports[0].Name]
		if number == 0 {
			return pod
		}
		address = withPort(address, number)
	}
	return Endpoint{
		ID: pod.ID + standInSuffix, Revision: pod.Revision, Address: address, Region: pod.Region, Zone: pod.Zone,
		Weight: FullWeight, Verdict: Unknown, MTLS: pod.MTLS, Metadata: Metadata{Ports: m.Service.Ports, Service: m.Service}.Encode(),
	}
}
