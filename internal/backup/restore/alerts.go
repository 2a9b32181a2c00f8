package restore

import (
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
)

// reportPeriod is how long the alerts that need no action last.
const reportPeriod = 24 * time.Hour

// Alerts implements [leader.Alerter].
func (p *Phase) Alerts() condition.Alerts { return alerts(p.DB.Snapshot(), time.Now()) }

func alerts(tables *table.Snapshot, now time.Time) (out condition.Alerts) {
	if hold := table.Get(tables, policy.KindHold, apikind.Singleton).Value; hold.AwaitsConfirmation() {
		out.Raise(condition.RestoreUnconfirmed, "Nothing that survived shows whether the restored backup's access still applies, so this waits: {waiting}. "+
			"Repeat any later restriction, shut down any unreachable host that joined later, and run `fairlead cluster confirm`.",
			waitingFor(hold).String())
	}
	s := table.Get(tables, kindSurvey, apikind.Singleton).Value
	for _, r := range s.Kept {
		if now.Sub(s.KeptAt) < reportPeriod {
			out.Raise(condition.RestrictionKept, "A gateway had a stricter setting than the restored store, so {object} {effect}.", r.Object, r.Effect)
		}
	}
	for _, name := range s.Jobs {
		if now.Sub(s.At) < reportPeriod && table.Get(tables, job.KindJob, name).Version == 0 {
			out.Raise(condition.JobLost, "Job {job} was created after the restored backup, so it is not in the store and does not run. "+
				"If it is needed, deploy it again.", name)
		}
	}
	for r := range table.All(tables, rules.Kind, "") {
		if r.Value.Lost != "" {
			out.Raise(condition.OrphanedService, "The restored backup lacks the route {route}, or its latest restrictions. "+
				"The gateways that had it still apply it, and others do not serve it. "+
				"Apply it again, or run `fairlead delete {route}`.", routeRef(r.Name))
		}
	}
	return append(out, reassignments(tables, now)...)
}

// reassignments returns an alert for each reserved address whose requests another service or route gets.
func reassignments(tables *table.Snapshot, now time.Time) (out condition.Alerts) {
	var byAddress map[string][]holder
	for r := range table.All(tables, service.KindReservation, "") {
		for address, reserved := range r.Value.Addresses {
			if reserved.Expired(now) {
				continue
			}
			if byAddress == nil {
				byAddress = currentHolders(tables)
			}
			if next := successor(holder{name: r.Name, backends: reserved.Backends}, address, byAddress); next != "" {
				out.Raise(condition.AddressReassigned, "The restore took {address} from {previous}. If {successor} matches any of its requests, it gets them. "+
					"If that is not intended, add it to {previous} again. If that is refused, first remove it from {successor}.",
					address, routeRef(r.Name), routeRef(next))
			}
		}
	}
	return out
}

// currentHolders returns the routes and then the service that have each address.
func currentHolders(tables *table.Snapshot) map[string][]holder {
	byAddress := map[string][]holder{}
	for r := range table.All(tables, rules.Kind, "") {
		for _, h := range holdersOf(nil, []*rules.Set{&r.Value}) {
			for _, host := range h.addresses {
				byAddress[host] = append(byAddress[host], h)
			}
		}
	}
	for r := range table.All(tables, service.KindHostName, "") {
		byAddress[r.Name] = append(byAddress[r.Name], holder{name: r.Value.Service})
	}
	for r := range table.All(tables, policy.KindExposure, "") {
		if port := r.Value.TCPPort; port != 0 {
			byAddress[portAddress(port)] = []holder{{name: r.Name}}
		}
	}
	return byAddress
}
