package cli

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/credential"
)

func TestStatus_PrintsGatewayAndHostProblems(t *testing.T) {
	var out bytes.Buffer
	since := timestamppb.New(time.Date(2026, 3, 14, 15, 9, 26, 0, time.Local))
	printStatus(&printer{Writer: &out, format: "table"}, &fairleadv1.GetStatusResponse{
		Service: "shop", Url: "http://shop.localhost/", Generation: 2, ObservedGeneration: 1,
		Routes: &fairleadv1.RoutesStatus{
			Version: "7f/3/11", Gateways: 3, Acknowledged: 1, Behind: []string{"gw-c"}, Queuing: true, QueuingSince: since, Waiting: 14,
			Traffic:     []*fairleadv1.RouteTraffic{{Revision: "shop-00002", Percent: 100}},
			Unreachable: []*fairleadv1.UnreachableGateway{{Name: "gw-b", LastSeenAge: durationpb.New(192 * time.Second)}, {Name: "gw-c"}},
		},
		MissingCredits: []*fairleadv1.StrandedCredits{
			{Gateway: "gw-a", Credits: 3, Total: 200, GatewayConnected: true}, {Gateway: "gw-b", Credits: 30, Total: 200},
		},
		Deployment: &fairleadv1.DeploymentStatus{Kind: "scale", Attempt: 1, State: "done"},
		Instances: []*fairleadv1.InstanceStatus{
			{Id: "i1", Slot: "shop-00001.0", State: "unreachable", Host: "h1", Zone: "a", Detail: "live 40s ago, when host h1 was last seen"},
			{Id: "i2", Slot: "shop-00001.1", State: "live", SlotState: "leaving", Host: "h2", Zone: "a"},
		},
	})
	want := `shop  http://shop.localhost/
generation     2 desired, 1 applied
traffic        -
queuing        since 2026-03-14 15:09:26, 14 requests waiting; see ` + "`fairlead explain shop`" + `
routes         shop-00002 100%  version 11
gateways       1 of 3 up to date; outdated: gw-c; unreachable: gw-b for 3 m 12 s, gw-c since the leader was elected
warning        capacity for 3 of 200 concurrent requests is reserved for gateway gw-a, which is connected to the control plane, but has long requests in flight or does not answer the service's hosts
warning        capacity for 30 of 200 concurrent requests is reserved for gateway gw-b, which is unreachable; if it is permanently down, run: fairlead cluster gateways retire gw-b
last change    scale, attempt 1: done

INSTANCE  SLOT          STATE         PID  RESTARTS  HOST/ZONE  VERDICT  DETAIL
i1        shop-00001.0  unreachable   -    0         h1/a                live 40s ago, when host h1 was last seen
i2        shop-00001.1  live,leaving  -    0         h2/a                
`
	if diff := cmp.Diff(want, out.String()); diff != "" {
		t.Errorf("-want +got\n%s", diff)
	}
}

func TestStatus_OmitsEmptyTables(t *testing.T) {
	var out strings.Builder
	printStatus(&printer{Writer: &out, format: "table"}, &fairleadv1.GetStatusResponse{Service: "shop"})
	if got := out.String(); strings.Contains(got, "INSTANCE") || strings.Contains(got, "REVISION") {
		t.Errorf("status has a table header without rows:\n%s", got)
	}
}

func TestPrintIdentity_OmitsRenewalIfRevoked(t *testing.T) {
	for _, revoked := range []bool{false, true} {
		var out strings.Builder
		p := &printer{Writer: &out, format: "table"}
		err := printIdentity(p, &credential.Dir{}, "creds", revocationStatus{revoked: revoked})
		if err != nil || strings.Contains(out.String(), "identity renew") == revoked {
			t.Errorf("revoked = %v: got %q, %v", revoked, out.String(), err)
		}
	}
}

func TestStatus_DoesNotCreditTrafficToTheOldSideOfAHandover(t *testing.T) {
	for target, wantShare := range map[string]bool{"db-00001": true, "db-00002": false} {
		var out strings.Builder
		printTraffic(&printer{Writer: &out, format: "table"}, &fairleadv1.GetStatusResponse{
			Traffic: []*fairleadv1.TrafficShare{{Revision: "db-00001", Percent: 100}},
			Routes:  &fairleadv1.RoutesStatus{Queuing: true, Traffic: []*fairleadv1.RouteTraffic{{Revision: target, Percent: 100}}},
		})
		if line, _, _ := strings.Cut(out.String(), "\n"); strings.Contains(line, "100%") != wantShare || !strings.Contains(line, target) {
			t.Errorf("queuing for %s: %s", target, line)
		}
	}
}
