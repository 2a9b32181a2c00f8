package api

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"strings"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/paging"
)

// withCalls adds to an explanation the callers and callees that the user may see, the denied calls, and
// the callees that may be why the workload fails. troubled is set if it has a problem that its health and
// its callers' errors may not show.
func (d *deps) withCalls(ctx context.Context, out *fairleadv1.ExplainServiceResponse, troubled bool) *fairleadv1.ExplainServiceResponse {
	name := out.GetService()
	calls := d.visibleCalls(ctx, d.authorizer.permissions(ctx), name)
	requests, errors := calls.requests, calls.errors
	state := out.GetHealth().GetState()
	troubled = troubled || errors > 0 && errors >= paging.MinFailingRate*requests ||
		state == fairleadv1.HealthState_HEALTH_STATE_DEGRADED || state == fairleadv1.HealthState_HEALTH_STATE_DOWN

	incoming, outgoing := calls.incoming, calls.outgoing
	out.CallersHidden, out.CalleesHidden = calls.callersHidden, calls.calleesHidden
	out.Callers = callRates(incoming, func(c outcome.RecentCalls) string { return c.Caller.String() })
	out.Callees = callRates(outgoing, func(c outcome.RecentCalls) string { return c.Service })
	for _, r := range out.GetCallees() {
		r.Missing = slices.ContainsFunc(outgoing, func(c outcome.RecentCalls) bool { return c.Service == r.GetName() && c.Missing })
	}

	var lines alert.List
	for _, c := range out.GetCallees() {
		callee := paging.Callee{Calls: paging.Requests{Total: float64(c.GetRequestsPerSecond()), Failed: float64(c.GetErrorsPerSecond())}}
		switch {
		case c.GetMissing():
			lines.Add("CalleeMissing", "It calls {callee}, but no service has that name. Deploy that service, or correct the name.", c.GetName())
		case troubled && callee.Explains(paging.Requests{Total: requests, Failed: errors}) && c.GetName() != name:
			lines.Add("CalleeFailing", "{percent}% of its calls to {callee} fail, which may be the cause. Run `fairlead explain {callee}`.",
				math.Round(100*callee.Calls.ErrorRate()), c.GetName())
		}
	}
	if troubled && len(lines) > 0 && out.Summary != nil {
		out.Summary.Message += " Its calls to " + lines[0].Details["callee"] + " are failing."
	}
	out.Sections = append(section("calls", append(lines, describeDenials(append(outgoing, incoming...))...)), out.Sections...)
	dropSelfReferences(out)
	return out
}

// workloadCalls holds those of a workload's calls that a user may see.
type workloadCalls struct {
	incoming, outgoing           []outcome.RecentCalls
	callersHidden, calleesHidden bool
	// requests and errors are the rates of all incoming calls, including hidden ones.
	requests, errors float64
}

func (d *deps) visibleCalls(ctx context.Context, user *permissions, name string) (out workloadCalls) {
	incoming, outgoing := d.Diagnostics.Calls(name)
	for _, c := range incoming {
		out.requests, out.errors = out.requests+c.Requests, out.errors+c.Errors
	}
	out.incoming = slices.DeleteFunc(incoming, func(c outcome.RecentCalls) bool {
		workload := cmp.Or(c.Caller.Workload, c.Caller.Name)
		return c.Caller.Role != "gateway" && workload != "*" && !c.Anonymous() && !user.canRead(ctx, workload)
	})
	out.outgoing = slices.DeleteFunc(outgoing, func(c outcome.RecentCalls) bool { return !user.canRead(ctx, c.Service) })
	out.callersHidden, out.calleesHidden = len(out.incoming) < len(incoming), len(out.outgoing) < len(outgoing)
	return out
}

// callRates sums the requests in calls by name, and sorts them by errors and then by requests.
func callRates(calls []outcome.RecentCalls, nameOf func(outcome.RecentCalls) string) []*fairleadv1.CallRate {
	rates := map[string]*fairleadv1.CallRate{}
	for _, c := range calls {
		if name := nameOf(c); c.Requests > 0 {
			r := cmp.Or(rates[name], &fairleadv1.CallRate{Name: name})
			rates[name], r.RequestsPerSecond = r, r.GetRequestsPerSecond()+float32(c.Requests)
			if !c.Anonymous() {
				r.ErrorsPerSecond = new(r.GetErrorsPerSecond() + float32(c.Errors))
			}
		}
	}
	return slices.SortedFunc(maps.Values(rates), func(a, b *fairleadv1.CallRate) int {
		return cmp.Or(cmp.Compare(b.GetErrorsPerSecond(), a.GetErrorsPerSecond()),
			cmp.Compare(b.GetRequestsPerSecond(), a.GetRequestsPerSecond()), cmp.Compare(a.GetName(), b.GetName()))
	})
}

// describeDenials returns a line for each caller that a service has denied.
func describeDenials(calls []outcome.RecentCalls) (lines alert.List) {
	calls = slices.DeleteFunc(calls, func(c outcome.RecentCalls) bool { return c.Denied == 0 })
	slices.SortFunc(calls, func(a, b outcome.RecentCalls) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Caller.String(), b.Caller.String()))
	})
	for _, c := range slices.Compact(calls) { // a call to itself is both incoming and outgoing
		line := alert.New("CallDenied", "{callee} does not allow {caller} (denied calls: {count}, the latest within {age}).",
			c.Service, c.Caller, c.Denied, c.DeniedWithin)
		switch {
		case c.Anonymous():
			line = line.Append(" The client has no identity. Give it one, or allow everyone with the entry * in policy.allowedCallers.")
		case !strings.Contains(c.Caller.String(), "*"): // the command would allow more than the denied callers
			line = line.Append(" To allow it, run `fairlead set {callee} policy.allowedCallers+={caller}`.")
		}
		lines = append(lines, line)
	}
	return lines
}
