package paging

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

const (
	// MinFailingRate is the error rate from which calls count as failing.
	MinFailingRate = 0.05
	// A change is suspected of the failures that begin within changeWindow. Their start is known only to within changeSlack.
	changeWindow, changeSlack = 15 * time.Minute, 2 * Period
)

// Clues is what is known about one service's surroundings.
type Clues struct {
	// Requests are those that it serves, and Callees those that it makes, both per second.
	Requests  Requests
	Callees   []Callee
	Instances []Instance
	Changes   []Change // oldest first
}

// Callee is a service that another one calls.
type Callee struct {
	Name    string
	Calls   Requests
	Missing bool // no service has the name
}

// Explains reports whether the failed calls may be the reason for those of the caller's own requests that failed. They must
// be comparable in number or, because one connection or cached result can serve many requests, in share.
func (c Callee) Explains(own Requests) bool {
	rate := c.Calls.ErrorRate()
	return rate >= MinFailingRate && (4*c.Calls.Failed >= own.Failed || 2*rate >= own.ErrorRate())
}

// Instance is one of a service's instances.
type Instance struct {
	Host string
	// HostProblem completes the sentence "The host ...". It is empty if the host is sound.
	HostProblem string
	Healthy     bool
}

// Change is a command that changed a service.
type Change struct {
	Kind, By string
	At       time.Time
	// Undone is when it ceased to have any effect, or zero.
	Undone time.Time
	// First marks the deploy that created the service.
	First bool
}

// mayHaveCaused reports whether the change was recent, and in effect, when a failure began. A first deploy precedes
// every failure of its service and has replaced nothing that worked, so it explains none.
func (c Change) mayHaveCaused(since time.Time) bool {
	age := since.Sub(c.At)
	recent := age >= -changeSlack && age <= changeWindow
	undoneBefore := !c.Undone.IsZero() && since.Sub(c.Undone) > changeSlack
	return recent && !undoneBefore && !c.First
}

// OriginKind says what sort of thing a failure comes from.
type OriginKind string

// The kinds of origins.
const (
	FromCallee OriginKind = "callee"
	FromHost   OriginKind = "host"
	FromChange OriginKind = "change"
)

// Origin is the likeliest source of a failure.
type Origin struct {
	// Kind is empty if nothing points away from the subject of the alert. Name is that of a host or service.
	Kind OriginKind `json:"kind,omitempty"`
	Name string     `json:"name,omitempty"`
	// Text is a sentence for people. It is empty if Kind is.
	Text string `json:"text,omitempty"`
	// Root is the same for all failures that have one cause.
	Root string `json:"root,omitempty"`
}

// OfHost returns the origin of a host's own alerts.
func OfHost(name string) Origin { return Origin{Root: "host/" + name} }

// OfService returns the origin of a service's failure for which there is no better explanation.
func OfService(name string) Origin { return Origin{Root: "service/" + name} }

// Trace returns the likeliest origin of a service's failure, which began at the given time. It follows failing calls
// as far as they lead. There it suspects a faulty host first, and then a recent change.
func Trace(service string, since time.Time, cluesOf func(service string) Clues) Origin {
	path, clues := []string{service}, cluesOf(service)
	var calls string
	for {
		last := path[len(path)-1]
		callee, found := clues.worstCallee(path)
		if !found {
			break
		}
		if callee.Missing {
			calls += fmt.Sprintf("%s calls %s, which does not exist", last, callee.Name)
			if change, found := clues.recentChange(since); found {
				calls += ", after " + change.describe(last)
			}
			return Origin{FromCallee, callee.Name, sentence(calls), OfService(callee.Name).Root}
		}
		calls += fmt.Sprintf("%.0f%% of the calls from %s to %s fail; ", 100*callee.Calls.ErrorRate(), last, callee.Name)
		path, clues = append(path, callee.Name), cluesOf(callee.Name)
	}

	last := path[len(path)-1]
	if x, found := clues.onFaultyHost(); found {
		return Origin{FromHost, x.Host, sentence(calls + fmt.Sprintf("%s runs on host %s, which %s", last, x.Host, x.HostProblem)), OfHost(x.Host).Root}
	}
	if change, found := clues.recentChange(since); found {
		return Origin{FromChange, last, sentence(calls + "the failures followed " + change.describe(last)), OfService(last).Root}
	}
	if last != service {
		return Origin{FromCallee, last, sentence(calls + "start with " + last), OfService(last).Root}
	}
	return OfService(service)
}

func sentence(text string) string { return "Likely origin: " + text + "." }

// worstCallee returns the callee with the most failed calls among those that explain the service's failures.
// Some programs look up names that they do not need, so a missing callee comes last.
func (c Clues) worstCallee(excluded []string) (Callee, bool) {
	suspects := slices.DeleteFunc(slices.Clone(c.Callees), func(x Callee) bool {
		return !x.Explains(c.Requests) || slices.Contains(excluded, x.Name)
	})
	if existing := slices.DeleteFunc(slices.Clone(suspects), func(x Callee) bool { return x.Missing }); len(existing) > 0 {
		suspects = existing
	}
	if len(suspects) == 0 {
		return Callee{}, false
	}
	return slices.MinFunc(suspects, func(a, b Callee) int {
		return cmp.Or(cmp.Compare(b.Calls.Failed, a.Calls.Failed), cmp.Compare(a.Name, b.Name))
	}), true
}

// onFaultyHost returns an instance whose host has a problem, if it is unhealthy or the service has no other host.
func (c Clues) onFaultyHost() (found Instance, ok bool) {
	oneHost := !slices.ContainsFunc(c.Instances, func(x Instance) bool { return x.Host != c.Instances[0].Host })
	for _, x := range c.Instances {
		suspect := x.HostProblem != "" && (oneHost || !x.Healthy)
		if suspect && (!ok || x.Host < found.Host) {
			found, ok = x, true
		}
	}
	return found, ok
}

// recentChange returns the last change that may have caused a failure.
func (c Clues) recentChange(since time.Time) (Change, bool) {
	for _, x := range slices.Backward(c.Changes) {
		if x.mayHaveCaused(since) {
			return x, true
		}
	}
	return Change{}, false
}

func (c Change) describe(service string) string {
	text := fmt.Sprintf("a change to %s (%s) at %s", service, c.Kind, c.At.UTC().Format("15:04:05 MST"))
	if c.By != "" {
		text += " by " + c.By
	}
	return text
}

// sameIncident is how far apart two alerts may begin, and still be taken for effects of one event.
const sameIncident = 5 * time.Minute

// Page is an alert, as far as the choice of pages is concerned.
type Page struct {
	Root     string // of its origin; empty if it never shares a page
	Owner    string
	Critical bool
	Since    time.Time
}

// Covers reports whether somebody who was paged with p need not be paged with o. An old alert never hides a new
// failure, a warning never hides a critical alert, and every owner is told.
func (p Page) Covers(o Page) bool {
	sameCause := p.Root != "" && p.Root == o.Root && p.Since.Sub(o.Since).Abs() <= sameIncident
	return sameCause && p.Owner == o.Owner && (p.Critical || !o.Critical)
}
