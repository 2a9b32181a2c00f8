package api

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
)

var (
	viewsAll      = rbac.Grant{Role: rbac.Viewer}
	viewsPayments = rbac.Grant{Role: rbac.Viewer, Services: []string{"pay-*"}}
)

// overviewAs returns a client whose calls are authorized as those of a user with the grants.
func (w *fixture) overviewAs(grants ...rbac.Grant) fairleadv1connect.OverviewAPIServiceClient {
	server := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		w.ServeHTTP(rw, r.WithContext(asUser(r.Context(), grants...)))
	}))
	w.t.Cleanup(server.Close)
	return fairleadv1connect.NewOverviewAPIServiceClient(server.Client(), server.URL)
}

func TestListChanges_SaysWhatItOmits(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	start := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	hour := func(n int) time.Time { return start.Add(time.Duration(n) * time.Hour) }
	store := func(name, author string, hours ...int) {
		d := service.Desired{Service: name}
		for _, n := range hours {
			d = d.Next(service.ChangeScale, service.Author{By: author, At: hour(n)})
		}
		w.put(service.KindDesired.Name, name, d)
	}
	store("pay-api", "Ann", 1, 30)
	var often []int
	for n := range service.MaxChanges + 2 {
		often = append(often, 2+n) // the second is forgotten, and the first stays as the last release
	}
	store("shop", "bob", often...)

	for name, tc := range map[string]struct {
		grant   rbac.Grant
		request *pb.ListChangesRequest
		want    string
	}{
		"limit":              {viewsAll, &pb.ListChangesRequest{Limit: 2}, "[pay-api/2 shop/22], 21 omitted, incomplete [shop]"},
		"remembered period":  {viewsAll, &pb.ListChangesRequest{Since: timestamppb.New(hour(23))}, "[pay-api/2 shop/22], 0 omitted, incomplete []"},
		"may reach a gap":    {viewsAll, &pb.ListChangesRequest{Since: timestamppb.New(hour(4)), Limit: 1}, "[pay-api/2], 20 omitted, incomplete [shop]"},
		"author in any case": {viewsAll, &pb.ListChangesRequest{Search: "aNN"}, "[pay-api/2 pay-api/1], 0 omitted, incomplete [shop]"},
		"scope":              {viewsPayments, &pb.ListChangesRequest{}, "[pay-api/2 pay-api/1], 0 omitted, incomplete []"},
	} {
		list, err := w.overviewAs(tc.grant).ListChanges(w.ctx, tc.request)
		names := wire.MapSlice(list.GetChanges(), func(c *pb.WorkloadChange) string {
			return fmt.Sprint(c.GetWorkload(), "/", c.GetChange().GetGeneration())
		})
		if got := fmt.Sprintf("%v, %d omitted, incomplete %v", names, list.GetOmitted(), list.GetIncomplete()); err != nil || got != tc.want {
			t.Errorf("%s: got %s, %v; want %s", name, got, err, tc.want)
		}
	}
	if _, err := w.overviewAs(viewsAll).ListChanges(w.ctx, &pb.ListChangesRequest{Limit: -1}); connect.CodeOf(err) != connect.CodeInvalidArgument {
		t.Errorf("a negative limit: error = %v, want Invalid", err)
	}
}

// callGraph attributes the calls of service/NAME to the workload NAME.
type callGraph struct {
	*fakeDiscovery
	all []outcome.RecentCalls
}

func (g callGraph) Calls(workload string) (incoming, outgoing []outcome.RecentCalls) {
	for _, c := range g.all {
		if c.Service == workload {
			incoming = append(incoming, c)
		}
		if c.Caller.String() == "service/"+workload {
			outgoing = append(outgoing, c)
		}
	}
	return incoming, outgoing
}

func TestListCalls_CountsEachCallOnceAndAdmitsHiddenOnes(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	for _, name := range []string{"shop", "pay-api", "pay-db"} {
		w.mustDeploy(&pb.DeployRequest{Service: name})
	}
	w.configure(func(c *Config) {
		c.Diagnostics = callGraph{&fakeDiscovery{}, []outcome.RecentCalls{
			calls("gateway/a", "shop", 5, 0, 0), calls("gateway/b", "shop", 4, 0, 0), calls("service/shop", "pay-api", 3, 0, 0),
			calls("service/pay-api", "pay-db", 2, 1, 0), calls("caller/batch", "pay-db", 1, 0, 0), calls("caller/denied", "shop", 0, 0, 7),
		}}
	})
	for _, tc := range []struct {
		grant rbac.Grant
		want  string
	}{
		{viewsAll, "[pay-api>pay-db 2 gateway/*>shop 9 shop>pay-api 3 caller/batch>pay-db 1], hidden false"},
		{viewsPayments, "[pay-api>pay-db 2], hidden true"},
	} {
		list, err := w.overviewAs(tc.grant).ListCalls(w.ctx, &pb.ListCallsRequest{})
		edges := wire.MapSlice(list.GetCalls(), func(c *pb.CallEdge) string {
			if c.GetCallerIsWorkload() == strings.Contains(c.GetCaller(), "/") {
				t.Errorf("%v has the wrong kind of caller", c)
			}
			return fmt.Sprint(c.GetCaller(), ">", c.GetCallee(), " ", c.GetRequestsPerSecond())
		})
		if got := fmt.Sprintf("%v, hidden %v", edges, list.GetHidden()); err != nil || got != tc.want {
			t.Errorf("%s: got %s, %v; want %s", tc.grant, got, err, tc.want)
		}
	}
	own := w.api.deps.withCalls(asUser(w.ctx, viewsPayments), &pb.ExplainServiceResponse{Service: "pay-api"}, false)
	if len(own.GetCallers()) > 0 || !own.GetCallersHidden() || own.GetCalleesHidden() {
		t.Errorf("explanation = %v; want only its callers to be hidden", own)
	}
}

