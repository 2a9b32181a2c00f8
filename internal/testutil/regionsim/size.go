package regionsim

import (
	"fmt"
	"math/rand/v2"
	"slices"
)

// servicesPerSubscriber is the number of views that each subscriber receives.
const servicesPerSubscriber = 10

// Zones lists the zones over which hosts, probers and subscribers are spread.
var Zones = []string{"a", "b", "c"}

// Size gives the number of each kind of object in a region.
type Size struct {
	Instances, Services, Hosts, Probers, Subscribers int
	// SimulatedRelays carry the load of further clients to the leader. If there are any, the subscribers all use the
	// cluster's first relay.
	SimulatedRelays, ClientsPerRelay int
}

// ReferenceInstances is the size of the reference region, which has 450 services, 1,200 hosts, 90 probers and
// 6,000 subscribers on each relay.
const ReferenceInstances = 60_000

// SizeFor scales the reference region. One without instances has only a few hosts and probers. A larger one has the same
// numbers of hosts and subscribers, because one machine cannot hold more connections.
func SizeFor(instances int) Size {
	connected := min(instances, ReferenceInstances)
	s := Size{Instances: instances, Hosts: max(2*len(Zones), connected/50), Probers: max(2*len(Zones), instances*90/ReferenceInstances)}
	if instances > 0 {
		s.Services, s.Subscribers = max(servicesPerSubscriber, instances*450/ReferenceInstances), max(len(Zones), connected/10)
	}
	return s
}

func (s Size) String() string {
	text := fmt.Sprintf("%d instances, %d services, %d hosts, %d probers, %d subscribers", s.Instances, s.Services, s.Hosts, s.Probers, s.Subscribers)
	if s.SimulatedRelays > 0 {
		text += fmt.Sprintf(" and %d more behind %d simulated relays", s.SimulatedRelays*s.ClientsPerRelay, s.SimulatedRelays)
	}
	return text
}

// ServiceSizes returns the instance count of each service, largest first. The counts follow Zipf's
// law: in the reference region they range from about 3,000 to 30, with a median of about 55. Every
// service has an instance in each zone, so the total can exceed a very small s.Instances.
func (s Size) ServiceSizes() []int {
	offset := 4 * max(s.Instances/ReferenceInstances, 1) // a larger region has more large services, not larger ones
	var sum float64
	for i := range s.Services {
		sum += 1 / float64(i+offset)
	}
	sizes, left := make([]int, s.Services), s.Instances
	for i := s.Services - 1; i > 0; i-- {
		sizes[i] = max(len(Zones), int(float64(s.Instances)/sum/float64(i+offset)+0.5))
		left -= sizes[i]
	}
	if s.Services > 0 {
		sizes[0] = max(len(Zones), left)
	}
	return sizes
}

// Subscriptions returns the services that each subscriber calls, as indices into [Size.ServiceSizes].
func (s Size) Subscriptions(seed uint64) [][]int {
	return s.chooseServices(s.Subscribers, rand.New(rand.NewPCG(seed, 0)))
}

// chooseServices returns the services that each of some clients calls. A service's popularity is proportional to the square
// root of its size, so that large services have both more callers and more instances for each caller.
func (s Size) chooseServices(clients int, random *rand.Rand) [][]int {
	sizes, all := s.ServiceSizes(), make([][]int, clients)
	for i := range all {
		for len(all[i]) < min(servicesPerSubscriber, len(sizes)) {
			service, x := random.IntN(len(sizes)), random.Float64()
			if x*x*float64(sizes[0]) < float64(sizes[service]) && !slices.Contains(all[i], service) {
				all[i] = append(all[i], service)
			}
		}
	}
	return all
}
