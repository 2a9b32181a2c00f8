package exposure

import (
	"encoding/json"
	"maps"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/routetable"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
	"github.com/fairlead-platform/fairlead/view"
)

// KindPolicy is the store kind of a service's policy, which discovery owns.
const KindPolicy = "policy"

// policy holds the fields of a stored policy that this package reads.
type policy struct {
	Protocol       view.Protocol     `json:"protocol"`
	Labels         map[string]string `json:"labels"`
	AllowedCallers []string          `json:"allowedCallers"`
	Failover       *struct{}         `json:"failover"`
}

// record is a decoded store record. If it is corrupt, only its version is known.
type record[T any] struct {
	service.Doc[T]
	corrupt bool
}

func decode[T any](version uint64, body []byte) (r record[T]) {
	if json.Unmarshal(body, &r.Value) != nil {
		r = record[T]{corrupt: true}
	}
	r.Version = version
	return r
}

// Index holds stored exposures and policies by service name. It is not safe for concurrent use.
type Index struct {
	exposures map[string]record[Exposure]
	policies  map[string]record[policy]
	mode      authz.Mode
}

// NewIndex returns an empty index.
func NewIndex() *Index {
	return &Index{exposures: map[string]record[Exposure]{}, policies: map[string]record[policy]{}}
}

// Put adds a store record. It ignores kinds other than [Kind], [KindPolicy] and [authz.KindMode].
func (ix *Index) Put(kind, name string, version uint64, body []byte) {
	switch kind {
	case Kind:
		ix.exposures[name] = decode[Exposure](version, body)
	case KindPolicy:
		ix.policies[name] = decode[policy](version, body)
	case authz.KindMode:
		ix.mode = authz.DecodeMode(body)
	}
}

// Delete removes a store record, if the index has it.
func (ix *Index) Delete(kind, name string) {
	switch kind {
	case Kind:
		delete(ix.exposures, name)
	case KindPolicy:
		delete(ix.policies, name)
	case authz.KindMode:
		ix.mode = authz.Allow
	}
}

// Exposure returns a service's exposure. The value of a corrupt record is zero.
func (ix *Index) Exposure(name string) service.Doc[Exposure] { return ix.exposures[name].Doc }

// FailsOver reports whether a service's policy lists other regions. It then needs no local instances.
func (ix *Index) FailsOver(name string) bool { return ix.policies[name].Value.Failover != nil }

// Exposed returns the sorted names of the services that have an exposure.
func (ix *Index) Exposed() []string { return slices.Sorted(maps.Keys(ix.exposures)) }

// Labels returns the labels of a deployed service, or else those in the service's policy.
func (ix *Index) Labels(s *service.Snapshot) map[string]string {
	if s.Deployed() {
		return s.EffectiveDesired().Labels
	}
	return ix.policies[s.Service].Value.Labels
}

// ExternalRoute returns the gateways' route for a service, if it is exposed and not deployed.
func (ix *Index) ExternalRoute(name string) (routetable.Route, bool) {
	e := ix.exposures[name]
	if !e.Value.External {
		return routetable.Route{}, false
	}
	r := e.Value.route()
	r.Service, r.Sequence, r.Visibility = name, e.Version, ix.Access(&service.Snapshot{Service: name}).Visibility
	return r, true
}