func TestListCertificates_JudgesEachGatewaysCopy(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	valid := routing.HostCertificate{Service: "pay-api", Host: "pay.example", ACME: true, NotAfter: time.Now().AddDate(0, 2, 0)}
	expired := routing.HostCertificate{Service: "shop", Host: "shop.example", NotAfter: time.Now().Add(-time.Hour)}
	w.gateways = []routing.GatewayState{
		{Name: "b", HTTPS: &routing.HTTPSReport{Certificates: []routing.HostCertificate{valid}}},
		{Name: "a", Connected: true, HTTPS: &routing.HTTPSReport{Certificates: []routing.HostCertificate{expired, valid}}},
		{Name: "plain", Connected: true},
	}
	all := []string{"pay.example a CertificateReady false", "pay.example b  false", "shop.example a CertificateExpired true"}
	for _, tc := range []struct {
		grant rbac.Grant
		want  []string
	}{{viewsAll, all}, {viewsPayments, all[:2]}} {
		list, err := w.overviewAs(tc.grant).ListCertificates(w.ctx, &pb.ListCertificatesRequest{})
		got := wire.MapSlice(list.GetCertificates(), func(c *pb.GatewayCertificate) string {
			return fmt.Sprintf("%s %s %s %v", c.GetHostName(), c.GetGateway(), c.GetCondition().GetReason(), c.GetNeedsAttention())
		})
		if err != nil || !slices.Equal(got, tc.want) {
			t.Errorf("%s: got %q, %v; want %q", tc.grant, got, err, tc.want)
		}
	}
}

func TestListHostInstances_HasTasksAndAddsUpToTheHostsUsage(t *testing.T) {
	t.Parallel()
	w, usage := newFixture(t, memory.Open(memory.Options{})), &pb.ResourceUsage{MilliCpu: 5, MemoryBytes: 7}
	w.configure(func(c *Config) { c.Usage = fixedUsage{usage} })
	w.put(service.KindHost.Name, "h1", fleet.Host{Name: "h1"})
	w.hosts = []fleet.HostState{{
		Name: "h1", Connected: true,
		Instances: []*fleet.Instance{{ID: "i1", Service: "web", Host: "h1", State: fleet.InstanceLive}},
		Tasks:     []*fleet.Instance{{ID: "t1", Service: "report", Host: "h1", State: fleet.InstanceLive}},
	}}
	list, err := w.overviewAs(viewsAll).ListHostInstances(w.ctx, &pb.ListHostInstancesRequest{Host: "h1"})
	got := wire.MapSlice(list.GetInstances(), func(i *pb.HostInstance) string {
		return fmt.Sprint(i.GetWorkload(), " ", i.GetTask(), i.GetStatus().GetUsage().GetMilliCpu())
	})
	if want := []string{"report true 5", "web false 5"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("instances = %q, %v; want %q", got, err, want)
	}
	hosts, err := w.admin.ListHosts(w.ctx, &pb.ListHostsRequest{})
	if want := (&pb.ResourceUsage{MilliCpu: 10, MemoryBytes: 14}); err != nil || !proto.Equal(hosts.GetHosts()[0].GetUsage(), want) {
		t.Errorf("hosts = %v, %v; want the usage %v", hosts, err, want)
	}
	if _, err := w.overviewAs(viewsAll).ListHostInstances(w.ctx, &pb.ListHostInstancesRequest{Host: "h2"}); connect.CodeOf(err) != connect.CodeNotFound {
		t.Errorf("an unknown host: error = %v, want NotFound", err)
	}
}

func TestListPermissions_FollowsNamesAndOwners(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	w.setOwner("index", "search")
	client := w.overviewAs(viewsAll, rbac.Grant{Role: rbac.Deployer, Services: []string{"pay-*"}, Owners: []string{"search"}})
	for workload, want := range map[string]bool{"pay-api": true, "index": true, "shop": false, "": false, "Not/../valid": false} {
		list, err := client.ListPermissions(w.ctx, &pb.ListPermissionsRequest{Workload: workload})
		has := func(p rbac.Permission) bool { return slices.Contains(list.GetPermissions(), string(p)) }
		if err != nil || has(rbac.DeployServices) != want || !has(rbac.ReadServices) || has(rbac.OperateServices) {
			t.Errorf("%q: got %v, %v; want to read it, and services.deploy to be %v", workload, list, err, want)
		}
	}
}

func TestRollout_OmitsAComparisonThatDidNotEndIt(t *testing.T) {
	t.Parallel()
	for reason, want := range map[alert.Reason]uint64{"ErrorRateRegression": 40, service.ReasonAborted: 0, alert.Reason(service.FailureRelease): 0} {
		var r service.RolloutStatus
		r.Revision, r.Phase, r.Reason = "web-00002", service.PhaseRolledBack, reason
		r.Analysis = canary.Result{Revision: canary.Summary{Requests: 40}}
		if got := workloadpb.RolloutProto(r).GetRevisionSample().GetRequests(); got != want {
			t.Errorf("%s: the sample has %d requests, want %d", reason, got, want)
		}
	}
}
