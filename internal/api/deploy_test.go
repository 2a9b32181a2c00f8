package api

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

func TestDeploy_ChecksExpectedGeneration(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		if r := w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"}); r.Generation != 1 || r.Unchanged {
			t.Errorf("got %v", r)
		}
		if r := w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", ExpectedGeneration: 1, Instances: 2}); r.Generation != 2 {
			t.Errorf("got %v", r)
		}
		before := w.dumpStore()
		for name, m := range map[string]*fairleadv1.DeployRequest{
			"stale generation":     {Service: "hello", ExpectedGeneration: 1},
			"create over existing": {Service: "hello"},
		} {
			_, err := w.deploy(m)
			if !errors.Is(errcode.FromConnect(err), errcode.Conflict) || !strings.Contains(err.Error(), "generation 2") || !strings.Contains(err.Error(), "written by ann") {
				t.Errorf("%s: got %v", name, err)
			}
			if !strings.Contains(errcode.HintOf(errcode.FromConnect(err)), "fairlead get hello") {
				t.Errorf("%s: the hint is %q", name, errcode.HintOf(errcode.FromConnect(err)))
			}
		}
		if after := w.dumpStore(); after != before {
			t.Errorf("the store changed:\n%s\n%s", before, after)
		}
	})
}

func TestDeploy_OneConcurrentWriterWins(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		var wg sync.WaitGroup
		errs := make([]error, 8)
		for i := range errs {
			wg.Go(func() {
				_, errs[i] = w.deploy(&fairleadv1.DeployRequest{Service: "hello", ExpectedGeneration: 1, Instances: int32(i + 2)})
			})
		}
		wg.Wait()
		won := 0
		for _, err := range errs {
			switch {
			case err == nil:
				won++
			case !errors.Is(errcode.FromConnect(err), errcode.Conflict):
				t.Errorf("got %v", err)
			}
		}
		if won != 1 {
			t.Errorf("%d writers succeeded, want 1", won)
		}
	})
}

func TestDeploy_InvalidInputChangesNothing(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", HostNames: []string{"shop.example.com"}})
		before := w.dumpStore()
		for name, m := range map[string]*fairleadv1.DeployRequest{
			"not a DNS label":          {Service: "Hello"},
			"no command":               {Service: "other", Template: &fairleadv1.Template{}},
			"negative":                 {Service: "other", Instances: -1},
			"host name in use":         {Service: "other", HostNames: []string{"Shop.example.com"}},
			"default host name in use": {Service: "other", HostNames: []string{"hello.localhost"}},
			"unknown artifact":         {Service: "other", Template: &fairleadv1.Template{Command: []string{"./x"}, Artifact: "sha256:" + strings.Repeat("a", 64)}},
			"no traffic yet":           {Service: "other", NoTraffic: true},
		} {
			if _, err := w.deploy(m); !errors.Is(errcode.FromConnect(err), errcode.Invalid) {
				t.Errorf("%s: got %v", name, err)
			}
		}
		if after := w.dumpStore(); after != before {
			t.Errorf("the store changed:\n%s\n%s", before, after)
		}
	})
}

func TestDeploy_HostNameConflictNamesOwner(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", HostNames: []string{"shop.example.com"}})
		_, err := w.deploy(&fairleadv1.DeployRequest{Service: "other", HostNames: []string{"shop.example.com"}})
		if err == nil || !strings.Contains(err.Error(), "already used by service hello") {
			t.Fatalf("got %v", err)
		}
		// A released host name stays claimed until its route is removed.
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", ExpectedGeneration: 1})
		_, err = w.deploy(&fairleadv1.DeployRequest{Service: "other", HostNames: []string{"shop.example.com"}})
		if !errors.Is(errcode.FromConnect(err), errcode.Unavailable) {
			t.Fatalf("got %v", err)
		}
		w.erase(service.KindHostName.Name, "shop.example.com")
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "other", HostNames: []string{"shop.example.com"}})
	})
}

func TestDeploy_ReusesHostNameOfDeletedService(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.put(service.KindHostName.Name, "shop.example.com", service.HostNameClaim{Service: "gone"})
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", HostNames: []string{"shop.example.com"}})
		claim, _, found, err := records.Get(w.ctx, w.st, service.KindHostName, "shop.example.com")
		if err != nil || !found || claim.Service != "hello" {
			t.Errorf("claim %v, %v, %v", claim, found, err)
		}
	})
}

func TestDeploy_OneConcurrentHostNameClaimWins(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		names := []string{"a", "b", "c", "d"}
		errs := make([]error, len(names))
		var wg sync.WaitGroup
		for i, n := range names {
			wg.Go(func() {
				_, errs[i] = w.deploy(&fairleadv1.DeployRequest{Service: n, HostNames: []string{"shop.example.com"}})
			})
		}
		wg.Wait()
		won := 0
		for _, err := range errs {
			if err == nil {
				won++
			} else if !errors.Is(errcode.FromConnect(err), errcode.Invalid) {
				t.Errorf("got %v", err)
			}
		}
		if won != 1 {
			t.Errorf("%d services claimed the host name, want 1", won)
		}
	})
}

