package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/control/ownership"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// fakeRegistry records registrations.
type fakeRegistry struct{ registered []lease.Registration }

func (l *fakeRegistry) Resume(lease.Registration) string { return "" }

func (l *fakeRegistry) CheckRegistration(lease.Registration) error { return nil }
func (l *fakeRegistry) Register(_ context.Context, r lease.Registration) (string, error) {
	l.registered = append(l.registered, r)
	return "i1", nil
}
func (l *fakeRegistry) ServiceOf(id string) string                   { return id }
func (l *fakeRegistry) Renew(string, string, fleet.SelfReport) error { return nil }
func (l *fakeRegistry) Deregister(string, string) error              { return nil }

func TestRegister_RequiresChallenge(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		l := &fakeRegistry{}
		w.configure(func(c *Config) { c.Registry = l })
		registry := fairleadv1connect.NewRegistryServiceClient(http.DefaultClient, w.url)
		handler := func(http.ResponseWriter, *http.Request) {}
		instance := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) { handler(rw, r) }))
		defer instance.Close()
		address := strings.TrimPrefix(instance.URL, "http://")
		register := func(service, address, challenge string) (*fairleadv1.RegisterResponse, error) {
			resp, err := registry.Register(w.ctx, &fairleadv1.RegisterRequest{Service: service, Address: address, Zone: "z", Challenge: challenge})
			if err != nil {
				return nil, errcode.FromConnect(err)
			}
			return resp, nil
		}
		newChallenge := func() *fairleadv1.RegisterResponse {
			t.Helper()
			m, err := register("m", address, "")
			if err != nil || m.GetInstance() != "" || m.GetContent() == "" || strings.Contains(m.GetPath(), m.GetContent()) {
				t.Fatalf("the challenge is %v, %v", m, err)
			}
			return m
		}
		for name, a := range map[string]func(*fairleadv1.RegisterResponse) http.HandlerFunc{
			"the request path": func(*fairleadv1.RegisterResponse) http.HandlerFunc {
				return func(rw http.ResponseWriter, r *http.Request) { _, _ = io.WriteString(rw, r.URL.Path) }
			},
			"404": func(*fairleadv1.RegisterResponse) http.HandlerFunc { return http.NotFound },
			"a redirect": func(m *fairleadv1.RegisterResponse) http.HandlerFunc {
				return func(rw http.ResponseWriter, r *http.Request) {
					if r.URL.Path != "/there" {
						http.Redirect(rw, r, "/there", http.StatusFound)
						return
					}
					_, _ = io.WriteString(rw, m.GetContent())
				}
			},
		} {
			m := newChallenge()
			handler = a(m)
			if _, err := register("m", address, m.GetChallenge()); errcode.CodeOf(err) != errcode.Invalid {
				t.Errorf("challenge response with %s: %v, want Invalid", name, err)
			}
		}
		m := newChallenge()
		handler = func(rw http.ResponseWriter, r *http.Request) {
			if r.URL.Path == m.GetPath() {
				_, _ = io.WriteString(rw, m.GetContent()+"\n")
			}
		}
		if _, err := register("other", address, m.GetChallenge()); errcode.CodeOf(err) != errcode.Invalid {
			t.Errorf("the challenge of another registration: %v", err)
		}
		if len(l.registered) != 0 {
			t.Fatalf("registered %v without verification", l.registered)
		}
		got, err := register("m", address, m.GetChallenge())
		if err != nil || got.GetInstance() != "i1" || got.GetLease().AsDuration() != lease.TTL {
			t.Fatalf("Register = %v, %v", got, err)
		}
		if r := l.registered[0]; r.Service != "m" || r.Address != address || r.Zone != "z" || !strings.HasSuffix(r.Registrant, "/operator/ann") {
			t.Errorf("registration = %+v", r)
		}
		if _, err := register("m", address, m.GetChallenge()); errcode.CodeOf(err) != errcode.Invalid {
			t.Errorf("reused challenge: %v, want Invalid", err)
		}
		// The owner of a name could point it elsewhere, and could route it through a shared proxy.
		byName := strings.Replace(address, "127.0.0.1", "localhost", 1)
		if m, err = register("m", byName, ""); err != nil {
			t.Fatal(err)
		}
		handler = func(rw http.ResponseWriter, r *http.Request) {
			if r.Host == address {
				_, _ = io.WriteString(rw, m.GetContent())
			}
		}
		if _, err := register("m", byName, m.GetChallenge()); err != nil || l.registered[1].Address != address {
			t.Errorf("registering %s: %v, %+v; want the address %s", byName, err, l.registered, address)
		}
		for _, no := range []string{"nowhere", "a:0", ":80", "a.example/path?x:80", "user@a.example:80", "a b:80"} {
			if m, err := register("m", no, ""); errcode.CodeOf(err) != errcode.Invalid {
				t.Errorf("Register(%q) = %v, %v; want Invalid", no, m, err)
			}
		}
	})
}

