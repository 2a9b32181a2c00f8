package gateway

import (
	"strings"
	"time"

	"google.golang.org/grpc/codes"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/requests"
	"github.com/fairlead-platform/fairlead/view"
)

// This file feeds the summaries of requests that `fairlead top` and `fairlead tap` show.

// summarize adds a finished request to its service's summary.
func (x *exchange) summarize(elapsed time.Duration) {
	if x.svc == nil {
		return
	}
	q := requests.Request{Method: x.r.Method, Path: x.r.URL.Path, Start: x.start, Duration: elapsed, ID: x.info.id[0]}
	if inst := x.entry.inst; inst != nil {
		if strings.HasPrefix(inst.ID, view.ActivatorPrefix) { // the gateway that it passed through counts it
			return
		}
		q.Instance, q.Revision = inst.ID, inst.Revision
	}
	r := &x.result
	cutOff := r.aborted && r.grpcCode != codes.Canceled // and not by the client
	q.Status, q.Reason, q.Failed = uint16(r.status), r.errorCode, r.failed() || cutOff
	switch clientLeft := r.status == statusClientClosed; {
	case clientLeft && r.unanswered:
		q.Failed, q.Reason = true, "unanswered"
	case clientLeft && r.abandoned(elapsed):
		q.Failed, q.Reason = true, "abandoned"
	}
	if x.info.grpc {
		q.GRPCCode = uint8(r.grpcCode)
	}
	if !q.Failed {
		q.RescuedFrom = x.rescuedFrom()
	}
	x.svc.requests.Record(&q)
}

// rescuedFrom returns the revision on trial that failed the request before another attempt answered it, or "".
func (x *exchange) rescuedFrom() string {
	if t := x.svc.trial; t != nil && x.rescue.straggler != nil {
		return revisionOf(x.svc.splits[t.revision])
	}
	failedOn := x.rescue.failedOn
	if failedOn == nil || failedOn == x.entry.inst && x.rescue.discarded == 0 { // the client got its response
		return ""
	}
	return failedOn.Revision
}

// flushRequests returns the summaries of the requests since the previous call.
func (g *Gateway) flushRequests() (reports []*pb.RequestReport) {
	for _, s := range g.router.index.liveServices() {
		if report := s.requests.Flush(s.name); report != nil {
			reports = append(reports, report)
		}
	}
	return reports
}
