package api

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/preview"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// webOf returns the request for an application with a web service that has a volume, a secret and a host name.
func webOf(application, host, password string) *pb.ApplyResourcesRequest {
	return &pb.ApplyResourcesRequest{
		Secrets: []*pb.SetSecretRequest{{Name: application + "-key", Values: map[string][]byte{"value": []byte(password)}}},
		Deploys: []*pb.DeployRequest{{Service: application + "-web", HostNames: []string{host}, Template: &pb.Template{
			Command: []string{"run"}, Application: application,
			Volumes: []*pb.VolumeMount{{Name: application + "-data", Path: "data"}},
			Secrets: []*pb.SecretRef{{Name: application + "-key", Env: "KEY"}},
		}}},
	}
}

func previewOf(application, label string) *pb.ApplyResourcesRequest {
	name := preview.Name(application, label)
	req := webOf(name, label+".shop.example.com", "for previews")
	req.Set, req.Preview = preview.Set(name), &pb.PreviewSpec{Application: application, Label: label}
	req.Deploys[0].Template.Preview = true
	return req
}

func newShopFixture(t *testing.T) *fixture {
	w := newFixture(t, memory.Open(memory.Options{}))
	w.cluster.Store(&service.ClusterState{Observer: service.ReportsOnly{}})
	w.mustApply(webOf("shop", "shop.example.com", "live password"))
	return w
}

func (w *fixture) mustApply(req *pb.ApplyResourcesRequest) *pb.ApplyResourcesResponse {
	w.t.Helper()
	resp, err := w.resources.ApplyResources(w.ctx, req)
	if err != nil {
		w.t.Fatal(err)
	}
	return resp
}

func (w *fixture) previews() []preview.Record {
	w.t.Helper()
	all, err := records.List(w.ctx, w.st, preview.Kind, "")
	if err != nil {
		w.t.Fatal(err)
	}
	return all
}

func TestPreview_CannotTouchTheLiveApplication(t *testing.T) {
	t.Parallel()
	type request = pb.ApplyResourcesRequest
	template := func(r *request) *pb.Template { return r.Deploys[0].Template }
	settings := func(name string, s *pb.ServiceSettings) []*pb.Resource {
		return []*pb.Resource{{Name: name, Spec: &pb.Resource_Service{Service: s}}}
	}
	w := newShopFixture(t)
	for name, edit := range map[string]func(*request){
		"mounts its volume":    func(r *request) { template(r).Volumes[0].Name, template(r).Volumes[0].ReadOnly = "shop-data", true },
		"reads its secret":     func(r *request) { template(r).Secrets[0].Name = "shop-key" },
		"changes its secret":   func(r *request) { r.Secrets = append(r.Secrets, webOf("shop", "", "new").Secrets...) },
		"copies its secret":    func(r *request) { r.Secrets[0].Values["value"] = []byte("live password") },
		"embeds its secret":    func(r *request) { template(r).Env = map[string]string{"URL": "https://example.com/live password"} },
		"replaces its service": func(r *request) { r.Deploys[0].Service, r.Deploys[0].ExpectedGeneration = "shop-web", 1 },
		"takes its host name":  func(r *request) { r.Deploys[0].HostNames = []string{"shop.example.com/api"} },
		"changes its settings": func(r *request) { r.Resources = settings("shop-web", &pb.ServiceSettings{}) },
		"answers to other name": func(r *request) {
			r.Resources = settings("shop-a-web", &pb.ServiceSettings{Aliases: []string{"db.example"}})
		},
		"opens a port": func(r *request) {
			r.Resources = settings("shop-a-web", &pb.ServiceSettings{Exposure: &pb.Exposure{TcpPort: 5432}})
		},
	} {
		req := previewOf("shop", "a")
		req.Force = true
		edit(req)
		if _, err := w.resources.ApplyResources(w.ctx, req); !errcode.HasReason(errcode.FromConnect(err), preview.ReasonNotIsolated) {
			t.Errorf("a preview that %s: %v", name, err)
		}
	}
	for name, edit := range map[string]func(*request){
		"prunes its set":   func(r *request) { r.Set, r.Prune = "application/shop", true },
		"never expires":    func(r *request) { r.Preview.Ttl = durationpb.New(preview.MaxTTL + time.Hour) },
		"has expired":      func(r *request) { r.Preview.Ttl = durationpb.New(-time.Hour) },
		"has no label":     func(r *request) { r.Preview.Label, r.Set = "", "preview/shop-" },
		"has a wrong name": func(r *request) { r.Preview.Label, r.Set = "a/b", "preview/shop-a/b" },
	} {
		req := previewOf("shop", "a")
		edit(req)
		if _, err := w.resources.ApplyResources(w.ctx, req); errcode.CodeOf(errcode.FromConnect(err)) != errcode.Invalid {
			t.Errorf("a preview that %s: %v", name, err)
		}
	}
	inCommand := previewOf("shop", "a")
	inCommand.Secrets[0].Values["COMPOSE_ARG_2"] = []byte("--password=live password")
	if _, err := w.resources.ApplyResources(w.ctx, inCommand); err == nil || !strings.Contains(err.Error(), "argument 2 of the command") {
		t.Errorf("a preview with the live secret in its command: %v", err)
	}
	if all := w.previews(); len(all) > 0 {
		t.Fatalf("refused requests have stored %v", all)
	}

	req := previewOf("shop", "a")
	req.Secrets[0].Values["value"], req.Preview.SharedValues = []byte("live password"), []string{"shop-a-key/value"}
	template(req).Secrets = append(template(req).Secrets, &pb.SecretRef{Name: "shop-key", Env: "LIVE"})
	req.Preview.SharedSecrets = []string{"shop-key"}
	if got := w.mustApply(req).GetPreview().GetSecrets(); !slices.Equal(got, []string{"shop-a-key"}) {
		t.Errorf("a preview that lists the live secret would delete %v", got)
	}

	later := previewOf("shop", "a").Deploys[0]
	later.ExpectedGeneration, later.Template.Volumes[0] = 1, &pb.VolumeMount{Name: "shop-data", Path: "data", ReadOnly: true}
	if _, err := w.services.Deploy(w.ctx, later); !errcode.HasReason(errcode.FromConnect(err), preview.ReasonNotIsolated) {
		t.Errorf("a later deploy with the live volume: %v", err)
	}
}