func TestDeploy_ContinuesGenerationAfterDelete(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", Instances: 3})
		del, err := w.services.DeleteService(w.ctx, &fairleadv1.DeleteServiceRequest{Service: "hello"})
		if err != nil || del.Generation != 2 {
			t.Fatalf("got %v, %v", del, err)
		}
		again, err := w.services.DeleteService(w.ctx, &fairleadv1.DeleteServiceRequest{Service: "hello"})
		if err != nil || again.Generation != 2 {
			t.Errorf("deleting twice gives %v, %v", again, err)
		}
		if _, err := w.services.ScaleService(w.ctx, &fairleadv1.ScaleServiceRequest{Service: "hello", Instances: 2}); !errors.Is(errcode.FromConnect(err), errcode.Conflict) {
			t.Errorf("scaling a tombstone gives %v", err)
		}
		if r := w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"}); r.Generation != 3 {
			t.Errorf("got %v", r)
		}
		d, _, err := w.api.deps.state.Desired(w.ctx, "hello")
		if err != nil || d.Deleted || d.Instances != 1 {
			t.Errorf("got %+v, %v", d, err)
		}
	})
}

func TestDeploy_UnchangedWritesNothing(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		w.put(service.KindRevision.Name, "hello-00001", service.Revision{Name: "hello-00001", Service: "hello", Template: workload.Template{Command: []string{"python3"}}})
		w.put(service.KindCatalog.Name, "hello", service.Catalog{Service: "hello", ObservedGeneration: 1, Latest: "hello-00001", Traffic: []service.TrafficShare{{Revision: "hello-00001", Percent: 100}}})
		before := w.dumpStore()
		r := w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", ExpectedGeneration: 1})
		if !r.Unchanged || r.Generation != 1 || !strings.Contains(r.Message, "hello-00001") {
			t.Errorf("got %v", r)
		}
		if after := w.dumpStore(); after != before {
			t.Error("an unchanged deploy wrote to the store")
		}
		if r := w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello", ExpectedGeneration: 1, Force: true}); r.Unchanged || r.Generation != 2 {
			t.Errorf("forced: %v", r)
		}
	})
}

func TestScaleAndRestart_IncrementGeneration(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		var wg sync.WaitGroup
		for range 4 {
			wg.Go(func() {
				if _, err := w.services.RestartService(w.ctx, &fairleadv1.RestartServiceRequest{Service: "hello"}); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		s, err := w.services.ScaleService(w.ctx, &fairleadv1.ScaleServiceRequest{Service: "hello", Instances: 4})
		if err != nil || s.Generation != 6 {
			t.Errorf("got %v, %v", s, err)
		}
		if _, err := w.services.ScaleService(w.ctx, &fairleadv1.ScaleServiceRequest{Service: "hello", Instances: -4}); !errors.Is(errcode.FromConnect(err), errcode.Invalid) {
			t.Errorf("got %v", err)
		}
		d, _, err := w.api.deps.state.Desired(w.ctx, "hello")
		if err != nil || d.RestartGeneration != 5 || d.Instances != 4 {
			t.Errorf("got %+v, %v", d, err)
		}
	})
}

func TestUnknownService_SuggestsClosestName(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		_, err := w.services.GetStatus(w.ctx, &fairleadv1.GetStatusRequest{Service: "helo"})
		err = errcode.FromConnect(err)
		if !errors.Is(err, errcode.NotFound) || errcode.HintOf(err) != "did you mean hello?" {
			t.Errorf("got %v, hint %q", err, errcode.HintOf(err))
		}
		_, err = w.services.DeleteService(w.ctx, &fairleadv1.DeleteServiceRequest{Service: "zebra"})
		if err = errcode.FromConnect(err); !errors.Is(err, errcode.NotFound) || strings.Contains(errcode.HintOf(err), "did you mean") {
			t.Errorf("got %v, hint %q", err, errcode.HintOf(err))
		}
	})
}

func TestHandler_ServesJSON(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		resp, err := http.Post(w.url+"/fairlead.v1.ServiceAPIService/GetStatus", "application/json", strings.NewReader(`{"service":"hello"}`))
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		if err != nil || resp.StatusCode != http.StatusOK || !strings.Contains(string(body), `"service":"hello"`) {
			t.Errorf("%d %s, %v", resp.StatusCode, body, err)
		}
	})
}

func TestDeploy_WarnsWithoutHostsOrGateways(t *testing.T) {
	t.Parallel()
	w := newFixture(t, memory.Open(memory.Options{}))
	deploy := func(env string, generation int32) string {
		r, err := w.services.Deploy(w.ctx, &fairleadv1.DeployRequest{
			Service: "hello", ExpectedGeneration: generation, Instances: 1,
			Template: &fairleadv1.Template{Command: []string{"true"}, Env: map[string]string{"A": env}},
		})
		if err != nil {
			t.Fatal(err)
		}
		return r.GetMessage()
	}
	if got := deploy("1", 0); !strings.Contains(got, "no host has joined") || !strings.Contains(got, "no gateway has joined") || !strings.Contains(got, "token create --role host") {
		t.Errorf("empty cluster: message = %q", got)
	}
	w.put(service.KindHost.Name, "h1", fleet.Host{Name: "h1"})
	w.put(service.KindHost.Name, "h2", fleet.Host{Name: "h2"})
	w.put(service.KindGateway.Name, "gw-a", service.Gateway{Name: "gw-a"})
	w.hosts = []fleet.HostState{{Host: fleet.Host{Name: "h1"}, SinceLastSeen: 40 * time.Second}}
	w.gateways = []routing.GatewayState{{Name: "gw-a", Connected: true}}
	want := "no host is connected, so instances cannot start: h1 was last seen 40s ago, h2 has not connected since the control plane started"
	if got := deploy("2", 1); got != want {
		t.Errorf("message = %q, want %q", got, want)
	}
	w.hosts[0].Connected = true
	if got := deploy("3", 2); got != "" {
		t.Errorf("all connected: message = %q, want none", got)
	}
}