func TestStaticService_KeepsEndpointIDs(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		set := func(name string, addresses ...string) ([]policy.Endpoint, error) {
			spec := &fairleadv1.ServiceSettings{}
			for _, a := range addresses {
				spec.Endpoints = append(spec.Endpoints, &fairleadv1.StaticEndpoint{Address: a})
			}
			if err := w.set(name, spec); err != nil {
				return nil, err
			}
			stored, _, _, err := records.Get(w.ctx, w.st, policy.KindSources, name)
			return stored.List[0].Endpoints, err
		}
		first, err := set("pay", "a.example:443", "https://b.example/v1")
		if err != nil {
			t.Fatal(err)
		}
		kept := first[1].ID
		second, err := set("pay", "https://b.example/v1", "c.example:443")
		if err != nil || second[0].ID != kept {
			t.Errorf("an unchanged endpoint got a new ID: %v, %v", second, err)
		}
		third, err := set("pay", "a.example:443")
		if err != nil || third[0].ID == first[0].ID {
			t.Errorf("a re-added endpoint reused its ID: %v, %v", third, err)
		}
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		if _, err := set("hello", "a.example:443"); errcode.CodeOf(err) != errcode.Invalid || !strings.Contains(err.Error(), "deployed service") {
			t.Errorf("deployed service: %v, want Invalid", err)
		}
		for _, bad := range []string{"", "a.example", "ftp://a.example/"} {
			if _, err := set("pay", bad); errcode.CodeOf(err) != errcode.Invalid {
				t.Errorf("endpoint %q: %v, want Invalid", bad, err)
			}
		}
		if err := w.remove("service/pay"); err != nil {
			t.Fatal(err)
		}
		if all, err := records.List(w.ctx, w.st, policy.KindSources, ""); err != nil || len(all) != 0 {
			t.Errorf("static services after deletion = %v, %v", all, err)
		}
		if err := w.remove("service/pay"); errcode.CodeOf(err) != errcode.NotFound {
			t.Errorf("second deletion: %v, want NotFound", err)
		}
	})
}

var oneEndpoint = []*fairleadv1.StaticEndpoint{{Address: "a.example:443"}}

func TestStaticService_RejectsUnsupportedContract(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.put(policy.KindSources.Name, "pay", staticSources("a.example:443"))
		w.setSource("pay", ownership.Static)
		w.configure(func(c *Config) { c.Discovery = singleInstance{c.Discovery} })
		set := func(c *fairleadv1.HealthContract) error {
			return w.set("pay", &fairleadv1.ServiceSettings{Endpoints: oneEndpoint, Health: c})
		}
		if err := set(&fairleadv1.HealthContract{Profile: &fairleadv1.HealthProfile{Self: true, Outcomes: true}}); errcode.CodeOf(err) != errcode.Invalid {
			t.Errorf("contract with self-reports: %v, want Invalid", err)
		}
		for _, c := range []*fairleadv1.HealthContract{{Profile: &fairleadv1.HealthProfile{Probe: true}}, {Ramp: new(int32(0))}} {
			if err := set(c); err != nil {
				t.Fatalf("contract %v: %v", c, err)
			}
		}
		// The stored profile must suit a source that is added later.
		stored, _, _, err := records.Get(w.ctx, w.st, engine.KindContract, "pay")
		if err != nil {
			t.Fatal(err)
		}
		shown, err := (&settingsStore{Records: w.st}).EffectiveContract(w.ctx, "pay")
		if err != nil || !stored.Profile.Self || shown.Profile.Self || !shown.Profile.Probe {
			t.Errorf("stored profile = %+v, effective profile = %+v, %v; want self-reports only in the former", stored.Profile, shown.Profile, err)
		}
	})
}

// singleInstance reports one instance for every service.
type singleInstance struct{ Discovery }

func (s singleInstance) VisitVerdicts(name string, visit func(*engine.InstanceStatus)) bool {
	all, observing := s.InstanceVerdicts(name)
	for i := range all {
		visit(&all[i])
	}
	return observing
}

func (singleInstance) InstanceVerdicts(string) ([]engine.InstanceStatus, bool) {
	return make([]engine.InstanceStatus, 1), true
}

func TestOwnership_LeaseAndStaticAreExclusive(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		l := &fakeRegistry{}
		w.configure(func(c *Config) { c.Registry = l })
		registrations := fairleadv1connect.NewRegistryServiceClient(http.DefaultClient, w.url)
		declare := func(name string) error {
			return w.set(name, &fairleadv1.ServiceSettings{Endpoints: oneEndpoint})
		}
		if err := declare("pay"); err != nil {
			t.Fatal(err)
		}
		_, err := registrations.Register(w.ctx, &fairleadv1.RegisterRequest{Service: "pay", Address: "127.0.0.1:1"})
		if err := errcode.FromConnect(err); errcode.CodeOf(err) != errcode.Invalid || !strings.Contains(err.Error(), "static service") {
			t.Errorf("Register for a static service: %v", err)
		}
		w.put(history.KindInstance.Name, "i1", leasedInstance("i1", "legacy"))
		w.setSource("legacy", ownership.Lease)
		if err := declare("legacy"); errcode.CodeOf(err) != errcode.Invalid || !strings.Contains(err.Error(), "registered service") {
			t.Errorf("endpoints for a leased service: %v", err)
		}
	})
}