func TestPreview_TakesNoNameThatExists(t *testing.T) {
	t.Parallel()
	for name, edit := range map[string]func(*pb.ApplyResourcesRequest){
		"application": func(r *pb.ApplyResourcesRequest) {
			r.Deploys[0].Service, r.Deploys[0].Template.Application = "shop-a-other", "shop-a"
		},
		"workload": func(r *pb.ApplyResourcesRequest) {
			r.Deploys[0].Service, r.Deploys[0].Template.Application = "shop-a-web", ""
		},
		"volume": func(r *pb.ApplyResourcesRequest) { r.Deploys[0].Template.Volumes[0].Name = "shop-a-data" },
		"secret": func(r *pb.ApplyResourcesRequest) {
			r.Secrets[0].Name, r.Deploys[0].Template.Secrets[0].Name = "shop-a-key", "shop-a-key"
		},
		"host name": func(r *pb.ApplyResourcesRequest) { r.Deploys[0].HostNames = []string{"a.shop.example.com"} },
	} {
		live := webOf("other", "other.example.com", "other")
		edit(live)
		live.Force = true

		w := newShopFixture(t)
		w.mustApply(live)
		req := previewOf("shop", "a")
		req.Force = true
		if _, err := w.resources.ApplyResources(w.ctx, req); !errcode.HasReason(errcode.FromConnect(err), preview.ReasonNameTaken) {
			t.Errorf("a preview with the live %s: %v", name, err)
		}
		_, err := previewAPI{w.api.deps}.DeletePreview(asAdmin(w.ctx), &pb.DeletePreviewRequest{Name: "shop-a"})
		if !errcode.HasReason(err, preview.ReasonNotFound) {
			t.Errorf("deleting it: %v", err)
		}

		w = newShopFixture(t)
		w.mustApply(previewOf("shop", "a"))
		if _, err := w.resources.ApplyResources(w.ctx, live); err == nil {
			t.Errorf("a live workload has taken the preview's %s", name)
		}
	}
}

// A refusal must not tell a user who cannot read the live secret whether a guess was right.
func TestPreview_RefusesEveryValueThatCouldBeAHiddenCredential(t *testing.T) {
	t.Parallel()
	const long, otherLong = "a live password that is long", "a password of the preview's own"
	for _, tc := range []struct {
		live, own string
		allowed   bool
	}{
		{"short", "short", false},
		{"short", "other", false},
		{"postgres://app:short@db/shop", "postgres://app:other@db/shop", false},
		{"short", otherLong, true},
		{long, long, false},
		{long, "other", true},
	} {
		w := newFixture(t, memory.Open(memory.Options{}))
		w.cluster.Store(&service.ClusterState{Observer: service.ReportsOnly{}})
		w.mustApply(webOf("shop", "shop.example.com", tc.live))
		req := previewOf("shop", "a")
		req.Secrets[0].Values["value"], req.Deploys[0].HostNames = []byte(tc.own), nil
		pipeline := fairleadv1connect.NewResourceServiceClient(w.serverFor(rbac.Grant{Role: rbac.Deployer, Services: []string{"shop-a*"}}))
		_, err := pipeline.ApplyResources(w.ctx, req)
		if refused := errcode.HasReason(errcode.FromConnect(err), preview.ReasonNotIsolated); refused == tc.allowed || tc.allowed && err != nil {
			t.Errorf("%q beside the live %q: %v", tc.own, tc.live, err)
		}
	}
}

func asAdmin(ctx context.Context) context.Context { return asUser(ctx, rbac.Grant{Role: rbac.Admin}) }

