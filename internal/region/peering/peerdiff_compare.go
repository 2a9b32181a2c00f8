package peering

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
)

// This file lists the declarations on which two regions disagree, and applies an operator's
// choice between them. Nothing is merged automatically. See docs/adr/0075.

// Declarations is the part of a region's configuration that it shares with one peer. The keys are:
//
//	export/SERVICE        the service is exported to the peer
//	import/SERVICE        the service fails over to the peer
//	policy/SERVICE/FIELD  a field of an exported service's policy, as JSON
//	failover/REGION       "evacuated" or "serving"
type Declarations = map[string]string

// Values of a Difference.
const (
	exported, notExported = "exported", "not exported"
	imported              = "in the failover list"
	evacuated, serving    = "evacuated", "serving"
	alsoEvacuated         = "also evacuated"
)

// policyFields maps the fields that should match between regions to their location in a policy. Owners,
// callers and the list of regions are regional by nature.
var policyFields = map[string]func(*policy.Policy) any{
	"readiness":        func(p *policy.Policy) any { return &p.Readiness },
	"zonePolicy":       func(p *policy.Policy) any { return &p.Zones },
	"guard":            func(p *policy.Policy) any { return &p.Guard },
	"ramp":             func(p *policy.Policy) any { return &p.Ramp },
	"disruptionBudget": func(p *policy.Policy) any { return &p.DisruptionBudget },
}

// Declare returns what region shares with peer. policies holds the declared policies by service.
func Declare(region, peer string, s *federation.State, policies map[string]policy.Policy) Declarations {
	d := Declarations{}
	for service, e := range s.Exports {
		if !slices.Contains(e.To, peer) {
			continue
		}
		d["export/"+service] = exported
		p, declared := policies[service]
		if !declared {
			p = policy.DefaultPolicy()
		}
		for name, field := range policyFields {
			text, _ := json.Marshal(field(&p)) // cannot fail
			d["policy/"+service+"/"+name] = string(text)
		}
	}
	for service, p := range policies {
		if p.Failover != nil && slices.Contains(p.Failover.Regions, peer) {
			d["import/"+service] = imported
		}
	}
	for _, name := range slices.AppendSeq([]string{region}, maps.Keys(s.Peers)) {
		d["failover/"+name] = serving
		if other, isPeer := s.Peers[name]; s.AdmitPercent(name) == 0 || isPeer && other.AdmitPercent == 0 {
			d["failover/"+name] = evacuated
		}
	}
	return d
}

// Difference is a declaration on which the local region and a peer disagree.
type Difference struct {
	Kind        string // export, import, policy or failover
	Name        string // a service, or for failover a region
	Field       string // set for policy
	Local, Peer string
}

// Item returns the declaration's key, such as policy/web/guard.
func (d Difference) Item() string { return strings.TrimSuffix(d.Kind+"/"+d.Name+"/"+d.Field, "/") }

// ID identifies the item together with both values, so a choice cannot apply to values that the
// operator has not seen.
func (d Difference) ID() string {
	text, _ := json.Marshal(d) // cannot fail
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:8])
}

// Compare returns the differences between the declarations of region and peer, sorted by item.
func Compare(region, peer string, local, remote Declarations) (out []Difference) {
	for key, value := range local {
		kind, name, _ := strings.Cut(key, "/")
		other, shared := remote[key]
		switch {
		case kind == "import" && remote["export/"+name] == "":
			out = append(out, Difference{Kind: kind, Name: name, Local: imported, Peer: notExported})
		case kind == "policy" && shared && other != value:
			service, field, _ := strings.Cut(name, "/")
			out = append(out, Difference{Kind: kind, Name: service, Field: field, Local: value, Peer: other})
		case kind == "failover" && other != value && (other == evacuated || other == serving):
			out = append(out, Difference{Kind: kind, Name: name, Local: value, Peer: other})
		case key == "failover/"+region && value == evacuated && remote["failover/"+peer] == evacuated:
			// Each region may have been evacuated to the other during a partition.
			out = append(out, Difference{Kind: kind, Name: name, Local: value, Peer: alsoEvacuated})
		}
	}
	for key := range remote {
		if name, ok := strings.CutPrefix(key, "import/"); ok && local["export/"+name] == "" {
			out = append(out, Difference{Kind: "export", Name: name, Local: notExported, Peer: imported})
		}
	}
	slices.SortFunc(out, func(a, b Difference) int { return cmp.Compare(a.Item(), b.Item()) })
	return out
}
