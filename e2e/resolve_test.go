//go:build slow

package e2e

import (
	"fmt"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/testing/protocmp"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/resolver"
	"github.com/fairlead-platform/fairlead/view"
)

// toResponse converts a view to the expected resolve API response.
func toResponse(v *view.Service) *pb.ResolveResponse {
	m := &pb.ResolveResponse{
		Service: v.Name, Version: fmt.Sprintf("%d/%d", v.Version.Epoch, v.Version.Counter), Incarnation: v.Version.Incarnation,
		Deleted: v.Deleted, Empty: v.Empty, AllowedCallers: v.Callers, AnyZone: v.AnyZone,
		Protocol: string(v.Protocol), Owner: v.Owner, Labels: v.Labels, Region: v.Version.Region,
	}
	for _, e := range v.Endpoints {
		m.Endpoints = append(m.Endpoints, &pb.ResolvedEndpoint{
			Instance: e.ID, Address: e.Address, Zone: e.Zone, Revision: e.Revision, Weight: uint32(e.Weight), Verdict: string(e.Verdict), HealthUnknown: e.HealthUnknown,
			Region: e.Region, RemovalReason: e.RemovalReason.String(),
		})
	}
	for _, k := range v.Zones {
		m.Zones = append(m.Zones, &pb.ZoneStatus{Group: k.Group, Zone: k.Zone, DegradedConfidence: k.DegradedConfidence, Counted: uint32(k.Counted), InRotation: uint32(k.InRotation)})
	}
	for _, s := range v.Shares {
		m.Shares = append(m.Shares, &pb.RouteShare{Percent: uint32(s.Percent), Revisions: s.Revisions, Baseline: s.Baseline, AssetsOnly: s.AssetsOnly})
	}
	for _, t := range v.Tags {
		m.Tags = append(m.Tags, &pb.RouteTag{Name: t.Name, Revisions: t.Revisions})
	}
	return m
}

// resolveFunc resolves a service through one API. Its call method clears the fields that describe the
// view's source and age.
type resolveFunc func() (*pb.ResolveResponse, error)

func (a resolveFunc) call(t *testing.T) *pb.ResolveResponse {
	t.Helper()
	m, err := a()
	if err != nil {
		t.Fatal(err)
	}
	m.Source, m.Connected, m.Age = "", false, nil
	return m
}

func fromJSON(text []byte, err error) (*pb.ResolveResponse, error) {
	m := &pb.ResolveResponse{}
	if err == nil {
		err = protojson.Unmarshal(text, m)
	}
	return m, err
}

// The view has a traffic split, a tag and an ejected instance.
func TestResolve_AllAPIsReturnSameView(t *testing.T) {
	t.Parallel()
	f := newSmallCluster(t)
	identity, socket := filepath.Join(f.data, "m1"), filepath.Join(f.data, "agent.sock")
	f.must("identity", "caller", "m1", "--out", identity)
	f.must("deploy", "hello", "--instances", "3", "--ready-path", "/", "--", testapp)
	f.must("deploy", "hello", "--env", "A=b")
	f.must("traffic", "hello", "hello-00001=75", "hello-00002=25", "--tag", "canary=hello-00002")
	f.startAgent(identity, socket)
	r, err := resolver.Open(t.Context(), resolver.Config{StateDir: t.TempDir(), Services: []string{"hello"}, Servers: []string{f.api}, IdentityDir: identity})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	conn, err := grpc.NewClient("unix:"+socket, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	byHTTP, byGRPC := newAgentCaller(t, socket, "hello"), pb.NewResolveServiceClient(conn)
	surfaces := map[string]resolveFunc{
		"the resolve API": func() (*pb.ResolveResponse, error) {
			return fromJSON([]byte(f.must("resolve", "hello", "-o", "json").stdout), nil)
		},
		"the agent's HTTP API": func() (*pb.ResolveResponse, error) { return fromJSON(byHTTP.get("/v1/resolve/hello?wait=1s")) },
		"the agent's gRPC API": func() (*pb.ResolveResponse, error) {
			return byGRPC.Resolve(t.Context(), &pb.ResolveRequest{Service: "hello", Wait: durationpb.New(time.Second)})
		},
	}

	failing := f.status("hello").Instances[0]
	if err := syscall.Kill(failing.Pid, syscall.SIGUSR2); err != nil { // closes the listener without exiting
		t.Fatal(err)
	}
	var cached *view.Service
	got := map[string]*pb.ResolveResponse{}
	eventually(t, "all APIs return the view with one of six instances ejected", func() bool {
		now, err := r.Resolve("hello")
		if cached = now.View; err != nil || cached == nil {
			return false
		}
		for name, surface := range surfaces {
			if got[name] = surface.call(t); got[name].GetVersion() != toResponse(cached).GetVersion() {
				return false
			}
		}
		out, _ := cached.Endpoint(failing.ID)
		return len(cached.Endpoints) == 6 && cached.InRotation() == 5 && !out.InRotation()
	})

	if len(cached.Shares) != 2 || len(cached.Tags) != 1 {
		t.Errorf("shares = %v, tags = %v; want 2 shares and 1 tag", cached.Shares, cached.Tags)
	}
	for name, m := range got {
		if d := cmp.Diff(toResponse(cached), m, protocmp.Transform()); d != "" {
			t.Errorf("%s differs from package resolver:\n%s", name, d)
		}
	}
}
