package xds_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	logdatav3 "github.com/envoyproxy/go-control-plane/envoy/data/accesslog/v3"
	logservicev3 "github.com/envoyproxy/go-control-plane/envoy/service/accesslog/v3"
	loadstatsv3 "github.com/envoyproxy/go-control-plane/envoy/service/load_stats/v3"
	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/testing/protocmp"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/view"
)

func port80(ip string) *corev3.Address {
	return &corev3.Address{Address: &corev3.Address_SocketAddress{SocketAddress: &corev3.SocketAddress{
		Address: ip, PortSpecifier: &corev3.SocketAddress_PortValue{PortValue: 80},
	}}}
}

// logEntry returns an entry for an attempt at 127.0.0.2 in cluster "a", which ended unless common says
// otherwise. common and response hold JSON fields.
func logEntry(t *testing.T, common, response string) *logdatav3.HTTPAccessLogEntry {
	entry := &logdatav3.HTTPAccessLogEntry{CommonProperties: &logdatav3.AccessLogCommon{
		UpstreamCluster: "a", UpstreamRemoteAddress: port80("127.0.0.2"), AccessLogType: logdatav3.AccessLogType_UpstreamEnd,
	}}
	fields := new(logdatav3.HTTPAccessLogEntry)
	if err := protojson.Unmarshal([]byte(`{"commonProperties":{`+common+`},"response":{`+response+`}}`), fields); err != nil {
		t.Fatal(err)
	}
	proto.Merge(entry, fields)
	return entry
}

// sendLog sends one batch on a new stream, and returns the status with which the stream ends.
func (c *cluster) sendLog(server string, node *corev3.Node, entries ...*logdatav3.HTTPAccessLogEntry) error {
	stream, err := logservicev3.NewAccessLogServiceClient(c.dial(server)).StreamAccessLogs(c.t.Context())
	if err != nil {
		return err
	}
	stream.Send(&logservicev3.StreamAccessLogsMessage{
		Identifier: &logservicev3.StreamAccessLogsMessage_Identifier{Node: node},
		LogEntries: &logservicev3.StreamAccessLogsMessage_HttpLogs{HttpLogs: &logservicev3.StreamAccessLogsMessage_HTTPAccessLogEntries{LogEntry: entries}},
	})
	_, err = stream.CloseAndRecv()
	return err
}

// takeReports waits for the agent's next reports, and returns their contents.
func (c *cluster) takeReports() (rows []*pb.InstanceOutcomes, loads []*pb.RevisionLoad) {
	time.Sleep(3 * time.Second)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.reports {
		rows, loads = append(rows, m.GetRows()...), append(loads, m.GetLoads()...)
	}
	c.reports = nil
	return rows, loads
}

func histogramOf(latency time.Duration) []uint64 {
	var r outcome.Recorder
	r.Record(latency, 0)
	_, h := r.Flush()
	return h
}

