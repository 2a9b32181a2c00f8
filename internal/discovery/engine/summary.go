package engine

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/view"
)

// summary is what a shard publishes about a service, so that frequent readers need not ask it. It is immutable.
type summary struct {
	view         *view.Service // nil until one is published
	routePending bool
	info         outcome.ServiceInfo
	declared     SourceSettings
	lastRequest  time.Time
	traffic      []RevisionTraffic
}

// serviceHandle is the part of a service that other goroutines than its shard's may use.
type serviceHandle struct {
	summary atomic.Pointer[summary]
	reports reportQueue
}

// summaryTable holds the handle of each service. It is safe for concurrent use.
type summaryTable struct{ handles sync.Map }

// handle returns nil for an unknown service.
func (t *summaryTable) handle(service string) *serviceHandle {
	h, _ := t.handles.Load(service)
	out, _ := h.(*serviceHandle)
	return out
}

// get returns the summary of a service, which is zero if it is unknown.
func (t *summaryTable) get(service string) *summary {
	if h := t.handle(service); h != nil {
		return h.summary.Load()
	}
	return &summary{}
}

// summaryOf returns the summary of a service, which is zero if this replica is not the leader.
func (e *Engine) summaryOf(service string) *summary {
	if t := e.currentLeaderState(); t != nil {
		return t.summaries.get(service)
	}
	return &summary{}
}

// summarize publishes the current state of a service, unless it is unknown.
func (sh *shard) summarize(name string) {
	s := sh.services[name]
	if s == nil {
		return
	}
	next := &summary{
		view: sh.eval.View(name), routePending: s.routeChange != routePublished, declared: s.declared, lastRequest: s.lastRequest, traffic: s.meanTraffic,
		info: outcome.ServiceInfo{Callers: sh.eval.Attributes(name).Callers, Revisions: slices.Clone(s.revisions), ByGroup: true},
	}
	for _, split := range s.route.Splits {
		for _, revision := range split.Allowed {
			if revision != routing.AnyRevision {
				next.info.Revisions = append(next.info.Revisions, revision)
			}
		}
	}
	if s.handle.summary.Swap(next) == nil {
		sh.summaries.handles.Store(name, &s.handle)
	}
}

// View returns a service's published view, or nil.
func (e *Engine) View(name string) *view.Service { return e.summaryOf(name).view }

// LastRequest returns when a client last reported a request to the service, as of the last tick. It is zero if none
// has since this replica became the leader.
func (e *Engine) LastRequest(service string) time.Time { return e.summaryOf(service).lastRequest }

// SourceSettings returns the settings that a service's sources declare. The result is zero if this replica
// is not the leader.
func (e *Engine) SourceSettings(service string) SourceSettings { return e.summaryOf(service).declared }

// Traffic returns the recent traffic of a service's revisions, sorted by revision. It omits idle
// revisions, and returns nil if this replica is not the leader.
func (e *Engine) Traffic(service string) []RevisionTraffic {
	return slices.Clone(e.summaryOf(service).traffic)
}
