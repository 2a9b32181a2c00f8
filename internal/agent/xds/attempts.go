package xds

import (
	"errors"
	"io"
	"net/http"
	"net/netip"
	"strconv"
	"strings"
	"time"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	logdatav3 "github.com/envoyproxy/go-control-plane/envoy/data/accesslog/v3"
	grpclogv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/access_loggers/grpc/v3"
	routerv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/router/v3"
	logservicev3 "github.com/envoyproxy/go-control-plane/envoy/service/accesslog/v3"
	"golang.org/x/time/rate"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/fairlead-platform/fairlead/internal/agent/downstream"
	"github.com/fairlead-platform/fairlead/internal/agent/xds/bootstrap"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/view"
)

const (
	// overdueAfter is the age at which Envoy logs an attempt that has no response yet. Longer latencies
	// count as this value, so it must be well above that of a healthy instance.
	overdueAfter = 10 * time.Second
	// entriesPerSecond limits the entries that are read from one stream, where each KiB also counts as an
	// entry. Each Envoy worker has its own stream, and drops entries if the server falls behind.
	entriesPerSecond = 50_000
	// Envoy sends a batch when it reaches 16 KiB, and limits a request's headers to 60 KiB.
	maxBatchEntries, maxEntryBytes = 4096, 128 << 10

	grpcStatusHeader = "grpc-status"
)

// loggingRouter returns a router that logs each attempt to the xDS server when it ends, and once before
// that if it is overdue. Unlike a listener's access log, it attributes retries to the right endpoints.
func loggingRouter() *routerv3.Router {
	ended := &accesslogv3.AccessLogFilter{FilterSpecifier: &accesslogv3.AccessLogFilter_LogTypeFilter{
		LogTypeFilter: &accesslogv3.LogTypeFilter{Types: []logdatav3.AccessLogType{logdatav3.AccessLogType_UpstreamEnd}},
	}}
	// Periodic entries do not state the attempt's age, so only the first one is logged.
	firstPeriod := &accesslogv3.AccessLogFilter{FilterSpecifier: &accesslogv3.AccessLogFilter_DurationFilter{
		DurationFilter: &accesslogv3.DurationFilter{Comparison: &accesslogv3.ComparisonFilter{
			Op:    accesslogv3.ComparisonFilter_LE,
			Value: &corev3.RuntimeUInt32{DefaultValue: uint32(overdueAfter.Milliseconds() * 3 / 2), RuntimeKey: "fairlead.first_log_period_ms"},
		}},
	}}
	due := &accesslogv3.AccessLogFilter{FilterSpecifier: &accesslogv3.AccessLogFilter_OrFilter{
		OrFilter: &accesslogv3.OrFilter{Filters: []*accesslogv3.AccessLogFilter{ended, firstPeriod}},
	}}
	toInstance := &accesslogv3.AccessLogFilter{FilterSpecifier: &accesslogv3.AccessLogFilter_HeaderFilter{
		HeaderFilter: &accesslogv3.HeaderFilter{Header: hasHeader(loopHeader, false)},
	}}
	logger := &grpclogv3.HttpGrpcAccessLogConfig{
		CommonConfig: &grpclogv3.CommonGrpcAccessLogConfig{
			LogName: "fairlead", TransportApiVersion: corev3.ApiVersion_V3,
			GrpcService: &corev3.GrpcService{TargetSpecifier: &corev3.GrpcService_EnvoyGrpc_{
				EnvoyGrpc: &corev3.GrpcService_EnvoyGrpc{ClusterName: bootstrap.ServerCluster},
			}},
		},
		AdditionalResponseHeadersToLog:  []string{grpcStatusHeader},
		AdditionalResponseTrailersToLog: []string{grpcStatusHeader},
	}
	return &routerv3.Router{
		UpstreamLogOptions: &routerv3.Router_UpstreamAccessLogOptions{UpstreamLogFlushInterval: durationpb.New(overdueAfter)},
		UpstreamLog: []*accesslogv3.AccessLog{{
			Name: "envoy.access_loggers.http_grpc", ConfigType: &accesslogv3.AccessLog_TypedConfig{TypedConfig: pack(logger)},
			Filter: &accesslogv3.AccessLogFilter{FilterSpecifier: &accesslogv3.AccessLogFilter_AndFilter{
				AndFilter: &accesslogv3.AndFilter{Filters: []*accesslogv3.AccessLogFilter{due, toInstance}},
			}},
		}},
	}
}

