package daemon

import "github.com/prometheus/client_golang/prometheus"

// denialMetrics counts requests denied by service policies. Denied outcome reports are counted as
// discarded evidence instead.
type denialMetrics struct{ total *prometheus.CounterVec }

func newDenialMetrics(r *prometheus.Registry) denialMetrics {
	x := denialMetrics{prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "fairlead", Subsystem: "authz", Name: "denied_total",
		Help: "Subscriptions and queries denied by a service's policy, by operation.",
	}, []string{"operation"})}
	for _, operation := range []string{"subscription", "query"} {
		x.total.WithLabelValues(operation)
	}
	r.MustRegister(x.total)
	return x
}

func (x denialMetrics) countSubscription(error) { x.total.WithLabelValues("subscription").Inc() }

func (x denialMetrics) countQuery(error) { x.total.WithLabelValues("query").Inc() }
