package requestlog

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/requests"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
)

// maxGroups limits the paths, and the callers, that a summary lists. One more group sums the rest.
const maxGroups = 50

// Summary returns the requests by path and by caller.
func (r Recent) Summary() *pb.GetRequestSummaryResponse {
	var total group
	for _, row := range r.Sums {
		total.add(row)
	}
	failures := Samples(r.Failures)
	slices.Reverse(failures)
	return &pb.GetRequestSummaryResponse{
		Window: durationpb.New(r.Window), Total: total.proto(r.Window), Failures: failures,
		Paths:   r.groupBy(func(k requests.Kind) label { return label{method: k.Method, pattern: k.Pattern} }),
		Callers: r.groupBy(func(k requests.Kind) label { return label{caller: k.Caller} }),
	}
}

// label names a group. The zero value is that of the others.
type label struct{ method, pattern, caller string }

func (r Recent) groupBy(labelOf func(requests.Kind) label) (out []*pb.RequestGroup) {
	groups := map[label]*group{}
	for _, row := range r.Sums {
		if l := labelOf(row.Kind); l != (label{}) {
			groups[l] = cmp.Or(groups[l], &group{label: l})
			groups[l].add(row)
		}
	}
	listed := slices.SortedFunc(maps.Values(groups), func(a, b *group) int {
		return cmp.Or(cmp.Compare(b.failed+b.rescued, a.failed+a.rescued), cmp.Compare(b.requests, a.requests),
			cmp.Compare(a.pattern, b.pattern), cmp.Compare(a.method, b.method), cmp.Compare(a.caller, b.caller))
	})
	for i, g := range listed {
		if i < maxGroups {
			out = append(out, g.proto(r.Window))
		} else {
			delete(groups, g.label)
		}
	}
	var others group
	for _, row := range r.Sums {
		if groups[labelOf(row.Kind)] == nil {
			others.add(row)
		}
	}
	if others.requests > 0 {
		rest := others.proto(r.Window)
		rest.Others = true
		out = append(out, rest)
	}
	return out
}

type group struct {
	label
	requests, failed, rescued, clientErrors uint64
	latency                                 outcome.Histogram
	statuses                                map[string]uint64
}

func (g *group) add(r requests.Row) {
	g.requests += r.Count
	g.latency = g.latency.Plus(r.Latency)
	switch {
	case r.Failed:
		g.failed += r.Count
	case r.RescuedFrom != "":
		g.rescued += r.Count
	}
	if r.IsClientError() {
		g.clientErrors += r.Count
	}
	if g.statuses == nil {
		g.statuses = map[string]uint64{}
	}
	g.statuses[r.StatusText()] += r.Count
}

func (g *group) proto(window time.Duration) *pb.RequestGroup {
	out := &pb.RequestGroup{
		Method: g.method, Pattern: g.pattern, Caller: g.caller, Requests: g.requests, Failed: g.failed, Rescued: g.rescued,
		Rates: Rates(g.requests, g.failed, g.clientErrors, g.latency, window),
	}
	for status, n := range g.statuses {
		out.Statuses = append(out.Statuses, &pb.StatusCount{Status: status, Requests: n})
	}
	slices.SortFunc(out.Statuses, func(a, b *pb.StatusCount) int {
		return cmp.Or(cmp.Compare(b.GetRequests(), a.GetRequests()), cmp.Compare(a.GetStatus(), b.GetStatus()))
	})
	return out
}

// Rates converts the counts of a period.
func Rates(all, failed, clientErrors uint64, latency outcome.Histogram, period time.Duration) *pb.RequestRates {
	perSecond := func(n uint64) float32 { return float32(float64(n) / period.Seconds()) }
	return &pb.RequestRates{
		RequestsPerSecond: perSecond(all), ErrorsPerSecond: perSecond(failed), ClientErrorsPerSecond: perSecond(clientErrors),
		P50: wire.DurationProto(latency.Quantile(0.5)), P99: wire.DurationProto(latency.Quantile(0.99)),
	}
}

// Samples returns the examples in rows, oldest first.
func Samples(rows []requests.Row) (out []*pb.SampledRequest) {
	for _, r := range rows {
		for _, example := range r.Examples {
			out = append(out, Sample(r.Kind, example))
		}
	}
	slices.SortStableFunc(out, func(a, b *pb.SampledRequest) int { return a.GetAt().AsTime().Compare(b.GetAt().AsTime()) })
	return out
}

// Sample describes a request. example may be nil.
func Sample(k requests.Kind, example *pb.RequestExample) *pb.SampledRequest {
	out := &pb.SampledRequest{
		Caller: k.Caller, Method: k.Method, Pattern: k.Pattern, Status: k.StatusText(), Reason: k.Reason, Failed: k.Failed,
		Revision: k.Revision, RescuedFrom: k.RescuedFrom, Instance: example.GetInstance(), RequestId: example.GetRequestId(),
	}
	if example != nil {
		out.At = timestamppb.New(time.UnixMicro(example.GetEndUnixMicros()))
		out.Duration = durationpb.New(time.Duration(example.GetDurationMicros()) * time.Microsecond)
	}
	return out
}