func TestSettings_AcceptedBeforeDiscoverySeesAStaticService(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		if err := errors.Join(
			w.set("pay", &fairleadv1.ServiceSettings{Endpoints: oneEndpoint}),
			w.set("pay", &fairleadv1.ServiceSettings{
				Endpoints: oneEndpoint, Health: &fairleadv1.HealthContract{}, Policy: &fairleadv1.ServicePolicy{AllowedCallers: []string{"service/web"}},
			}),
		); err != nil {
			t.Error(err)
		}
	})
}

func TestStatus_LeasedServiceSuggestsInstances(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.setSource("legacy", ownership.Lease)
		_, err := w.services.GetStatus(w.ctx, &fairleadv1.GetStatusRequest{Service: "legacy"})
		if err := errcode.FromConnect(err); errcode.CodeOf(err) != errcode.NotFound || !strings.Contains(err.Error(), "not deployed by Fairlead") || !strings.Contains(errcode.HintOf(err), "fairlead instances legacy") {
			t.Errorf("GetStatus = %v, hint %s", err, errcode.HintOf(err))
		}
	})
}

func leasedInstance(id, name string) registry.Instance {
	return registry.Instance{ID: id, Service: name, Source: registry.Lease, Address: "10.0.0.1:1"}
}

func TestListServices_IncludesAllSources(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		w.put(history.KindInstance.Name, "i1", leasedInstance("i1", "batch"))
		w.setSource("batch", ownership.Lease)
		w.put(history.KindInstance.Name, "i2", leasedInstance("i2", "batch"))
		w.put(policy.KindSources.Name, "pay", staticSources("127.0.0.1:9"))
		w.setSource("pay", ownership.Static)
		r, err := w.services.ListServices(w.ctx, &fairleadv1.ListServicesRequest{})
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		for _, s := range r.GetServices() {
			got += fmt.Sprintf("%s %s; ", s.GetService(), s.GetSource())
		}
		if got != "batch lease; hello host; pay static; " {
			t.Errorf("services = %s", got)
		}
	})
}

func TestRegister_ChallengeLimitIsPerCaller(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.configure(func(c *Config) { c.AllowLoopback = true })
		w.configure(func(c *Config) { c.Registry = &fakeRegistry{} })
		register := func(name, challenge string) (*fairleadv1.RegisterResponse, error) {
			id := identity.ID{TrustDomain: "fairlead", Role: identity.Caller, Name: name}
			ctx := identity.ContextWithPeer(w.ctx, identity.Peer{ID: id})
			resp, err := w.api.Registry.Register(ctx, &fairleadv1.RegisterRequest{Service: name, Address: "127.0.0.1:1", Challenge: challenge})
			if err != nil {
				return nil, err
			}
			return resp, nil
		}
		first, err := register("quiet", "")
		if err != nil {
			t.Fatal(err)
		}
		for range 1010 {
			if _, err := register("loud", ""); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := register("quiet", first.GetChallenge()); err == nil || !strings.Contains(err.Error(), "cannot verify ownership") {
			t.Errorf("the first challenge was evicted: %v", err)
		}
	})
}

func TestRegister_ChallengeDoesNotRevealPortState(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.configure(func(c *Config) { c.Registry = &fakeRegistry{} })
		server := httptest.NewServer(http.NotFoundHandler())
		defer server.Close()
		caller := identity.ID{Role: identity.Caller, Name: "m"}
		ctx := identity.ContextWithPeer(w.ctx, identity.Peer{ID: caller})
		address := server.Listener.Addr().String()
		register := func() (challenged bool, err error) {
			req := &fairleadv1.RegisterRequest{Service: "m", Address: address}
			resp, err := w.api.Registry.Register(ctx, req)
			if err != nil {
				return false, err
			}
			req.Challenge = resp.GetChallenge()
			_, err = w.api.Registry.Register(ctx, req)
			return true, err
		}
		if challenged, err := register(); challenged || errcode.CodeOf(err) != errcode.Invalid {
			t.Errorf("without AllowLoopback: challenged = %v, %v", challenged, err)
		}
		w.configure(func(c *Config) { c.AllowLoopback = true })
		challenged, open := register()
		server.Close()
		if _, closed := register(); !challenged || open == nil || fmt.Sprint(open) != fmt.Sprint(closed) {
			t.Errorf("open port: %v; closed port: %v", open, closed)
		}
	})
}

// staticSources returns the sources of a service that declares only one endpoint.
func staticSources(address string) policy.Sources {
	return policy.Sources{List: []policy.Source{{Type: policy.StaticSource, Endpoints: []policy.Endpoint{{ID: "e1", Address: address}}}}}
}