func TestAccessLog_ClassifiesAttempts(t *testing.T) {
	const (
		sent     = `"timeToLastUpstreamTxByte":"0.001s",`
		answered = sent + `"timeToFirstUpstreamRxByte":"0.101s","duration":"60s"`
		periodic = `"accessLogType":"UpstreamPeriodic"`
		reset    = `"responseFlags":{"upstreamRemoteReset":true}`
		ok       = `"responseCode":200`
	)
	custom := view.FailureCodes{HTTP: []uint32{404}, GRPC: []uint32{5}}
	failure := &pb.InstanceOutcomes{Failed: 1}
	rejected := &pb.InstanceOutcomes{Ok: 1, ClientErrors: 1}
	success := func(latency time.Duration) *pb.InstanceOutcomes {
		return &pb.InstanceOutcomes{Ok: 1, Latency: histogramOf(latency)}
	}
	overdue := func(age time.Duration) *pb.InstanceOutcomes {
		return &pb.InstanceOutcomes{Overdue: 1, Latency: histogramOf(age)}
	}
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		startEnvoy(c, true, t.TempDir())
		for _, tt := range []struct {
			name, common, response string
			codes                  view.FailureCodes
			want                   *pb.InstanceOutcomes
		}{
			{name: "long response", common: answered, response: ok, want: success(100 * time.Millisecond)},
			{name: "tag", common: answered + `,"upstreamCluster":"canary---a"`, response: ok, want: success(100 * time.Millisecond)},
			{name: "long upload", common: `"timeToLastUpstreamTxByte":"30s","timeToFirstUpstreamRxByte":"30.1s"`, response: ok, want: success(100 * time.Millisecond)},
			{name: "two-way stream", common: `"timeToLastUpstreamTxByte":"30s","timeToFirstUpstreamRxByte":"2s"`, response: ok, want: success(0)},
			{name: "429", common: answered, response: `"responseCode":429`, want: failure},
			{name: "404", common: answered, response: `"responseCode":404`, want: rejected},
			{name: "gRPC unimplemented", common: answered, response: ok + `,"responseHeaders":{"grpc-status":"12"}`, want: rejected},
			{name: "listed 404", common: answered, response: `"responseCode":404`, codes: custom, want: failure},
			{name: "unlisted 500", common: answered, response: `"responseCode":500`, codes: custom, want: rejected},
			{name: "gRPC trailer", common: answered, response: ok + `,"responseTrailers":{"grpc-status":"8"}`, want: failure},
			{name: "listed gRPC header", common: answered, response: ok + `,"responseHeaders":{"grpc-status":"5"}`, codes: custom, want: failure},
			{name: "gRPC canceled", common: answered, response: ok + `,"responseTrailers":{"grpc-status":"1"}`},
			{name: "refused", common: `"responseFlags":{"upstreamConnectionFailure":true}`, codes: custom, want: failure},
			{name: "truncated", common: answered + "," + reset, response: ok, want: failure},
			{name: "reset after the response", common: `"timeToLastUpstreamRxByte":"1s",` + reset, response: ok, want: success(0)},
			{name: "WebSocket closed", common: reset, response: `"responseCode":101`, want: success(0)},
			{name: "abandoned", common: sent + `"duration":"2s"`, want: overdue(2 * time.Second)},
			{name: "abandoned at once", common: sent + `"duration":"0.005s"`},
			{name: "overdue", common: sent + periodic, want: overdue(10 * time.Second)},
			{name: "overdue, then answered", common: sent + `"timeToFirstUpstreamRxByte":"12s"`, response: ok, want: success(0)},
			{name: "overdue, then abandoned", common: sent + `"duration":"12s"`},
			{name: "open upload", common: periodic},
			{name: "open response", common: answered + "," + periodic, response: ok},
			{name: "negative times", common: `"timeToLastUpstreamTxByte":"-9s","timeToFirstUpstreamRxByte":"1s"`, response: ok, want: success(0)},
			{name: "listener's log", common: answered + `,"accessLogType":"DownstreamEnd"`, response: ok},
			{name: "unknown address", common: answered + `,"upstreamRemoteAddress":{"socketAddress":{"portValue":65616}}`, response: ok},
		} {
			c.publish("a", view.Attributes{FailureCodes: tt.codes}, endpoint(1), endpoint(2))
			if err := c.sendLog("agent", newNode("web-token", "a"), logEntry(t, tt.common, tt.response)); err != nil {
				t.Fatal(err)
			}
			var want []*pb.InstanceOutcomes
			if tt.want != nil {
				tt.want.Instance, want = "i2", append(want, tt.want)
			}
			got, _ := c.takeReports()
			if diff := cmp.Diff(want, got, protocmp.Transform()); diff != "" {
				t.Errorf("%s (-want +got):\n%s", tt.name, diff)
			}
		}
	})
}

