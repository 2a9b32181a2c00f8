package assemble

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/stream/balance"
	"github.com/fairlead-platform/fairlead/view"
)

// instancesFrom returns an instance for each word, such as "a:ok", in the zone before the colon. The
// state after it is ok, unconfirmed, new, half-open, standby, or the number of signals against an ejected
// instance, with a "+" if its requests succeed.
func instancesFrom(words string) (all []Instance) {
	for i, word := range strings.Fields(words) {
		zone, state, _ := strings.Cut(word, ":")
		inst := healthyInstances("r", zone, 1)[0]
		inst.ID, inst.Address = fmt.Sprint(i), fmt.Sprintf("10.0.0.%d:80", i)
		switch state {
		case "ok":
		case "unconfirmed":
			inst.Unconfirmed = true
		case "new", "half-open":
			inst.SlowStartDone, inst.SlowStartFactor, inst.HalfOpen = false, 100, state == "half-open"
		case "standby":
			inst.Verdict, inst.Weight, inst.Standby = view.Ineligible, 0, true
		default:
			inst.Verdict, inst.Weight = view.Ineligible, 0
			inst.SignalsAgainst, inst.RequestsSucceed = state[0]-'0', strings.HasSuffix(state, "+")
		}
		all = append(all, inst)
	}
	return all
}

func TestAssemble_Weights(t *testing.T) {
	evacuated := ZoneLimits{"a": 0}
	for _, tc := range []struct {
		name, instances string
		limits          ZoneLimits
		weights         string
		unweighted      string // the IDs that a client without weights uses
	}{
		{"more signals, less traffic", "a:ok a:0 a:1+ a:1 a:2+ a:2 a:3", nil, "1000 1000 500 250 100 10 1", "01234"},
		{"all signals agree on most", "a:ok a:3 a:3 b:ok b:3 b:3", nil, "1000 1 1 1000 1 1", "03"},
		{"all signals agree on all", "a:3 a:3", nil, "1 1", "01"},
		{"the least bad serve", "a:2 a:3", nil, "10 1", "0"},
		{"enough are healthy", "a:ok a:1", nil, "1000 health", "0"},
		{"standbys do not count", "a:ok a:standby a:standby", nil, "1000 standby standby", "0"},
		{"standbys never serve", "a:3 a:standby", nil, "1 standby", "0"},
		{"half-open among new instances", "a:new a:half-open", nil, "1000 100", "01"},
		{"evacuated and dead", "a:3 a:3 b:1 b:1", evacuated, "evacuation evacuation 250 250", "23"},
		{"evacuated, and less suspect", "a:1 b:3", evacuated, "evacuation 1", "1"},
		{"evacuated and silent", "a:unconfirmed b:1", evacuated, "evacuation 250", "1"},
		{"evacuated and partly healthy", "a:ok a:1 a:1 b:3", evacuated, "1000 evacuation evacuation health", "0"},
		{"evacuated standby", "a:standby b:ok", evacuated, "standby 1000", "1"},
		{"no other zone", "a:1", evacuated, "250", "0"},
	} {
		var a Assembler
		a.ZoneLimits = tc.limits
		v := a.Assemble(route("r"), instancesFrom(tc.instances)).View
		var weights, unweighted []string
		for _, e := range v.Endpoints {
			weights = append(weights, strings.TrimPrefix(fmt.Sprint(e.Weight), "0")+e.RemovalReason.String())
		}
		for _, x := range balance.WithoutCapped(balance.Targets(&v, "", "")) {
			unweighted = append(unweighted, x.ID)
		}
		if !slices.Equal(weights, strings.Fields(tc.weights)) || strings.Join(unweighted, "") != tc.unweighted {
			t.Errorf("%s: weights %v and unweighted %v, want %s and %s", tc.name, weights, unweighted, tc.weights, tc.unweighted)
		}
	}
}
