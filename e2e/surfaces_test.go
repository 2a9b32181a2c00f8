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

// said is a view in the words of the resolve API.
func said(v *view.Service) *pb.ResolveResponse {
	m := &pb.ResolveResponse{
		Service: v.Name, Version: fmt.Sprintf("%d/%d", v.Version.Epoch, v.Version.Counter), Incarnation: v.Version.Incarnation,
		Deleted: v.Deleted, Empty: v.Empty, AllowedCallers: v.Callers, AnyZone: v.AnyZone,
	}
	for _, e := range v.Endpoints {
		m.Endpoints = append(m.Endpoints, &pb.ResolvedEndpoint{
			Instance: e.ID, Address: e.Address, Zone: e.Zone, Revision: e.Revision, Weight: uint32(e.Weight), Verdict: string(e.Verdict), HealthUnknown: e.HealthUnknown,
		})
	}
	for _, k := range v.Zones {
		m.Zones = append(m.Zones, &pb.ZoneStatus{Group: k.Group, Zone: k.Zone, DegradedConfidence: k.DegradedConfidence, Counted: uint32(k.Counted), InRotation: uint32(k.InRotation)})
	}
	for _, s := range v.Shares {
		m.Shares = append(m.Shares, &pb.RouteShare{Percent: uint32(s.Percent), Revisions: s.Revisions})
	}
	for _, t := range v.Tags {
		m.Tags = append(m.Tags, &pb.RouteTag{Name: t.Name, Revisions: t.Revisions})
	}
	return m
}

// ask is what a surface answers, but for where it has that from and since when.
type ask func() (*pb.ResolveResponse, error)

func (a ask) answer(t *testing.T) *pb.ResolveResponse {
	t.Helper()
	m, err := a()
	if err != nil {
		t.Fatal(err)
	}
	m.Source, m.Connected, m.Age = "", false, nil
	return m
}

// fromJSON reads what a surface wrote.
func fromJSON(text []byte, err error) (*pb.ResolveResponse, error) {
	m := &pb.ResolveResponse{}
	if err == nil {
		err = protojson.Unmarshal(text, m)
	}
	return m, err
}

// TestEverySurfaceSaysTheSameOfOneView of a service whose traffic is divided, with
// a tag and an instance that is out.
func TestEverySurfaceSaysTheSameOfOneView(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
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
	surfaces := map[string]ask{
		"the resolve API": func() (*pb.ResolveResponse, error) {
			return fromJSON([]byte(f.must("resolve", "hello", "-o", "json").stdout), nil)
		},
		"an agent by HTTP": func() (*pb.ResolveResponse, error) { return fromJSON(byHTTP.get("/v1/resolve/hello?wait=1s")) },
		"an agent by gRPC": func() (*pb.ResolveResponse, error) {
			return byGRPC.Resolve(t.Context(), &pb.ResolveRequest{Service: "hello", Wait: durationpb.New(time.Second)})
		},
	}

	ill := f.status("hello").Instances[0]
	if err := syscall.Kill(ill.Pid, syscall.SIGUSR2); err != nil { // it closes its port, and lives on
		t.Fatal(err)
	}
	var held *view.Service
	got := map[string]*pb.ResolveResponse{}
	eventually(t, "one of six is out, and all have the view that says so", func() bool {
		now, err := r.Resolve("hello")
		if held = now.View; err != nil || held == nil {
			return false
		}
		for name, surface := range surfaces {
			if got[name] = surface.answer(t); got[name].GetVersion() != said(held).GetVersion() {
				return false
			}
		}
		out, _ := held.Endpoint(ill.ID)
		return len(held.Endpoints) == 6 && held.InRotation() == 5 && !out.InRotation()
	})

	if len(held.Shares) != 2 || len(held.Tags) != 1 {
		t.Errorf("the view tells the shares %v and the tags %v", held.Shares, held.Tags)
	}
	for name, m := range got {
		if d := cmp.Diff(said(held), m, protocmp.Transform()); d != "" {
			t.Errorf("%s differs from package resolver:\n%s", name, d)
		}
	}
}