// StreamAccessLogs receives the attempts that one Envoy worker logs; see loggingRouter.
func (s *Server) StreamAccessLogs(st logservicev3.AccessLogService_StreamAccessLogsServer) error {
	// Entries are decoded one at a time, which bounds memory and lets a malformed one be skipped.
	receive := func() ([]byte, error) {
		var m emptypb.Empty
		err := st.RecvMsg(&m)
		return m.ProtoReflect().GetUnknown(), err
	}
	batch, n, release, err := open(st.Context(), s, func() ([]byte, *corev3.Node, error) {
		batch, err := receive()
		return batch, nodeOfBatch(batch), err
	})
	if err != nil {
		return err
	}
	defer release()
	log := attemptLog{server: s, node: n, endpoints: map[string]*serviceEndpoints{}}
	defer log.close()
	limiter := rate.NewLimiter(entriesPerSecond, entriesPerSecond)
	for err == nil {
		const batchCost = 10
		cost := batchCost + log.report(batch) + len(batch)>>10
		if err = limiter.WaitN(st.Context(), min(cost, entriesPerSecond)); err == nil {
			batch, err = receive()
		}
	}
	if errors.Is(err, io.EOF) {
		return st.SendAndClose(&logservicev3.StreamAccessLogsResponse{})
	}
	return err
}

// nodeOfBatch returns the node in an encoded StreamAccessLogsMessage, or nil.
func nodeOfBatch(batch []byte) *corev3.Node {
	const identifierField = 1
	for encoded := range messageFields(batch, identifierField) {
		if id := new(logservicev3.StreamAccessLogsMessage_Identifier); proto.Unmarshal(encoded, id) == nil {
			return id.GetNode()
		}
	}
	return nil
}

// attemptLog is the state of one access log stream. It is used by one goroutine.
type attemptLog struct {
	server    *Server
	node      *node
	endpoints map[string]*serviceEndpoints // acquired from the server's cache
}

func (l *attemptLog) close() {
	for service := range l.endpoints {
		l.server.endpoints.Release(service)
	}
}

// report passes the outcomes in an encoded StreamAccessLogsMessage to the hub and to the client's own
// penalties, and returns the number of entries in it.
func (l *attemptLog) report(batch []byte) (entries int) {
	const httpLogsField, entryField = 2, 1
	var loads []downstream.Load
	views := map[string]*view.Service{} // by service
	for list := range messageFields(batch, httpLogsField) {
		for encoded := range messageFields(list, entryField) {
			if entries++; entries > maxBatchEntries || len(encoded) > maxEntryBytes {
				continue
			}
			if load, ok := l.decode(encoded, views); ok {
				loads = append(loads, load)
			}
		}
	}
	var avoided []downstream.Load
	for _, v := range views {
		if v != nil {
			byRule, _ := l.server.adjust(l.node, v)
			avoided = append(avoided, byRule[""].avoided(v)...) // it still uses the others for other rules
		}
	}
	if l.node.identity.Anonymous {
		loads = nil
	}
	if len(loads) > 0 {
		l.server.cfg.Hub.Report(l.node.identity, l.node.zone, append(loads, avoided...))
	}
	l.server.metrics.logEntries.WithLabelValues("accepted").Add(float64(len(loads)))
	l.server.metrics.logEntries.WithLabelValues("ignored").Add(float64(entries - len(loads)))
	return entries
}

// decode returns the outcome in an encoded entry, if it has one and concerns an instance that the client
// may call. It also records it for the client's penalties. views caches the hub's views.
func (l *attemptLog) decode(encoded []byte, views map[string]*view.Service) (load downstream.Load, ok bool) {
	entry := new(logdatav3.HTTPAccessLogEntry)
	if proto.Unmarshal(encoded, entry) != nil {
		return load, false
	}
	cluster := entry.GetCommonProperties().GetUpstreamCluster()
	t, _ := parseCluster(cluster)
	if !l.node.logs(t) {
		return load, false
	}
	v, cached := views[t.service]
	if !cached {
		v = l.server.cfg.Hub.View(l.node.identity, t.service)
		views[t.service] = v
	}
	if v == nil {
		return load, false
	}
	if l.endpoints[v.Name] == nil {
		l.endpoints[v.Name] = l.server.endpoints.Acquire(v.Name, 0)
	}
	e := l.endpoints[v.Name].instanceAt(v, t, cluster, parseAddress(entry.GetCommonProperties().GetUpstreamRemoteAddress()))
	load = outcomeOf(entry, &v.Attributes)
	if e == nil || load == (downstream.Load{}) {
		return load, false
	}
	load.Service, load.Revision, load.Instance, load.Route = v.Name, e.Revision, e.ID, t.rule
	// A late success has been recorded as overdue, and must not look like a recovery.
	if load.OK == 0 || entry.GetCommonProperties().GetTimeToFirstUpstreamRxByte().AsDuration() < overdueAfter {
		l.node.proxy.record(v, &load)
	}
	return load, true
}

