package sinks

import (
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/telemetry"
	"github.com/fairlead-platform/fairlead/internal/discovery/sink"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/condition"
)

// Status is a sink's configuration and state.
type Status struct {
	sink.Status
	Name              string
	Spec              *pb.SinkSpec
	Type, Destination string
}

// List returns all sinks, sorted by name.
func (m *Manager) List() ([]Status, error) {
	_, err := m.term.Get()
	return m.statuses(""), err
}

// HasSink reports whether the leader runs a sink of the named service.
func (m *Manager) HasSink(service string) bool {
	return slices.ContainsFunc(m.term.Load().runners(), func(r *runner) bool { return r.Value.Spec.GetService() == service })
}

// statuses returns the sinks of a service, or all if it is empty. m may be nil.
func (m *Manager) statuses(service string) (out []Status) {
	if m == nil {
		return nil
	}
	for _, r := range m.term.Load().runners() {
		if service == "" || r.Value.Spec.GetService() == service {
			out = append(out, Status{r.reconciler.Status(), r.Name, r.Value.Spec, r.destination.Type, r.destination.ID})
		}
	}
	return out
}

// alertAfter keeps brief problems, such as an HAProxy restart, from raising an alert.
const alertAfter = 30 * time.Second

// ServiceAlerts returns the lasting problems of a service's sinks.
func (m *Manager) ServiceAlerts(service string) (out condition.Alerts) {
	for _, s := range m.statuses(service) {
		for _, p := range s.Problems {
			if time.Since(p.Since) >= alertAfter {
				out = append(out, problemAlert(s, p))
			}
		}
	}
	return out
}

func problemAlert(s Status, p sink.Problem) condition.Alert {
	a := condition.SinkOutOfSync.Raise("Sink {sink} does not match the endpoints of {service}: {error} ({cause}). To fix it, {remedy}.",
		s.Name, s.Spec.GetService(), p.Message, p.Reason, p.Remedy)
	a.Since = p.Since
	return a
}

// Explain describes a service's sinks, and those of their problems that are not alerts yet.
func (m *Manager) Explain(service string) (out alert.List) {
	for _, s := range m.statuses(service) {
		a := alert.New("SinkStatus", "Sink {sink} ({type} {destination}) is {state}, with {entries} of {desired} entries.",
			s.Name, s.Type, s.Destination, s.State, s.Entries, s.Desired)
		out = append(out, a.AppendIf(s.Lag >= time.Second, " Its lag is {lag}.", s.Lag))
		for _, p := range s.Problems {
			if time.Since(p.Since) < alertAfter {
				out = append(out, problemAlert(s, p).Note())
			}
		}
	}
	return out
}

// Collector returns the metrics of the sinks that run on this replica.
func (m *Manager) Collector() prometheus.Collector {
	c := &telemetry.Collector{Prefix: "fairlead_sink_"}
	lag := c.Desc("lag_seconds", "How long the destination has not been known to match the service's endpoints.", "sink", "service")
	entries := c.Desc("entries", "Entries of the sink that are in service.", "sink")
	desired := c.Desc("desired_entries", "Entries that the sink should have.", "sink")
	problems := c.Desc("problems", "Current problems of the sink, by reason.", "sink", "reason")
	changes := c.Desc("changes_total", "Entries written to the destination, by action: add, update or remove.", "sink", "action")
	failures := c.Desc("errors_total", "Failed attempts to read or write the destination.", "sink")
	c.Scrape = func(out telemetry.Samples) {
		for _, s := range m.statuses("") {
			out.Gauge(lag, s.Lag.Seconds(), s.Name, s.Spec.GetService())
			out.Gauge(entries, float64(s.Entries), s.Name)
			out.Gauge(desired, float64(s.Desired), s.Name)
			out.Counter(changes, s.Added, s.Name, string(sink.Add))
			out.Counter(changes, s.Updated, s.Name, string(sink.Update))
			out.Counter(changes, s.Removed, s.Name, string(sink.Remove))
			out.Counter(failures, s.Errors, s.Name)
			byReason := map[string]float64{}
			for _, p := range s.Problems {
				byReason[string(p.Reason)]++
			}
			for reason, n := range byReason {
				out.Gauge(problems, n, s.Name, reason)
			}
		}
	}
	return c
}
