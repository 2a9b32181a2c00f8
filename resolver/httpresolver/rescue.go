package httpresolver

import (
	"cmp"
	"net/http"
	"slices"
	"strconv"

	"github.com/fairlead-platform/fairlead/internal/gateway/rescue"
	"github.com/fairlead-platform/fairlead/internal/stream/viewclient"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/view"
)

// This file connects exchanges to package rescue, which decides where their attempts go while a revision is unverified.

// router is the resolver's side of routing rules and trials.
type router interface {
	viewclient.Router[resolver.Option]
	Trial(service string, options []resolver.Option) (*rescue.Trial, *view.Attributes)
	Usable(service, revision string) []*view.Endpoint
}

// triedRequest is a request's part in a trial. It implements [rescue.Request].
type triedRequest struct {
	*exchange
	course             rescue.Course
	revision, baseline string
	safe               bool          // both sides may get it
	latest             view.Endpoint // of its latest attempt
	rescued            bool          // it has been sent again
}

// beginCourse returns nil unless the request's service has an unverified revision.
func (x *exchange) beginCourse() *triedRequest {
	t := x.transport
	trial, service := t.router.Trial(x.service, x.pickOptions)
	if trial == nil {
		return nil
	}
	r := &triedRequest{exchange: x}
	r.course = trial.Begin(r)
	r.revision, r.baseline = trial.Sides()
	method, _ := r.Target()
	declared := service.Idempotent || x.rule.Retry != nil
	r.safe = !service.NoRescue && t.maxAttempts > 1 && (declared || rescue.IsSafe(method, x.body != nil) && t.idempotent(x.req))
	return r
}

func (r *triedRequest) sideOf(p *resolver.Pick) rescue.Side {
	switch p.Endpoint().Revision {
	case r.revision:
		return rescue.Revision
	case r.baseline:
		return rescue.Baseline
	}
	return rescue.Elsewhere
}

// steer returns the pick for the next attempt, given the one that the traffic split has made. r may be nil.
func (r *triedRequest) steer(usual resolver.Pick) resolver.Pick {
	if r == nil {
		return usual
	}
	usualSide := r.sideOf(&usual)
	side := r.course.Next(usualSide)
	if side == usualSide && !r.course.Repeating() {
		return usual
	}
	options := append(slices.Clip(r.pickOptions), resolver.Revision(r.revision))
	if side == rescue.Baseline {
		options[len(options)-1] = resolver.Revision(r.baseline)
	}
	pick, err := r.transport.r.Pick(r.service, slices.Concat(options, r.exclusions)...)
	if err != nil { // every instance has had the request
		pick, err = r.transport.r.Pick(r.service, options...)
	}
	if err != nil { // the view has just changed
		r.course = rescue.Course{}
		return usual
	}
	usual.Done(resolver.Unknown)
	return pick
}

// rescues gives an attempt's result to the trial, and reports whether to send the request again instead. r may be nil.
func (r *triedRequest) rescues(a *attempt) bool {
	if r == nil || a.outcome == resolver.Stale {
		return false
	}
	result, status := rescue.Dropped, rescue.NoResponse
	if a.err == nil {
		result = rescue.ResultOf(a.resp.StatusCode, a.resp.Header, a.pick.FailureCodes())
	} else if !a.dropped() && !a.timedOut {
		return false
	}
	if result == rescue.Succeeded && r.course.Ordinary() {
		return false
	}
	if a.err == nil {
		status = strconv.Itoa(a.resp.StatusCode)
	}
	r.latest = a.pick.Endpoint()
	again := r.course.Finish(result, status)
	r.rescued = r.rescued || again
	return again
}

// label names the attempts that the request would not have had without the trial. r may be nil.
func (r *triedRequest) label(out *http.Request) {
	if r == nil || !r.course.Repeating() {
		return
	}
	if out.Header == nil {
		out.Header = http.Header{}
	}
	out.Header.Set(rescue.AttemptHeader, rescue.RescueAttempt)
}

func (r *triedRequest) Target() (method, path string) {
	return cmp.Or(r.req.Method, http.MethodGet), r.req.URL.Path
}

func (r *triedRequest) Repeat() bool { return r.safe && r.canReplay() && r.req.Context().Err() == nil }

func (r *triedRequest) BaselineReady() bool {
	return len(r.transport.router.Usable(r.service, r.baseline)) > 0
}

func (r *triedRequest) Domain() rescue.Domain {
	usable, machine := r.transport.router.Usable(r.service, r.revision), rescue.MachineOf(r.latest.Address)
	if slices.ContainsFunc(usable, func(e *view.Endpoint) bool { return rescue.MachineOf(e.Address) != machine }) {
		return rescue.Domain{Name: machine}
	}
	isOther := func(e *view.Endpoint) bool { return e.ID != r.latest.ID }
	return rescue.Domain{Name: r.latest.ID, Only: !slices.ContainsFunc(usable, isOther)}
}