func TestPreview_OfAnotherApplicationWithTheSameName(t *testing.T) {
	t.Parallel()
	w := newShopFixture(t)
	w.mustApply(previewOf("shop", "a-b"))
	if _, err := w.resources.ApplyResources(w.ctx, previewOf("shop-a", "b")); !errcode.HasReason(errcode.FromConnect(err), preview.ReasonNameTaken) {
		t.Errorf("applying it: %v", err)
	}
	_, err := previewAPI{w.api.deps}.DeletePreview(asAdmin(w.ctx), &pb.DeletePreviewRequest{Name: "shop-a-b", Application: "shop-a"})
	if !errcode.HasReason(err, preview.ReasonNotFound) || w.previews()[0].Deleting {
		t.Errorf("deleting it: %v", err)
	}
}

func TestPreview_IsNoMoreReachableThanTheLiveService(t *testing.T) {
	t.Parallel()
	w := newShopFixture(t)
	live := webOf("shop", "*.shop.example.com", "live password")
	live.Deploys[0].ExpectedGeneration, live.Deploys[0].ClusterLocal = 1, true
	w.mustApply(live)

	req := previewOf("shop", "a")
	refused := func(why string) {
		t.Helper()
		if _, err := w.resources.ApplyResources(w.ctx, req); !errcode.HasReason(errcode.FromConnect(err), preview.ReasonNotIsolated) {
			t.Errorf("%s: %v", why, err)
		}
	}
	req.Force = true
	refused("under the live wildcard")
	req.Force, req.Preview.Domain, req.Deploys[0].HostNames = false, "p.example.com", []string{"a-shop.p.example.com"}
	refused("a public copy of a private service")
	req.Force = true
	w.mustApply(req)
}

func TestPreview_ClosesWhatThePathsOfTheLiveServiceDo(t *testing.T) {
	t.Parallel()
	protect := func(service, path string) []*pb.Resource {
		guard := &pb.RouteProtection{AllowFrom: []string{"192.0.2.0/24"}}
		settings := &pb.ServiceSettings{Paths: []*pb.ServicePath{{Path: path, Protection: guard}}}
		return []*pb.Resource{{Name: service, Spec: &pb.Resource_Service{Service: settings}}}
	}
	w := newShopFixture(t)
	w.mustApply(&pb.ApplyResourcesRequest{Resources: protect("shop-web", "/admin")})
	for label, tc := range map[string]struct {
		path    string
		allowed bool
	}{"none": {}, "other": {"/cart", false}, "same": {"/admin", true}, "whole": {"/", true}} {
		req, name := previewOf("shop", label), "shop-"+label+"-web"
		if tc.path != "" {
			req.Resources = protect(name, tc.path)
		}
		_, err := w.resources.ApplyResources(w.ctx, req)
		if !tc.allowed {
			if !errcode.HasReason(errcode.FromConnect(err), preview.ReasonNotIsolated) {
				t.Errorf("%s: %v, want a refusal", label, err)
			}
			continue
		}
		if access, _ := w.api.deps.state.Access(w.ctx, name); err != nil || len(access.Paths) != 1 {
			t.Errorf("%s: %v, with the paths %v", label, err, access.Paths)
		}
	}
}

func TestPreview_EndsUnlessItIsRenewed(t *testing.T) {
	t.Parallel()
	w := newShopFixture(t)
	hasEnded := func(at time.Time) bool {
		tables, err := w.st.Sync(w.ctx)
		if err != nil {
			t.Fatal(err)
		}
		return len(endedPreviews(tables, at)) > 0
	}
	req := previewOf("shop", "a")
	first := w.mustApply(req).GetPreview().GetExpiresAt().AsTime()
	if hasEnded(first) || !hasEnded(first.Add(time.Nanosecond)) {
		t.Errorf("it does not end at %v", first)
	}
	req.Deploys[0].ExpectedGeneration = 1
	if w.mustApply(req); hasEnded(first.Add(time.Nanosecond)) {
		t.Error("an apply without changes does not renew it")
	}

	for scope, allowed := range map[string]bool{"shop-web": false, "shop-b-*": false, "shop-a*": true} {
		ctx := asUser(w.ctx, rbac.Grant{Role: rbac.Deployer, Services: []string{scope}})
		list, _ := previewAPI{w.api.deps}.ListPreviews(ctx, &pb.ListPreviewsRequest{})
		_, err := previewAPI{w.api.deps}.DeletePreview(ctx, &pb.DeletePreviewRequest{Name: "shop-a"})
		if (err == nil) != allowed || (len(list.GetPreviews()) > 0) != allowed {
			t.Errorf("a deployer of %s sees %v, and its deletion returns %v", scope, list, err)
		}
	}
	if _, err := w.resources.ApplyResources(w.ctx, req); !errcode.HasReason(errcode.FromConnect(err), preview.ReasonDeleting) || !hasEnded(time.Time{}) {
		t.Errorf("an apply during its deletion: %v", err)
	}
}
