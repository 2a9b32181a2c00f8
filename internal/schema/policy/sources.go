package policy

import (
	"cmp"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/view"
)

// KindSources holds the sources that services list, by service. A corrupt record removes no instance.
var KindSources = kind.Define(kind.Of[Sources]{Name: "sources", KeepLastValid: true})

// Sources lists where a service's instances come from. The zero value means that the service lists none,
// so that its name belongs to whichever deploy, registration or orchestrator took it. See docs/adr/0094.
type Sources struct {
	List []Source `json:"list"`
	// Weighted is set if the sources have weights. Otherwise all of their instances are used alike.
	Weighted bool `json:"weighted,omitempty"`
}

// SourceType is the kind of system that provides a source's instances.
type SourceType string

const (
	StaticSource     SourceType = "static"
	KubernetesSource SourceType = "kubernetes"
	AWSSource        SourceType = "aws"
	RegisteredSource SourceType = "registered"
	DeployedSource   SourceType = "deployed"
)

// Source selects one group of a service's instances.
type Source struct {
	// Name is empty for the only source of a service that declares just endpoints.
	Name string     `json:"name,omitempty"`
	Type SourceType `json:"type"`
	// Weight is as declared. Percent is the share of the requests that the source has now, which differs
	// from what Weight asks for during a rollout and after a rollback.
	Weight  int    `json:"weight,omitempty"`
	Percent int    `json:"percent,omitempty"`
	Tag     string `json:"tag,omitempty"`
	// Ports says where the instances serve the service's further ports, by port name: a number, or the
	// name of a Kubernetes Service's port.
	Ports map[string]string `json:"ports,omitempty"`

	Endpoints []Endpoint `json:"endpoints,omitempty"` // of a static source
	// Orchestrator names the Source resource of a Kubernetes or AWS source.
	Orchestrator string `json:"orchestrator,omitempty"`
	// Namespace, Service, Port and Labels select the endpoints of a Kubernetes Service. An empty Service
	// selects those that are annotated with the service's name.
	Namespace string            `json:"namespace,omitempty"`
	Service   string            `json:"service,omitempty"`
	Port      string            `json:"port,omitempty"`
	Labels    map[string]string `json:"labels,omitempty"`
	// Revision, if set, selects among AWS or registered instances.
	Revision string `json:"revision,omitempty"`
	// Agents has patterns for the agents that may register instances. If it is empty, all may.
	Agents []string `json:"agents,omitempty"`
}

// Endpoint is a declared address. It gets a new ID if it is removed and declared again.
type Endpoint struct {
	ID      string `json:"id"`
	Address string `json:"address"` // host:port, or a URL
	Zone    string `json:"zone,omitempty"`
}

// SourceHealth counts a source's running instances.
type SourceHealth struct {
	Instances int
	// Healthy counts those whose verdict lets them serve, and Unhealthy those that have failed. The rest
	// are starting, standing by or overridden.
	Healthy, Unhealthy int
	// Answering counts the unhealthy ones whose requests succeed, as they do if the health check is wrong.
	Answering int
	// Unknown counts the healthy ones that serve only because there is no evidence against them, as when no prober works.
	Unknown int
	// Overruled counts the healthy ones that fail their health check, because their requests succeed or
	// they have only begun to.
	Overruled int
	// Recovering counts the unhealthy ones that only probes have ejected, and that pass them again.
	Recovering int
	// Refusing counts the unhealthy ones that refuse connections.
	Refusing int
	// Starting counts those that have no verdict yet.
	Starting int
}

// Serves reports whether some instance can be expected to serve requests.
func (h SourceHealth) Serves() bool { return h.Healthy+h.Answering > 0 }

// Listens reports whether some instance is not known to refuse connections.
func (h SourceHealth) Listens() bool { return h.Instances > h.Refusing }

// PassesCheck reports whether some healthy instance does not fail the health check.
func (h SourceHealth) PassesCheck() bool { return h.Healthy > h.Overruled }

// Declared reports whether the service lists any source.
func (s Sources) Declared() bool { return len(s.List) > 0 }

// OnlyEndpoints reports whether the service declares endpoints instead of named sources.
func (s Sources) OnlyEndpoints() bool { return s.Declared() && s.List[0].Name == "" }

// Has reports whether some source has one of the given types.
func (s Sources) Has(types ...SourceType) bool {
	return slices.ContainsFunc(s.List, func(x Source) bool { return slices.Contains(types, x.Type) })
}

// External reports whether some source has instances that Fairlead does not deploy.
func (s Sources) External() bool {
	return s.Has(StaticSource, KubernetesSource, AWSSource, RegisteredSource)
}

// HasTraffic reports whether the named source is meant to receive requests now.
func (s Sources) HasTraffic(name string) bool {
	x, listed := s.Get(name)
	return listed && (!s.Weighted || x.Percent > 0)
}

// Get returns the named source.
func (s Sources) Get(name string) (Source, bool) {
	return s.Find(func(x Source) bool { return x.Name == name })
}

