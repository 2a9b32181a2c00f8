package scenario

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"
)

const (
	pagerAddress = "127.0.0.1:7007"

	// An outage is outageTime in which over outageShare of a service's requests fail in every slice.
	outageTime, outageShare, sliceTime = time.Minute, 0.05, 10 * time.Second
	// pageTime is how soon after its start an outage must be paged.
	pageTime = 90 * time.Second
	// aftermath is how long after a fault or a failed request a page may still be about it.
	aftermath = 3 * time.Minute
)

// Paging is what a receiver with the default settings was told during a run.
type Paging struct {
	// Outages has one element for each time that over 5% of a service's requests failed for a minute.
	Outages []Outage
	// Pages counts the alerts that were delivered. Unprovoked describes those that followed no fault, no bad release,
	// and no failed request of a service that they name.
	Pages      int
	Unprovoked []string
}

// Outage says how soon one was paged.
type Outage struct {
	Service  string
	From, To time.Duration
	// Reason is that of the first page in time that named the service, and After its delay. Reason is empty if there was none.
	Reason string
	After  time.Duration
	// Others lists the reasons of the pages in time that did not name the service.
	Others []string
}

func (o Outage) String() string {
	text := fmt.Sprintf("%s from %s to %s: ", o.Service, clock(o.From), clock(o.To))
	switch {
	case o.Reason != "":
		return text + o.Reason + " after " + clock(o.After)
	case len(o.Others) > 0:
		return text + "MISSED; not named by " + strings.Join(o.Others, ", ")
	}
	return text + "MISSED; no page"
}

func (p Paging) String() string {
	var details string
	paged := 0
	for _, o := range p.Outages {
		if o.Reason != "" {
			paged++
		}
		details += "\n  " + o.String()
	}
	for _, text := range p.Unprovoked {
		details += "\n  UNPROVOKED " + text
	}
	return fmt.Sprintf("%d of %d outages were paged within %s with their service named; %d of %d pages were unprovoked%s",
		paged, len(p.Outages), pageTime, len(p.Unprovoked), p.Pages, details)
}

// page is an alert that a receiver got.
type page struct {
	at       time.Duration
	reason   string
	services []string // the alert's own, and those that it lists as affected
	summary  string
}

// timeSlice counts the requests to a service that began within sliceTime.
type timeSlice struct {
	requests, failures int
	firstFailure       time.Duration
}

func (s timeSlice) failing() bool { return float64(s.failures) > outageShare*float64(s.requests) }

// pager holds what the measurement of pages needs from a whole run.
type pager struct {
	pages    []page
	slices   map[string][]timeSlice // by service, from the start of the run
	troubles []span                 // faults and bad releases
}

// startPager adds a receiver that reports to the tester.
func (w *world) startPager() {
	listener, err := net.Listen("tcp", pagerAddress)
	w.check(err)
	seen := map[string]bool{} // delivery is at least once
	go func() {
		w.check(http.Serve(listener, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			at, id := w.now(), r.Header.Get("Webhook-Id")
			var event webhookEvent
			if json.NewDecoder(r.Body).Decode(&event) != nil || event.Type != "alert.firing" {
				return
			}
			w.mu.Lock()
			defer w.mu.Unlock()
			if p := event.page(at); !seen[id] {
				seen[id] = true
				w.pager.pages = append(w.pager.pages, p)
				w.logf("PAGE %s %v: %s", p.reason, p.services, p.summary)
			}
		})))
	}()
	w.must("set", "receiver/tester", "webhook.url=http://"+pagerAddress, "webhook.secret=whsec_"+base64.StdEncoding.EncodeToString(make([]byte, 24)))
}

type webhookEvent struct {
	Type string
	Data struct{ Labels, Annotations map[string]string }
}

func (e webhookEvent) page(at time.Duration) page {
	var details map[string]string
	_ = json.Unmarshal([]byte(e.Data.Annotations["details"]), &details) // some alerts have none
	services := strings.Fields(e.Data.Labels["service"] + " " + strings.ReplaceAll(details["affected"], ",", " "))
	return page{at, e.Data.Labels["alertname"], services, e.Data.Annotations["summary"]}
}

// badReleases are the parts of the names of the steps that release a faulty program.
var badReleases = []string{"crashing", "erroring", "failing", "fix-badly", "deploy-unnoticed"}

// addStep records a step, if it gives a reason for a page. A bad release may wait for requests until its round ends.
func (p *pager) addStep(s Step, round span) {
	start := round.from + s.At
	isBad := func(part string) bool { return strings.Contains(s.Action+" "+s.Variant, part) }
	switch {
	case s.Length > 0:
		p.troubles = append(p.troubles, span{start, start + s.Length})
	case s.Action == "restore" || slices.ContainsFunc(badReleases, isBad):
		p.troubles = append(p.troubles, span{start, round.to})
	}
}

// addResponses counts responses that have been judged. It omits those that say nothing about the service.
func (p *pager) addResponses(responses []response) {
	if p.slices == nil {
		p.slices = map[string][]timeSlice{}
	}
	for _, r := range responses {
		if r.excuse == "machine overloaded" || r.excuse == "new endpoint" {
			continue
		}
		i, list := int(r.from/sliceTime), p.slices[r.service]
		list = append(list, make([]timeSlice, max(i+1-len(list), 0))...)
		s := &list[i]
		s.requests++
		if r.failure != "" {
			s.failures++
			s.firstFailure = min(cmp.Or(s.firstFailure, forever), r.from)
		}
		p.slices[r.service] = list
	}
}

// outages returns a service's. The last slice of one counts in full.
func (p *pager) outages(service string) (found []span) {
	list := p.slices[service]
	for i := 0; i < len(list); i++ {
		first := i
		for i < len(list) && list[i].failing() {
			i++
		}
		if s := (span{list[first].firstFailure, time.Duration(i) * sliceTime}); i > first && s.to-s.from >= outageTime {
			found = append(found, s)
		}
	}
	return found
}

func (p *pager) measure() Paging {
	out := Paging{Pages: len(p.pages)}
	for _, service := range slices.Sorted(maps.Keys(p.slices)) {
		for _, s := range p.outages(service) {
			out.Outages = append(out.Outages, p.pagingOf(service, s))
		}
	}
	for _, x := range p.pages {
		if !p.provoked(x) {
			out.Unprovoked = append(out.Unprovoked, fmt.Sprintf("at %s, %s %v: %s", clock(x.at), x.reason, x.services, x.summary))
		}
	}
	return out
}

func (p *pager) pagingOf(service string, s span) Outage {
	o := Outage{Service: service, From: s.from, To: s.to}
	for _, x := range p.pages {
		switch {
		case x.at < s.from || x.at > s.from+pageTime:
		case slices.Contains(x.services, service):
			o.Reason, o.After, o.Others = x.reason, x.at-s.from, nil
			return o
		default:
			o.Others = append(o.Others, x.reason)
		}
	}
	return o
}

func (p *pager) provoked(x page) bool {
	before := span{max(x.at-aftermath, 0), x.at}
	failed := func(service string) bool {
		return slices.ContainsFunc(p.slices[service], func(s timeSlice) bool { return s.failing() && before.overlaps(instant(s.firstFailure)) })
	}
	return slices.ContainsFunc(p.troubles, before.overlaps) || slices.ContainsFunc(x.services, failed)
}
