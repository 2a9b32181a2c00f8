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

// GatewayRoutes returns the routes to send to gateways: the routes of deployed services with their
// effective visibility, and one for each exposed external service.
func (ix *Index) GatewayRoutes(deployed []routetable.Route, snapshots map[string]*service.Snapshot) []routetable.Route {
	out := make([]routetable.Route, 0, len(deployed)+len(ix.exposures))
	for _, r := range deployed {
		if ix.exposures[r.Service].Value.External {
			continue // the tombstone of an earlier service with this name
		}
		if s := snapshots[r.Service]; s == nil { // a corrupt route can name any service
			r.Visibility = routetable.Hidden
		} else if !r.Deleted {
			r.Visibility = max(r.Visibility, ix.Access(s).Visibility)
		}
		out = append(out, r)
	}
	for name, e := range ix.exposures {
		if e.Value.External {
			r := e.Value.route()
			r.Sequence, r.Visibility = e.Version, ix.Access(&service.Snapshot{Service: name}).Visibility
			out = append(out, r)
		}
	}
	return out
}