// Find returns the first source that matches.
func (s Sources) Find(matches func(Source) bool) (Source, bool) {
	if i := slices.IndexFunc(s.List, matches); i >= 0 {
		return s.List[i], true
	}
	return Source{}, false
}

// Deployed returns the source of the deployed revisions.
func (s Sources) Deployed() (Source, bool) {
	return s.Find(func(x Source) bool { return x.Type == DeployedSource })
}

// Registered returns the source of the instances that register with the given revision.
func (s Sources) Registered(revision string) (Source, bool) {
	return s.Find(func(x Source) bool { return x.Type == RegisteredSource && (x.Revision == "" || x.Revision == revision) })
}

// Percents returns the current share of each source, by name.
func (s Sources) Percents() map[string]int {
	out := map[string]int{}
	for _, x := range s.List {
		out[x.Name] = x.Percent
	}
	return out
}

// DesiredPercents returns the share that each source's weight asks for, by name.
func (s Sources) DesiredPercents() map[string]int {
	weights := make([]float64, len(s.List))
	for i, x := range s.List {
		weights[i] = float64(x.Weight)
	}
	out := map[string]int{}
	for i, percent := range Apportion(weights) {
		out[s.List[i].Name] = percent
	}
	return out
}

// WithPercents returns a copy of s whose sources have the given shares, by name.
func (s Sources) WithPercents(percents map[string]int) Sources {
	s.List = slices.Clone(s.List)
	for i := range s.List {
		s.List[i].Percent = percents[s.List[i].Name]
	}
	return s
}

// WithWeights returns a copy of s whose sources have the given weights, by name.
func (s Sources) WithWeights(weights map[string]int) Sources {
	s.List, s.Weighted = slices.Clone(s.List), true
	for i := range s.List {
		s.List[i].Weight = weights[s.List[i].Name]
	}
	return s
}

// Apportion divides 100 in proportion to at most 100 weights. A positive weight gets at least 1. If all
// weights are zero, so are the results.
func Apportion(weights []float64) []int {
	total, given := 0.0, 0
	for _, w := range weights {
		total += w
	}
	out := make([]int, len(weights))
	for i, w := range weights {
		if w > 0 {
			out[i] = max(int(100*w/total), 1)
			given += out[i]
		}
	}
	for total > 0 && given != 100 {
		step, best := cmp.Compare(100, given), -1
		need := func(i int) float64 { return float64(step) * (100*weights[i]/total - float64(out[i])) }
		for i, w := range weights {
			if w > 0 && out[i]+step > 0 && (best < 0 || need(i) > need(best)) {
				best = i
			}
		}
		out[best], given = out[best]+step, given+step
	}
	return out
}

// Limits on a service's sources and ports.
const (
	maxSources, maxPorts, maxAliases, maxConsulTags = 16, 16, 32, 64
	maxWeight                                       = 1_000_000
	maxConsulTagBytes                               = 512
)

// Validate returns an error that lists every problem with the named service's sources, given its ports.
// It does not check static addresses.
func (s Sources) Validate(service string, ports []view.Port) error {
	var errs problems
	errs.addIf(len(s.List) > maxSources, "there are %d sources: use at most %d", len(s.List), maxSources)
	errs.addIf(s.Weighted && !slices.ContainsFunc(s.List, func(x Source) bool { return x.Weight > 0 }),
		"all weights are 0: give at least one source a positive weight")
	errs.addIf(!s.Weighted && s.Has(DeployedSource) && s.External(), "a deployed source and others need weights: set weight on each")
	for i, x := range s.List[:min(len(s.List), maxSources)] {
		errs.addIf(!naming.IsDNSLabel(x.Name) && (x.Name != "" || len(s.List) > 1 || x.Type != StaticSource),
			"invalid source name %q: use lower-case letters, digits and dashes", x.Name)
		errs.addIf(x.Weight < 0 || x.Weight > maxWeight, "source %s has the weight %d: use 0 to %d", x.Name, x.Weight, maxWeight)
		errs.addIf(x.Tag != "" && !s.Weighted, "source %s has a tag, which needs weights: set weight on each source", x.Name)
		errs.addIf(x.Tag != "" && x.Type == DeployedSource, "source %s is deployed: tag one of its revisions instead", x.Name)
		if x.Tag != "" {
			errs = append(errs, naming.CheckTag(service, x.Tag))
		}
		errs = append(errs, x.validateSelector(ports)...)
		for _, y := range s.List[:i] {
			errs.addIf(x.Name == y.Name, "source %s is listed twice", x.Name)
			errs.addIf(x.Tag != "" && x.Tag == y.Tag, "sources %s and %s have the same tag", y.Name, x.Name)
			errs.addIf(x.Name != y.Name && x.Overlaps(y, service), "sources %s and %s overlap: let each instance belong to only one", y.Name, x.Name)
		}
	}
	return errors.Join(errs...)
}

