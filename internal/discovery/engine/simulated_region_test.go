package engine

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
	"github.com/fairlead-platform/fairlead/internal/discovery/scheduler"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// simRegion is a leader with the hosts, probers and relays of a region, in the proportions of the reference region.
// It runs in virtual time, and is determined by its seed.
type simRegion struct {
	leader   *runningEngine
	random   *rand.Rand
	hosts    *regionHosts
	services []simService
	byID     map[string]*fleet.Instance // the running instances
	probers  []*simProber
	relays   []*RelayReceiver
	second   uint64
	started  int // instances so far
}

type simService struct {
	name  string
	slots []*fleet.Instance
}

const (
	instancesPerHost = 50
	simRelays        = 10
)

// startRegion starts a leader and returns before its first tick, so that inputs arrive between ticks.
func startRegion(r *fixture, seed uint64, instances int) *simRegion {
	s := &simRegion{random: rand.New(rand.NewPCG(seed, 0)), hosts: &regionHosts{changed: make(chan struct{})}, byID: map[string]*fleet.Instance{}}
	for i := range max(instances/instancesPerHost, 3) {
		host := fleet.Host{Name: fmt.Sprint("host-", i), Zone: simZone(i)}
		s.hosts.all = append(s.hosts.all, fleet.HostState{Host: host, Connected: true, Reported: true})
	}
	var routes []routing.Route
	for i, size := range zipfSizes(max(instances*450/60_000, 4), instances) {
		service := simService{name: fmt.Sprintf("service-%03d", i)}
		revision := service.name + "-00001"
		for slot := range size {
			host := s.started % len(s.hosts.all)
			service.slots = append(service.slots, s.start(host, fleet.Instance{Service: service.name, Revision: revision, Slot: fleet.SlotID(revision, slot)}))
		}
		route := routeTo(revision)
		route.Service = service.name
		s.services, routes = append(s.services, service), append(routes, route)
	}
	r.hostLister = s.hosts
	r.deployments = func(l *fakeLeader) Deployments { return regionDeployments{l, routes} }
	s.leader = r.startLeader()
	time.Sleep(time.Second / 3)
	for i := range 3 * max(2, instances/2000) {
		stream, _ := s.leader.ConnectProber(fmt.Sprint("prober-", i), simZone(i))
		s.probers = append(s.probers, &simProber{stream: stream})
		time.Sleep(3 * time.Millisecond) // so that the order of their numeric IDs is fixed
	}
	for range simRelays {
		s.relays = append(s.relays, s.leader.NewRelayReceiver())
	}
	return s
}

func simZone(i int) string { return string(rune('a' + i%3)) }

// zipfSizes divides the instances between services, largest first.
func zipfSizes(services, instances int) []int {
	var sum float64
	for i := range services {
		sum += 1 / float64(i+4)
	}
	sizes := make([]int, services)
	sizes[0] = instances
	for i := 1; i < services; i++ {
		sizes[i] = int(float64(instances) / sum / float64(i+4))
		sizes[0] -= sizes[i]
	}
	return sizes
}

// start runs a new process for x's slot on a host.
func (s *simRegion) start(host int, x fleet.Instance) *fleet.Instance {
	s.started++
	x.ID, x.State = fmt.Sprintf("%026d", s.started), fleet.InstanceLive
	x.Address = fmt.Sprintf("10.%d.%d.%d:8080", s.started>>16, s.started>>8&255, s.started&255)
	s.hosts.edit(host, func(h *fleet.HostState) {
		x.Host, x.Zone = h.Name, h.Zone
		others := slices.DeleteFunc(slices.Clone(h.Instances), func(old *fleet.Instance) bool { return old.Slot == x.Slot })
		h.Instances = append(others, &x)
	})
	s.byID[x.ID] = &x
	return &x
}

// randomSlot returns a slot of any service, each as likely as another.
func (s *simRegion) randomSlot() (service *simService, slot int) {
	slot = s.random.IntN(len(s.byID))
	for i := range s.services {
		if service = &s.services[i]; slot < len(service.slots) {
			break
		}
		slot -= len(service.slots)
	}
	return service, slot
}

// restartOne replaces the process in a random slot.
func (s *simRegion) restartOne() {
	service, slot := s.randomSlot()
	old := service.slots[slot]
	delete(s.byID, old.ID)
	service.slots[slot] = s.start(slices.IndexFunc(s.hosts.all, func(h fleet.HostState) bool { return h.Name == old.Host }), *old)
}

// Locate implements [outcome.Catalog].
func (s *simRegion) Locate(id string) (service, revision string, ok bool) {
	x := s.byID[id]
	if x == nil {
		return "", "", false
	}
	return x.Service, x.Revision, true
}

// Describe implements [outcome.Catalog].
func (s *simRegion) Describe(string) *outcome.ServiceInfo { return &outcome.ServiceInfo{} }

