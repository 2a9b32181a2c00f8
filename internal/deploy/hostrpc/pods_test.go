package hostrpc_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"k8s.io/client-go/rest"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/hostrpc"
	"github.com/fairlead-platform/fairlead/internal/host"
	"github.com/fairlead-platform/fairlead/internal/host/kube"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// deniesTeam is an empty Kubernetes API server that denies access to the namespace team.
func deniesTeam(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	lists := map[string]string{"pods": "PodList", "secrets": "SecretList", "persistentvolumeclaims": "PersistentVolumeClaimList"}
	switch {
	case strings.Contains(r.URL.Path, "/team/"):
		w.WriteHeader(http.StatusForbidden)
		fmt.Fprint(w, `{"apiVersion": "v1", "kind": "Status", "status": "Failure", "reason": "Forbidden", "code": 403,
			"message": "User \"runtime\" cannot list resources in the namespace \"team\""}`)
	case r.URL.Query().Has("watch"):
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	case lists[path.Base(r.URL.Path)] != "":
		fmt.Fprintf(w, `{"apiVersion": "v1", "kind": %q}`, lists[path.Base(r.URL.Path)])
	default:
		fmt.Fprint(w, `{"apiVersion": "policy/v1", "kind": "PodDisruptionBudgetList"}`)
	}
}

func TestRuntime_WithoutStateKeepsThePodsOfADeniedNamespace(t *testing.T) {
	for _, mtls := range []bool{false, true} {
		t.Run(fmt.Sprint("mtls=", mtls), func(t *testing.T) {
			api, pod := httptest.NewServer(http.HandlerFunc(deniesTeam)), httptest.NewServer(http.NotFoundHandler())
			defer api.Close()
			defer pod.Close()
			a := workload.Assignment{Slot: "web-00001.0", Service: "web", Revision: "web-00001", RevisionUID: "uid", Template: workload.Template{
				Runtime: "k", MTLS: mtls, Kubernetes: workload.KubernetesSettings{Namespace: "team"},
			}}
			p := newFixture(t, nil, func(c *hostrpc.Config) {
				c.Signer = nil // a token for pods does not allow loopback addresses
				c.AssignmentOf = func(i fleet.Instance) (workload.Assignment, bool) { return a, i.Slot == a.Slot }
			})
			cfg := hostConfig("k", p.dir, p.addr)
			report := func(id, slot, state string) *pb.InstanceReport {
				r := &pb.InstanceReport{
					Id: id, Slot: slot, Service: a.Service, Revision: a.Revision, RevisionUid: a.RevisionUID, State: state,
					Address: pod.Listener.Addr().String(), Pod: "team/" + id, Node: "n1",
				}
				if mtls {
					r.Address, r.PodAddress = net.JoinHostPort("127.0.0.2", "20000"), r.GetAddress()
				}
				return r
			}
			want := report("kept", a.Slot, "live")
			p.reportOnce(t, cfg, want, report("leaving", a.Slot, "draining"), report("removed", "web-00001.1", "live"))

			cfg.Kubernetes = &kube.Config{REST: &rest.Config{Host: api.URL}, ClusterID: "c", Allow: kube.Policy{Namespaces: []string{"apps", "team"}}}
			h, err := host.New(cfg)
			if err != nil {
				t.Fatal(err)
			}
			ctx, stop := context.WithCancel(t.Context())
			done := make(chan error, 1)
			go func() { done <- h.Run(ctx) }()
			defer func() { stop(); <-done }()
			first := p.await(t, "the new runtime has reported", func(st fleet.HostState) bool { return st.FullReports == 2 })
			if len(first.Instances) != 1 || !slices.Equal(first.DeniedNamespaces, []string{"team"}) {
				t.Fatalf("state = %+v, want one instance, and the namespace", first)
			}
			if i := first.Instances[0]; i.ID != want.GetId() || i.Address != want.GetAddress() || i.PodAddress != want.GetPodAddress() || i.Node != "n1" {
				t.Errorf("instance = %+v, want %v", i, want)
			}
			p.await(t, "the pod is live", func(st fleet.HostState) bool {
				return len(st.Instances) == 1 && st.Instances[0].State == fleet.InstanceLive
			})
		})
	}
}

// reportOnce plays a runtime that reports instances, and then crashes.
func (p *fixture) reportOnce(t *testing.T, cfg host.Config, instances ...*pb.InstanceReport) {
	t.Helper()
	conn, err := grpc.NewClient(p.addr, cfg.DialControl...)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	stream, err := pb.NewHostControlServiceClient(conn).Attach(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range []*pb.AttachRequest{
		{Message: &pb.AttachRequest_Hello{Hello: &pb.HostHello{Name: cfg.Name, Zone: cfg.Zone, Session: "old", Kubernetes: true}}},
		{Message: &pb.AttachRequest_Report{Report: &pb.HostReport{Full: true, Instances: instances}}},
	} {
		if err := stream.Send(m); err != nil {
			t.Fatal(err)
		}
	}
	p.await(t, "the old runtime has reported", func(st fleet.HostState) bool { return len(st.Instances) == len(instances) })
}
