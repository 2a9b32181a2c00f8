package api

import (
	"cmp"
	"context"
	"slices"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

const maxListedCalls = 2000

// ListCalls returns the calls to and from the workloads that the caller may read.
func (a overviewAPI) ListCalls(ctx context.Context, _ *pb.ListCallsRequest) (*pb.ListCallsResponse, error) {
	owners, err := records.List(ctx, a.Store, ownership.Kind, "")
	if err != nil {
		return nil, err
	}
	user, out := a.authorizer.permissions(ctx), &pb.ListCallsResponse{}
	callers := map[string][]outcome.RecentCalls{} // by callee
	workloadOf := map[authz.Caller]string{}
	for _, o := range owners {
		if !user.canRead(ctx, o.Service) {
			continue
		}
		calls := a.visibleCalls(ctx, user, o.Service)
		out.Hidden = out.Hidden || calls.callersHidden || calls.calleesHidden
		callers[o.Service] = calls.incoming
		for _, c := range calls.outgoing {
			workloadOf[c.Caller] = o.Service
		}
		for _, r := range callRates(calls.outgoing, func(c outcome.RecentCalls) string { return c.Service }) {
			out.Calls = append(out.Calls, callEdge(o.Service, true, r.GetName(), r))
		}
	}
	for callee, incoming := range callers {
		others := slices.DeleteFunc(incoming, func(c outcome.RecentCalls) bool { return workloadOf[c.Caller] != "" })
		for _, r := range callRates(others, outsideCaller) {
			out.Calls = append(out.Calls, callEdge(r.GetName(), false, callee, r))
		}
	}
	slices.SortFunc(out.Calls, func(x, y *pb.CallEdge) int {
		return cmp.Or(cmp.Compare(y.GetErrorsPerSecond(), x.GetErrorsPerSecond()), cmp.Compare(y.GetRequestsPerSecond(), x.GetRequestsPerSecond()),
			cmp.Compare(x.GetCaller(), y.GetCaller()), cmp.Compare(x.GetCallee(), y.GetCallee()))
	})
	if len(out.Calls) > maxListedCalls {
		out.Calls, out.Omitted = out.Calls[:maxListedCalls], int32(len(out.Calls)-maxListedCalls)
	}
	return out, nil
}

// outsideCaller names a caller that is not a workload. All gateways count as one.
func outsideCaller(c outcome.RecentCalls) string {
	if c.Caller.Role == "gateway" {
		return "gateway/*"
	}
	return c.Caller.String()
}

func callEdge(caller string, isWorkload bool, callee string, r *pb.CallRate) *pb.CallEdge {
	return &pb.CallEdge{
		Caller: caller, CallerIsWorkload: isWorkload, Callee: callee, RequestsPerSecond: r.GetRequestsPerSecond(), ErrorsPerSecond: r.ErrorsPerSecond,
	}
}
