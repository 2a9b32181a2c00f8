package xds

import (
	"errors"
	"io"
	"iter"
	"net/netip"
	"slices"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	loadstatsv3 "github.com/envoyproxy/go-control-plane/envoy/service/load_stats/v3"
	"golang.org/x/time/rate"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	reportInterval = time.Second
	// maxReportAge is the longest period that a report may cover. After a reconnection, the first report
	// includes old requests, which say nothing about an instance's current health.
	maxReportAge = 10 * time.Second
)

// StreamLoadStats receives a client's request counts.
func (s *Server) StreamLoadStats(st loadstatsv3.LoadReportingService_StreamLoadStatsServer) error {
	_, n, release, err := open(st.Context(), s, func() (*loadstatsv3.LoadStatsRequest, *corev3.Node, error) {
		m, err := st.Recv()
		return m, m.GetNode(), err
	})
	if err != nil {
		return err
	}
	defer release()
	err = st.Send(&loadstatsv3.LoadStatsResponse{
		SendAllClusters: true, ReportEndpointGranularity: true, LoadReportingInterval: durationpb.New(reportInterval),
	})
	limiter := rate.NewLimiter(2*rate.Every(reportInterval), 4)
	for err == nil {
		var m emptypb.Empty // keeps the fields of the LoadStatsRequest in encoded form
		if err = st.RecvMsg(&m); err == nil {
			s.report(n, activeClusters(m.ProtoReflect().GetUnknown()))
			err = limiter.Wait(st.Context())
		}
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// activeClusters decodes the well-formed clusters that have request counts in an encoded
// LoadStatsRequest. Envoy also sends its node and every idle cluster each second, and decoding those
// would be the largest cost of an idle agent.
func activeClusters(request []byte) (clusters []*endpointv3.ClusterStats) {
	const clusterStatsField, localityStatsField = 2, 2
	for cluster := range messageFields(request, clusterStatsField) {
		for range messageFields(cluster, localityStatsField) {
			if c := new(endpointv3.ClusterStats); proto.Unmarshal(cluster, c) == nil {
				clusters = append(clusters, c)
			}
			break
		}
	}
	return clusters
}

// messageFields yields each value of a message-typed field in the encoded message m, up to any error.
func messageFields(m []byte, field protowire.Number) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for rest := m; ; {
			number, kind, size := protowire.ConsumeField(rest)
			if size < 0 {
				return
			}
			if number == field && kind == protowire.BytesType {
				_, _, tagSize := protowire.ConsumeTag(rest)
				if value, _ := protowire.ConsumeBytes(rest[tagSize:]); !yield(value) {
					return
				}
			}
			rest = rest[size:]
		}
	}
}

func (s *Server) report(n *node, clusters []*endpointv3.ClusterStats) {
	var loads []downstream.Load
	for _, c := range clusters[:min(len(clusters), maxNames)] {
		if t, ok := parseCluster(c.GetClusterName()); ok && c.GetLoadReportInterval().AsDuration() <= maxReportAge {
			v := portView(s.cfg.Hub.View(n.identity, t.service), t.port)
			if n.isEnvoy {
				v = layoutOf(t.narrow(v), t).find(c.GetClusterName()).subset(v)
			}
			for _, load := range loadsOf(v, c, n.reportsFromLog(t)) {
				load.Route = t.rule
				loads = append(loads, load)
			}
		}
	}
	if len(loads) == 0 {
		return
	}
	s.cfg.Hub.Report(n.identity, n.zone, loads)
	result := "accepted"
	if n.identity.Anonymous {
		result = "anonymous"
	}
	s.metrics.reports.WithLabelValues(result).Inc()
}

// loadsOf attributes a cluster's request counts to the instances in v, which may be nil. Counts that do
// not name an endpoint are attributed to the locality's revision, never to its instances. If the client
// logs its attempts, only the requests in flight are used, so that none counts twice.
func loadsOf(v *view.Service, c *endpointv3.ClusterStats, logged bool) (loads []downstream.Load) {
	if v == nil {
		return nil
	}
	byAddress, byRevision := map[netip.AddrPort]downstream.Counts{}, map[string]downstream.Counts{}
	for _, l := range c.GetUpstreamLocalityStats() {
		rest := byRevision[revisionOf(l.GetLocality())]
		rest.InFlight += l.GetTotalRequestsInProgress()
		if len(l.GetUpstreamEndpointStats()) == 0 && !logged {
			rest.OK, rest.Failed = rest.OK+l.GetTotalSuccessfulRequests(), rest.Failed+l.GetTotalErrorRequests()
		}
		byRevision[revisionOf(l.GetLocality())] = rest
		for _, e := range l.GetUpstreamEndpointStats() {
			if address := parseAddress(e.GetAddress()); address.IsValid() && !logged {
				sum := byAddress[address]
				byAddress[address] = downstream.Counts{OK: sum.OK + e.GetTotalSuccessfulRequests(), Failed: sum.Failed + e.GetTotalErrorRequests()}
			}
		}
	}
	for i := range slices.Backward(v.Endpoints) { // a restarted process takes over its predecessor's address
		e := &v.Endpoints[i]
		if counts := byRevision[e.Revision]; counts != (downstream.Counts{}) && e.Revision != view.FailoverRevision {
			loads = append(loads, downstream.Load{Service: v.Name, Revision: e.Revision, Counts: counts})
			delete(byRevision, e.Revision)
		}
		if len(byAddress) == 0 || e.IsActivator() {
			continue
		}
		address := destinationOf(e).socket
		if counts := byAddress[address]; counts != (downstream.Counts{}) {
			loads = append(loads, downstream.Load{Service: v.Name, Revision: e.Revision, Instance: e.ID, Counts: counts})
		}
		delete(byAddress, address)
	}
	return loads
}