// parseAddress returns the zero value unless a has an IP address and a port.
func parseAddress(a *corev3.Address) netip.AddrPort {
	ip, err := netip.ParseAddr(a.GetSocketAddress().GetAddress())
	port := a.GetSocketAddress().GetPortValue()
	if err != nil || port != uint32(uint16(port)) {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(ip, uint16(port))
}

// outcomeOf returns the counts and latency of a logged attempt. The result is zero if the entry is no
// evidence about the instance.
func outcomeOf(entry *logdatav3.HTTPAccessLogEntry, service *view.Attributes) (load downstream.Load) {
	c := entry.GetCommonProperties()
	status := int(entry.GetResponse().GetResponseCode().GetValue())
	// waited returns the time from the end of the request until the attempt had the given age. It is zero
	// if the client was still sending.
	sent := c.GetTimeToLastUpstreamTxByte()
	waited := func(age time.Duration) time.Duration {
		if sent.AsDuration() <= 0 || age <= sent.AsDuration() {
			return 0
		}
		return age - sent.AsDuration()
	}
	// Both entries of an attempt yield the same value, so no state is needed to count its latency once.
	canBeOverdue := waited(overdueAfter) >= overdueAfter/2
	if c.GetAccessLogType() == logdatav3.AccessLogType_UpstreamPeriodic && status == 0 && canBeOverdue {
		return downstream.Load{Latency: waited(overdueAfter), Overdue: true}
	}
	if c.GetAccessLogType() != logdatav3.AccessLogType_UpstreamEnd {
		return load
	}

	age := c.GetTimeToFirstUpstreamRxByte().AsDuration()
	if status == 0 {
		age = c.GetDuration().AsDuration()
	}
	latency := waited(age)
	if canBeOverdue && age >= overdueAfter {
		latency = 0
	}
	code, isGRPC := grpcStatus(entry.GetResponse())
	switch {
	case interrupted(entry), status != 0 && service.FailureCodes.HTTPFailure(status), isGRPC && service.FailureCodes.GRPCFailure(code):
		load.Failed, load.Refused = 1, refused(c)
	case status == 0: // the client gave up, so the latency is at least the time that it waited
		if latency >= service.Slow.Floor() {
			load.Latency, load.Overdue = latency, true
		}
	case codes.Code(code) == codes.Canceled:
	case outcome.IsClientError(status, code):
		load.OK, load.ClientError = 1, true
	default:
		load.OK, load.Latency = 1, latency
	}
	return load
}

// interrupted reports whether the instance, or the connection to it, failed before the response was
// complete. Either side may end an upgraded connection.
func interrupted(entry *logdatav3.HTTPAccessLogEntry) bool {
	c := entry.GetCommonProperties()
	if c.GetTimeToLastUpstreamRxByte() != nil || entry.GetResponse().GetResponseCode().GetValue() == http.StatusSwitchingProtocols {
		return false
	}
	f := c.GetResponseFlags()
	return f.GetUpstreamConnectionFailure() || f.GetUpstreamConnectionTermination() || f.GetUpstreamRemoteReset() ||
		f.GetUpstreamProtocolError() || f.GetUpstreamRequestTimeout()
}

// refused reports whether the connection was refused. Envoy states that only in words or as an errno.
func refused(c *logdatav3.AccessLogCommon) bool {
	reason := c.GetUpstreamTransportFailureReason()
	return c.GetResponseFlags().GetUpstreamConnectionFailure() && (strings.HasSuffix(reason, "refused") || strings.HasSuffix(reason, "111"))
}

// grpcStatus returns the status in a response's trailers or, if the response has only headers, in those.
func grpcStatus(r *logdatav3.HTTPResponseProperties) (code uint32, ok bool) {
	text, ok := r.GetResponseTrailers()[grpcStatusHeader]
	if !ok {
		if text, ok = r.GetResponseHeaders()[grpcStatusHeader]; !ok {
			return 0, false
		}
	}
	n, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		return uint32(codes.Unknown), true
	}
	return uint32(n), true
}