func TestAccessLog_AcceptsOnlyPermittedEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		startEnvoy(c, true, t.TempDir())
		c.publish("a", view.Attributes{Callers: []string{"agent/m1/web", "agent/m1/anonymous"}}, endpoint(2))
		one := []*logdatav3.HTTPAccessLogEntry{logEntry(t, "", `"responseCode":500`)}
		huge := logEntry(t, "", `"responseCode":500`)
		huge.Request = &logdatav3.HTTPRequestProperties{Path: string(make([]byte, 1<<20))}
		for _, tt := range []struct {
			name    string
			node    *corev3.Node
			entries []*logdatav3.HTTPAccessLogEntry
			code    codes.Code
			failed  uint32
		}{
			{"allowed", newNode("web-token", "a"), one, codes.OK, 1},
			{"denied", newNode("job-token", "a"), one, codes.OK, 0},
			{"anonymous", newNode("", "a"), one, codes.OK, 0},
			{"service that load reports cover", newNode("web-token", "b"), one, codes.OK, 0},
			{"wrong token", newNode("wrong", "a"), one, codes.Unauthenticated, 0},
			{"no node", nil, one, codes.InvalidArgument, 0},
			{"huge entry", newNode("web-token", "a"), append(one, huge), codes.OK, 1},
			{"huge batch", newNode("web-token", "a"), slices.Repeat(one, 5000), codes.OK, 4096},
		} {
			if err := c.sendLog("agent", tt.node, tt.entries...); status.Code(err) != tt.code {
				t.Errorf("%s: the stream ended with %v, want %s", tt.name, err, tt.code)
			}
			rows, loads := c.takeReports()
			var failed uint32
			for _, r := range rows {
				failed += r.GetFailed()
			}
			if failed != tt.failed || len(loads) > 0 {
				t.Errorf("%s: reported %v and %v, want %d failures", tt.name, rows, loads, tt.failed)
			}
		}
	})
}

func TestAccessLog_LoadReportsDoNotCountRequestsAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		startEnvoy(c, true, t.TempDir())
		stream, err := loadstatsv3.NewLoadReportingServiceClient(c.dial("agent")).StreamLoadStats(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		locality := &corev3.Locality{SubZone: "r1/1000"}
		stream.Send(&loadstatsv3.LoadStatsRequest{Node: newNode("web-token", "a")})
		stream.Send(&loadstatsv3.LoadStatsRequest{ClusterStats: []*endpointv3.ClusterStats{{ClusterName: "a", UpstreamLocalityStats: []*endpointv3.UpstreamLocalityStats{
			{Locality: locality, TotalErrorRequests: 3, TotalRequestsInProgress: 2},
			{Locality: locality, UpstreamEndpointStats: []*endpointv3.UpstreamEndpointStats{{Address: port80("127.0.0.2"), TotalSuccessfulRequests: 7}}},
		}}}})
		rows, loads := c.takeReports()
		if want := (&pb.RevisionLoad{Service: "a", Revision: "r1", InFlight: 2}); len(rows) > 0 || len(loads) == 0 || !proto.Equal(loads[0], want) {
			t.Errorf("reported %v and %v, want only %v", rows, loads, want)
		}
	})
}

func TestAccessLog_ResumesAfterOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		startEnvoy(c, true, t.TempDir())
		entry := logEntry(t, "", `"responseCode":200`)
		c.stop("leader")
		if err := c.sendLog("agent", newNode("web-token", "a"), entry); err != nil {
			t.Errorf("during the outage: %v", err)
		}
		c.startLeader()
		time.Sleep(time.Minute)
		c.takeReports()
		c.sendLog("agent", newNode("web-token", "a"), entry)
		if rows, _ := c.takeReports(); len(rows) != 1 || rows[0].GetOk() != 1 {
			t.Errorf("reported %v after the outage, want one success", rows)
		}
	})
}

func TestUpdates_FailureCodesChangeOnlyTheCluster(t *testing.T) {
	eachVariant(t, func(t *testing.T, c *cluster, delta bool) {
		x := startEnvoy(c, delta, t.TempDir())
		c.publish("a", view.Attributes{FailureCodes: view.FailureCodes{HTTP: []uint32{404}}}, endpoint(1), endpoint(2))
		x.expect("CDS a", "EDS a")
	})
}
