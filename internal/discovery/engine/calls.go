package engine

import (
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// Calls returns the recent calls to and from a service, pool or job, in no particular order. It omits the
// denials of callers that have since been allowed, and returns nil if this replica is not the leader.
func (e *Engine) Calls(workload string) (incoming, outgoing []outcome.RecentCalls) {
	t := e.currentLeaderState()
	if t == nil {
		return nil, nil
	}
	own := identitiesOf(t, workload)
	for _, c := range t.calls.Recent(workload, own) {
		list := t.summaries.get(c.Service).info.Callers
		if c.Denied > 0 && (authz.IsOpen(list) || !c.Anonymous() && authz.Check(c.Caller, c.Service, list) == nil) {
			continue
		}
		c.Missing = c.Missing && t.summaries.handle(c.Service) == nil // it may have been created since
		if c.Service == workload {
			incoming = append(incoming, c)
		}
		if own[c.Caller] {
			outgoing = append(outgoing, c)
		}
	}
	return incoming, outgoing
}

// identitiesOf returns the callers whose calls are those of a workload. Any agent can claim a workload's
// name, so only those that have registered one of its instances count.
func identitiesOf(ls *leaderState, workload string) map[authz.Caller]bool {
	scopes := map[string]bool{}
	ls.shardOf(workload).query(func(sh *shard) {
		for x := range sh.eval.Health(workload).Records {
			scopes[x.Scope] = true
		}
	})
	own := map[authz.Caller]bool{{Role: string(identity.Service), Name: workload}: true}
	for scope := range scopes {
		if id, err := identity.ParseID(scope); err == nil && id.Role == identity.Agent {
			own[authz.Caller{Role: authz.RoleAgent, Name: id.Name, Workload: workload}] = true
		} else if err == nil && id.Name == workload {
			own[authz.Caller{Role: string(id.Role), Name: workload}] = true
		}
	}
	return own
}
