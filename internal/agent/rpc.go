package agent

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/durationpb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/view"
)

// Resolve returns the agent's cached view of a service.
func (a *Agent) Resolve(ctx context.Context, req *fairleadv1.ResolveRequest) (*fairleadv1.ResolveResponse, error) {
	name := req.GetService()
	r, err := a.resolve(ctx, workloadFromContext(ctx), name, req.GetWait().AsDuration())
	if err != nil {
		return nil, err
	}
	m := &fairleadv1.ResolveResponse{Service: name}
	if r.View != nil {
		m = wire.ResolvedProto(r.View)
	}
	m.Source, m.Connected, m.Age, m.NackReason, m.Rejection = r.Source, r.Connected, durationpb.New(r.Age), r.NackReason, r.RejectReason
	m.OverCapacity = r.LimitExceeded
	for _, e := range m.GetEndpoints() {
		if slices.Contains(r.Kept, e.GetInstance()) {
			e.Kept, e.Verdict = true, string(view.Unknown)
		}
		for _, x := range r.Ejected {
			e.Ejected = e.GetEjected() || x.ID == e.GetInstance()
		}
	}
	return m, nil
}

// Pick chooses an endpoint for one request and returns an ID for reporting its outcome. SERVICE:PORT selects
// a declared port, by name or number.
func (a *Agent) Pick(ctx context.Context, req *fairleadv1.PickRequest) (*fairleadv1.PickResponse, error) {
	workload := workloadFromContext(ctx)
	options, err := pickOptions(req)
	if err != nil {
		return nil, err
	}
	service, port, hasPort := strings.Cut(req.GetService(), ":")
	if hasPort {
		options = append(options, resolver.Port(port))
	}
	r, err := a.resolve(ctx, workload, service, req.GetWait().AsDuration())
	if err != nil {
		return nil, err
	}
	p, err := a.cfg.Resolver.Pick(service, options...)
	switch {
	case errors.Is(err, resolver.ErrUnknownPort):
		return nil, errcode.New(errcode.Invalid, "", "%w", err)
	case errors.Is(err, resolver.ErrRetryBudget):
		return nil, errcode.New(errcode.Exhausted, "fail the request instead of retrying it", "%w", err)
	case err != nil:
		return nil, errcode.New(errcode.Unavailable, "", "%w", err)
	case p.MTLS() && !req.GetMtls():
		p.Done(resolver.Unknown)
		return nil, errcode.New(errcode.Invalid, "pick with mtls=true, and use mutual TLS for each endpoint that has mtls set",
			"service %s requires mTLS", service)
	}
	e := p.Endpoint()
	out := &fairleadv1.PickResponse{Endpoint: wire.ResolvedEndpointProto(&e), Host: p.Host(), Pick: a.picks.add(workload, service, p)}
	if v := r.View; v != nil {
		out.Version, out.Protocol = wire.VersionText(v.Version), string(v.ProtocolOf(e.Revision))
		if declared, ok := v.Port(port); ok && declared != v.Ports[0] {
			out.Protocol = string(cmp.Or(declared.Protocol, view.HTTP))
		}
	}
	return out, nil
}

func pickOptions(m *fairleadv1.PickRequest) (options []resolver.Option, err error) {
	for _, id := range m.GetExclude() {
		options = append(options, resolver.Exclude(id))
	}
	if m.GetRevision() != "" {
		options = append(options, resolver.Revision(m.GetRevision()))
	}
	if m.GetTag() != "" {
		options = append(options, resolver.Tag(m.GetTag()))
	}
	switch m.GetVerified() {
	case "":
	case "prefer":
		options = append(options, resolver.PreferVerified())
	case "require":
		options = append(options, resolver.RequireVerified())
	default:
		return nil, errcode.New(errcode.Invalid, "use verified=prefer or verified=require, or omit it", "invalid value %q for verified", m.GetVerified())
	}
	if m.GetRetry() {
		options = append(options, resolver.Retry())
	}
	return options, nil
}

// maxOutcomes limits the outcomes in one report.
const maxOutcomes = 10_000

