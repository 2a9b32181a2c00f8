package dns

import (
	"github.com/miekg/dns"
	"github.com/prometheus/client_golang/prometheus"
)

type metrics struct {
	queries              map[int]prometheus.Counter // by response code
	malformed, truncated prometheus.Counter
	timedOut, evicted    prometheus.Counter // TCP connections
}

func newMetrics(r *prometheus.Registry) *metrics {
	queries := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "fairlead_dns_queries_total", Help: "DNS queries answered, by response code.",
	}, []string{"rcode"})
	dropped := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "fairlead_dns_dropped_connections_total", Help: "TCP connections that the DNS server closed, by reason: timeout or limit.",
	}, []string{"reason"})
	m := &metrics{
		queries: map[int]prometheus.Counter{dns.RcodeBadVers: queries.WithLabelValues("BADVERS")},
		malformed: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_dns_malformed_total", Help: "Packets that were not well-formed DNS queries.",
		}),
		truncated: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "fairlead_dns_truncated_total", Help: "DNS responses that were truncated to the client's size limit.",
		}),
		timedOut: dropped.WithLabelValues("timeout"), evicted: dropped.WithLabelValues("limit"),
	}
	for rcode := dns.RcodeSuccess; rcode <= dns.RcodeRefused; rcode++ {
		m.queries[rcode] = queries.WithLabelValues(dns.RcodeToString[rcode])
	}
	if r != nil {
		r.MustRegister(queries, dropped, m.malformed, m.truncated)
	}
	return m
}
