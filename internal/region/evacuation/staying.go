package evacuation

import (
	"fmt"
	"slices"

	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/shiftback"
)

// maxNamed limits the services that one message names.
const maxNamed = 20

// staying returns, for each target that l limits to 0%, the services that still send it requests.
func (t *term) staying(l *shiftback.Ledger) map[shiftback.Target]alert.List {
	if !slices.ContainsFunc(l.Records, func(r shiftback.Record) bool { return r.AdmitPercent == 0 }) {
		return nil
	}
	env, _, _ := t.observe()
	out := map[shiftback.Target]alert.List{}
	for _, r := range l.Records {
		if r.AdmitPercent == 0 {
			out[r.Target] = env.Staying(l, r.Target)
		}
	}
	return out
}

// serviceNames returns the services with no failover policy, which are not meant to move, apart from
// those that stay as a last resort.
func serviceNames(staying alert.List) (lastResort, withoutPolicy []string) {
	for _, s := range staying {
		if s.Reason == shiftback.StaysWithoutPolicy {
			withoutPolicy = append(withoutPolicy, s.Details["service"])
		} else {
			lastResort = append(lastResort, s.Details["service"])
		}
	}
	return abbreviate(lastResort), abbreviate(withoutPolicy)
}

func abbreviate(names []string) []string {
	if len(names) > maxNamed {
		return append(names[:maxNamed], fmt.Sprintf("and %d more", len(names)-maxNamed))
	}
	return names
}

// withStaying adds the services that stay to the description of what an evacuation is waiting for.
func withStaying(waitingFor alert.Alert, staying alert.List) alert.Alert {
	lastResort, withoutPolicy := serviceNames(staying)
	return waitingFor.AppendIf(len(lastResort) > 0, ". It still serves these services as a last resort: {services}", lastResort).
		AppendIf(len(withoutPolicy) > 0, ". It still serves these services, which have no failover policy: {without_policy}", withoutPolicy)
}

// incompleteAlerts returns an alert if any of the services stays as a last resort.
func incompleteAlerts(target shiftback.Target, staying alert.List) (out condition.Alerts) {
	if lastResort, _ := serviceNames(staying); len(lastResort) > 0 {
		out.Raise(condition.EvacuationIncomplete, "Although {target} is evacuated, it still serves traffic that has nowhere else to go: {services}. "+
			"Do not shut it down. Run `fairlead explain` for each service.", target, lastResort)
	}
	return out
}