// Report records the outcomes of requests to endpoints returned by [Agent.Pick]. It discards and
// counts those whose pick ID is unknown or was issued to another program.
func (a *Agent) Report(ctx context.Context, req *fairleadv1.ReportRequest) (*fairleadv1.ReportResponse, error) {
	all, workload := req.GetOutcomes(), workloadFromContext(ctx)
	if len(all) > maxOutcomes {
		return nil, errcode.New(errcode.Invalid, "split the report into smaller batches", "the report has %d outcomes; the limit is %d", len(all), maxOutcomes)
	}
	for i, o := range all { // validate first, so that an invalid report has no effect
		if err := checkOutcome(i+1, o); err != nil {
			return nil, err
		}
	}
	resp := &fairleadv1.ReportResponse{}
	for _, o := range all {
		p, owned := a.picks.take(workload, o.GetPick())
		if !owned {
			resp.Discarded++
			continue
		}
		var failures view.FailureCodes
		if r, err := a.cfg.Resolver.Resolve(p.service); err == nil && r.View != nil {
			if a.authorize(workload, p.service, r.View.Callers) != nil {
				p.pick.Done(resolver.Unknown) // the policy changed after the pick
				resp.Discarded++
				continue
			}
			failures = r.View.FailureCodes
		}
		p.pick.DoneWith(classify(o, &failures), resolver.Measurement{
			Bytes: o.GetBytes(), Latency: o.GetLatency().AsDuration(), Busy: o.GetBusy().AsDuration(),
			ClientError: outcome.IsClientError(int(o.GetHttpStatus()), o.GetGrpcStatus()),
		})
		resp.Accepted++
	}
	a.metrics.outcomes.WithLabelValues("accepted").Add(float64(resp.GetAccepted()))
	a.metrics.outcomes.WithLabelValues("discarded").Add(float64(resp.GetDiscarded()))
	return resp, nil
}

// checkOutcome validates the nth outcome of a report.
func checkOutcome(n int, o *fairleadv1.PickOutcome) error {
	hasHTTP, hasGRPC := o.GetHttpStatus() != 0, o.GrpcStatus != nil
	_, named := parseOutcome(o.GetOutcome())
	switch {
	case hasHTTP && hasGRPC, (hasHTTP || hasGRPC) && o.GetOutcome() != "":
		return errcode.New(errcode.Invalid, "set only one of them", "outcome %d has more than one of outcome, httpStatus and grpcStatus", n)
	case hasHTTP && (o.GetHttpStatus() < 100 || o.GetHttpStatus() > 599):
		return errcode.New(errcode.Invalid, "use a code from 100 to 599", "outcome %d has invalid httpStatus %d", n, o.GetHttpStatus())
	case codes.Code(o.GetGrpcStatus()) > codes.Unauthenticated:
		return errcode.New(errcode.Invalid, "use a code from 0 to 16", "outcome %d has invalid grpcStatus %d", n, o.GetGrpcStatus())
	case !hasHTTP && !hasGRPC && !named:
		return errcode.New(errcode.Invalid, "use good, failed, refused, stale or unknown, or set httpStatus or grpcStatus",
			"outcome %d has invalid value %q", n, o.GetOutcome())
	}
	return nil
}

// classify returns the outcome that o names, or the one that the service's failure codes give its status.
func classify(o *fairleadv1.PickOutcome, failures *view.FailureCodes) resolver.Outcome {
	if named, ok := parseOutcome(o.GetOutcome()); ok {
		return named
	}
	isGRPC := o.GrpcStatus != nil
	switch {
	case isGRPC && failures.GRPCFailure(o.GetGrpcStatus()), !isGRPC && failures.HTTPFailure(int(o.GetHttpStatus())):
		return resolver.Failed
	case codes.Code(o.GetGrpcStatus()) == codes.Canceled:
		return resolver.Unknown
	}
	return resolver.Good
}

func parseOutcome(s string) (resolver.Outcome, bool) {
	for o := resolver.Unknown; o <= resolver.Stale; o++ {
		if o.String() == s {
			return o, true
		}
	}
	return resolver.Unknown, false
}

// GetAgent returns the agent's status. It omits the services that default deny conceals from the workload
// and, so that those cannot be told from unknown names, all subscriptions that have had no response.
func (a *Agent) GetAgent(ctx context.Context, _ *fairleadv1.GetAgentRequest) (*fairleadv1.GetAgentResponse, error) {
	s := a.cfg.Resolver.Status()
	m := &fairleadv1.GetAgentResponse{
		Identity: a.cfg.Identity(), Connected: s.Connected, Server: s.Server, Age: durationpb.New(s.Age), Workload: workloadFromContext(ctx),
		PicksOpen: uint64(a.picks.len()), Reported: s.Reported, Dropped: s.Dropped, Denied: a.denied.Load(), Notes: s.Warnings,
	}
	for _, v := range s.Services {
		r, err := a.cfg.Resolver.Resolve(v.Service)
		if v.Service == view.DirectoryName || v.Concealed || err != nil && v.RejectReason == "" || a.conceals(m.GetWorkload(), v.Service, r) {
			m.Notes = slices.DeleteFunc(m.Notes, func(note string) bool { return strings.Contains(note, v.Service) })
			continue
		}
		m.Views = append(m.Views, &fairleadv1.CachedView{
			Service: v.Service, Version: wire.VersionText(v.ViewStatus.Version), Source: v.Source, Endpoints: uint32(v.Endpoints), NackReason: v.NackReason, Rejection: v.RejectReason,
			OverCapacity: v.LimitExceeded,
		})
	}
	m.Notes = append(m.Notes, a.registrationNotes(m.GetWorkload())...)
	return m, nil
}