func (x Source) validateSelector(ports []view.Port) (errs problems) {
	errs.addIf(x.Type == StaticSource && len(x.Endpoints) == 0, "source %s has no endpoints: add some, or remove the source", x.Name)
	errs.addIf(x.Service != "" && x.Namespace == "", "source %s names a Kubernetes Service: add its namespace", x.Name)
	for _, name := range []string{x.Namespace, x.Service} {
		errs.addIf(name != "" && !naming.IsDNSLabel(name), "source %s: %q is not the name of a namespace or Service", x.Name, name)
	}
	errs = append(errs, naming.CheckLabels(x.Labels))
	for _, agent := range x.Agents {
		errs.addIf(!validCallerName(cmp.Or(strings.TrimSuffix(agent, "*"), agent)), "source %s: %q is not an agent's name or a prefix with *", x.Name, agent)
	}
	errs.addIf(x.Type == DeployedSource && len(x.Ports) > 0, "source %s is deployed, and its instances have only the first port: remove its ports", x.Name)
	for _, name := range slices.Sorted(maps.Keys(x.Ports)) {
		at := slices.IndexFunc(ports, func(p view.Port) bool { return p.Name == name })
		errs.addIf(at < 0, "source %s refers to the unknown port %q: add it to ports", x.Name, name)
		errs.addIf(at == 0, "source %s sets the first port, %s: give that in its addresses, or as kubernetes.port", x.Name, name)
		n, err := strconv.ParseUint(x.Ports[name], 10, 16)
		errs.addIf(n == 0 && err == nil || err != nil && (x.Type != KubernetesSource || !naming.IsDNSLabel(x.Ports[name])),
			"source %s: port %s is %q: use a number from 1 to 65535", x.Name, name, x.Ports[name])
	}
	return errs
}

// SameSelector reports whether two sources select the same instances.
func (x Source) SameSelector(y Source) bool {
	x.Name, x.Weight, x.Percent, x.Tag, x.Ports = y.Name, y.Weight, y.Percent, y.Tag, y.Ports
	return reflect.DeepEqual(x, y)
}

// Overlaps reports whether two sources of the named service could select the same instance.
func (x Source) Overlaps(y Source, service string) bool {
	same := func(a, b string) bool { return a == "" || b == "" || a == b }
	for key, value := range x.Labels {
		if other, ok := y.Labels[key]; ok && other != value {
			return false
		}
	}
	if x.Type == StaticSource && y.Type == StaticSource {
		return slices.ContainsFunc(x.Endpoints, func(a Endpoint) bool {
			return slices.ContainsFunc(y.Endpoints, func(b Endpoint) bool { return strings.EqualFold(a.Address, b.Address) })
		})
	}
	return x.Type == y.Type && x.Orchestrator == y.Orchestrator && same(x.Namespace, y.Namespace) && same(x.Revision, y.Revision) &&
		cmp.Or(x.Service, service) == cmp.Or(y.Service, service)
}

// validateNames checks the ports, aliases and Consul tags.
func (p Policy) validateNames() (errs problems) {
	errs.addIf(len(p.Ports) > maxPorts, "there are %d ports: use at most %d", len(p.Ports), maxPorts)
	for i, port := range p.Ports[:min(len(p.Ports), maxPorts)] {
		_, numeric := strconv.Atoi(port.Name)
		errs.addIf(!naming.IsDNSLabel(port.Name) || numeric == nil, "invalid port name %q: use a DNS label with a letter, such as http", port.Name)
		errs.addIf(port.Number < 1 || port.Number > 65535, "port %s has the number %d: use 1 to 65535", port.Name, port.Number)
		errs.addIf(port.Protocol != "" && !slices.Contains(protocols, port.Protocol),
			"port %s has the unknown protocol %q: use http, http2, grpc or tcp", port.Name, port.Protocol)
		errs.addIf(slices.ContainsFunc(p.Ports[:i], func(q view.Port) bool { return q.Name == port.Name || q.Number == port.Number }),
			"port %s repeats the name or number of another port", port.Name)
	}
	errs.addIf(p.Protocol != view.HTTP && p.DeclaredProtocol() != p.Protocol,
		"protocol is %s, but that of the first port is %s: remove the former", p.Protocol, p.DeclaredProtocol())
	errs.addIf(len(p.Aliases) > maxAliases, "there are %d aliases: use at most %d", len(p.Aliases), maxAliases)
	errs.addIf(len(p.ConsulTags) > maxConsulTags, "there are %d consulTags: use at most %d", len(p.ConsulTags), maxConsulTags)
	errs.addIf(slices.ContainsFunc(p.ConsulTags, func(t string) bool { return t == "" || len(t) > maxConsulTagBytes }),
		"consulTags: use 1 to %d bytes for each", maxConsulTagBytes)
	return errs
}

var protocols = []view.Protocol{view.HTTP, view.HTTP2, view.GRPC, view.TCP}

// DeclaredProtocol returns the protocol of the first port, or "" if that is left to the service's sources.
func (p Policy) DeclaredProtocol() view.Protocol {
	switch {
	case len(p.Ports) > 0 && p.Ports[0].Protocol != "":
		return p.Ports[0].Protocol
	case p.Protocol == view.HTTP:
		return ""
	}
	return p.Protocol
}