// simClients are the clients of one relay.
type simClients struct {
	merger   *outcome.Merger
	streams  []*outcome.Stream
	sequence uint64
}

func (s *simRegion) newClients(identities ...string) *simClients {
	c := &simClients{merger: outcome.NewMerger(s, &outcome.Discards{})}
	for _, identity := range identities {
		c.streams = append(c.streams, outcome.NewStream(identity, ""))
	}
	return c
}

// report returns what the relay sends about a second in which each client calls two instances of each of ten services.
// call returns a client's results.
func (s *simRegion) report(c *simClients, call func(zone, id string) outcome.Observation) (reports []outcome.EncodedReport) {
	c.sequence++
	for i, stream := range c.streams {
		r := outcome.Report{Sequence: c.sequence, Caller: outcome.Caller{Zone: simZone(i)}}
		for range 10 {
			service, slot := s.randomSlot()
			for _, x := range [...]*fleet.Instance{service.slots[slot], service.slots[s.random.IntN(len(service.slots))]} {
				if row := call(r.Caller.Zone, x.ID); row.OK+row.Failed > 0 {
					r.Rows = append(r.Rows, row)
				}
			}
		}
		c.merger.Add(stream, r)
	}
	c.merger.Flush(func(r outcome.EncodedReport) {
		r.Data = slices.Clone(r.Data)
		reports = append(reports, r)
	})
	return reports
}

// runSecond sends each relay's reports and the probes that are due, and waits for the leader's tick.
func (s *simRegion) runSecond(reportsOf func(relay int) []outcome.EncodedReport, probe func(id string) (result eligibility.ProbeResult, sent bool)) {
	s.second++
	synctest.Wait()
	for _, p := range s.probers {
		p.runSecond(s.second, probe)
		synctest.Wait()
	}
	for i, relay := range s.relays {
		relay.Submit(s.second, reportsOf(i))
		synctest.Wait()
	}
	time.Sleep(time.Second)
}

type simProber struct {
	stream  *scheduler.ProberStream
	targets []scheduler.ProbeTarget // sorted by ID
	results []scheduler.ProbeResult
}

func (p *simProber) runSecond(second uint64, probe func(id string) (result eligibility.ProbeResult, sent bool)) {
	update := p.stream.NextUpdate()
	for _, x := range update.Targets {
		i, found := slices.BinarySearchFunc(p.targets, x, compareTargetIDs)
		if !found {
			p.targets = slices.Insert(p.targets, i, x)
		}
		p.targets[i] = x
	}
	if len(update.RemovedTargets) > 0 {
		p.targets = slices.DeleteFunc(p.targets, func(x scheduler.ProbeTarget) bool { return slices.Contains(update.RemovedTargets, x.NumericID) })
	}
	p.results = p.results[:0]
	for i := range p.targets {
		x := &p.targets[i]
		if (second+uint64(x.NumericID))%uint64(max(x.Interval/time.Second, 1)) != 0 {
			continue
		}
		if result, sent := probe(x.ID); sent {
			p.results = append(p.results, scheduler.ProbeResult{Instance: x.NumericID, Result: result})
		}
	}
	p.stream.Submit(second, p.results)
}

func compareTargetIDs(a, b scheduler.ProbeTarget) int { return strings.Compare(a.ID, b.ID) }

// regionHosts is a host lister that tracks changes.
type regionHosts struct {
	mu      sync.Mutex
	all     []fleet.HostState
	edits   []int // the index of the host that each version changed
	changed chan struct{}
}

func (h *regionHosts) edit(host int, change func(*fleet.HostState)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change(&h.all[host])
	h.edits = append(h.edits, host)
	close(h.changed)
	h.changed = make(chan struct{})
}

func (h *regionHosts) ChangesSince(version uint64) fleet.HostChanges {
	h.mu.Lock()
	defer h.mu.Unlock()
	changes := fleet.HostChanges{Version: uint64(len(h.edits)), Complete: version == 0}
	if changes.Complete {
		changes.Hosts = slices.Clone(h.all)
		return changes
	}
	for _, host := range slices.Compact(slices.Sorted(slices.Values(h.edits[version:]))) {
		changes.Hosts = append(changes.Hosts, h.all[host])
	}
	return changes
}

func (h *regionHosts) States() []fleet.HostState { return h.ChangesSince(0).Hosts }

func (h *regionHosts) Changed() <-chan struct{} {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.changed
}

// regionDeployments deploys a service for each route.
type regionDeployments struct {
	*fakeLeader
	routes []routing.Route
}

func (d regionDeployments) HasService(string) bool { return true }

func (d regionDeployments) IsActive(string) bool { return true }

func (d regionDeployments) TakeRouteChanges(all bool) routing.Changes {
	return d.changesAt(1, all, d.routes...)
}
