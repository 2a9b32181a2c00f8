package api

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"connectrpc.com/connect"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
	"github.com/fairlead-platform/fairlead/internal/discovery/engine"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/registry"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/lease"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/static"
	"github.com/fairlead-platform/fairlead/internal/model/workload"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/identity"
	"github.com/fairlead-platform/fairlead/internal/platform/ownership"
)

// leases notes what is registered.
type leases struct{ entered []lease.Registration }

func (l *leases) CheckRegistration(lease.Registration) error { return nil }
func (l *leases) Register(_ context.Context, r lease.Registration) (string, error) {
	l.entered = append(l.entered, r)
	return "i1", nil
}
func (l *leases) Renew(string, string, workload.SelfReport) error { return nil }
func (l *leases) Deregister(string, string) error                 { return nil }

func TestAnAddressIsRegisteredOnlyAfterItShowedItsChallenge(t *testing.T) {
	eachStore(t, func(t *testing.T, w *world) {
		l := &leases{}
		w.configure(func(c *Config) { c.Registry = l })
		registry := fairleadv1connect.NewRegistryServiceClient(http.DefaultClient, w.url)
		answer := func(http.ResponseWriter, *http.Request) {}
		instance := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) { answer(rw, r) }))
		defer instance.Close()
		address := strings.TrimPrefix(instance.URL, "http://")
		ask := func(service, address, challenge string) (*fairleadv1.RegisterResponse, error) {
			resp, err := registry.Register(w.ctx, connect.NewRequest(&fairleadv1.RegisterRequest{Service: service, Address: address, Zone: "z", Challenge: challenge}))
			if err != nil {
				return nil, errcode.FromConnect(err)
			}
			return resp.Msg, nil
		}
		begin := func() *fairleadv1.RegisterResponse {
			t.Helper()
			m, err := ask("m", address, "")
			if err != nil || m.GetInstance() != "" || m.GetContent() == "" || strings.Contains(m.GetPath(), m.GetContent()) {
				t.Fatalf("the challenge is %v, %v", m, err)
			}
			return m
		}
		for name, a := range map[string]func(*fairleadv1.RegisterResponse) http.HandlerFunc{
			"what it was asked": func(*fairleadv1.RegisterResponse) http.HandlerFunc {
				return func(rw http.ResponseWriter, r *http.Request) { _, _ = io.WriteString(rw, r.URL.Path) }
			},
			"404": func(*fairleadv1.RegisterResponse) http.HandlerFunc { return http.NotFound },
			"another place": func(m *fairleadv1.RegisterResponse) http.HandlerFunc {
				return func(rw http.ResponseWriter, r *http.Request) {
					if r.URL.Path != "/there" {
						http.Redirect(rw, r, "/there", http.StatusFound)
						return
					}
					_, _ = io.WriteString(rw, m.GetContent())
				}
			},
		} {
			m := begin()
			answer = a(m)
			if _, err := ask("m", address, m.GetChallenge()); errcode.CodeOf(err) != errcode.Invalid {
				t.Errorf("an address that answers with %s: %v", name, err)
			}
		}
		m := begin()
		answer = func(rw http.ResponseWriter, r *http.Request) {
			if r.URL.Path == m.GetPath() {
				_, _ = io.WriteString(rw, m.GetContent()+"\n")
			}
		}
		if _, err := ask("other", address, m.GetChallenge()); errcode.CodeOf(err) != errcode.Invalid {
			t.Errorf("the challenge of another registration: %v", err)
		}
		if len(l.entered) != 0 {
			t.Fatalf("%v is registered unproved", l.entered)
		}
		got, err := ask("m", address, m.GetChallenge())
		if err != nil || got.GetInstance() != "i1" || got.GetLease().AsDuration() != lease.TTL {
			t.Fatalf("the registration is answered by %v, %v", got, err)
		}
		if r := l.entered[0]; r.Service != "m" || r.Address != address || r.Zone != "z" || !strings.HasSuffix(r.Registrant, "/operator/ann") {
			t.Errorf("registered is %+v", r)
		}
		if _, err := ask("m", address, m.GetChallenge()); errcode.CodeOf(err) != errcode.Invalid {
			t.Errorf("a challenge twice: %v", err)
		}
		for _, no := range []string{"nowhere", "a:0", ":80", "a.example/path?x:80", "user@a.example:80", "a b:80"} {
			if m, err := ask("m", no, ""); errcode.CodeOf(err) != errcode.Invalid {
				t.Errorf("%q is no address: %v, %v", no, m, err)
			}
		}
	})
}

func TestAThirdPartysEndpointsAreDeclaredAndKeepTheirIdentities(t *testing.T) {
	eachStore(t, func(t *testing.T, w *world) {
		client := fairleadv1connect.NewDiscoveryAPIServiceClient(http.DefaultClient, w.url)
		set := func(name string, addresses ...string) (*fairleadv1.StaticService, error) {
			req := &fairleadv1.SetStaticServiceRequest{Service: name}
			for _, a := range addresses {
				req.Endpoints = append(req.Endpoints, &fairleadv1.StaticEndpoint{Address: a})
			}
			resp, err := client.SetStaticService(w.ctx, connect.NewRequest(req))
			if err != nil {
				return nil, errcode.FromConnect(err)
			}
			return resp.Msg.GetService(), nil
		}
		first, err := set("pay", "a.example:443", "https://b.example/v1")
		if err != nil {
			t.Fatal(err)
		}
		kept := first.GetEndpoints()[1].GetId()
		second, err := set("pay", "https://b.example/v1", "c.example:443")
		if err != nil || second.GetEndpoints()[0].GetId() != kept {
			t.Errorf("an endpoint that stays has another identity: %v, %v", second, err)
		}
		third, err := set("pay", "a.example:443")
		if err != nil || third.GetEndpoints()[0].GetId() == first.GetEndpoints()[0].GetId() {
			t.Errorf("one that was taken back has its identity again: %v, %v", third, err)
		}
		w.must(&fairleadv1.DeployRequest{Service: "hello"})
		if _, err := set("hello", "a.example:443"); errcode.CodeOf(err) != errcode.Invalid || !strings.Contains(err.Error(), "source host") {
			t.Errorf("of a service that is deployed: %v", err)
		}
		for _, bad := range []string{"", "a.example", "ftp://a.example/"} {
			if _, err := set("pay", bad); errcode.CodeOf(err) != errcode.Invalid {
				t.Errorf("%q is an endpoint: %v", bad, err)
			}
		}
		if _, err := set("pay"); err != nil {
			t.Fatal(err)
		}
		if all, err := client.ListStaticServices(w.ctx, connect.NewRequest(&fairleadv1.ListStaticServicesRequest{})); err != nil || len(all.Msg.GetServices()) != 0 {
			t.Errorf("after it was taken back there are %v, %v", all, err)
		}
		if _, err := set("pay"); errcode.CodeOf(err) != errcode.NotFound {
			t.Errorf("taken back twice: %v", err)
		}
	})
}

func TestAContractThatDemandsWhatAThirdPartyCannotSupplyIsRefused(t *testing.T) {
	eachStore(t, func(t *testing.T, w *world) {
		w.put(static.Kind, "pay", static.Service{Service: "pay", Endpoints: []static.Endpoint{{ID: "e1", Address: "a.example:443"}}})
		w.own("pay", ownership.Static)
		w.configure(func(c *Config) { c.Discovery = one{} })
		set := func(c *fairleadv1.HealthContract) error {
			_, err := w.discovery.SetContract(w.ctx, connect.NewRequest(&fairleadv1.SetContractRequest{Service: "pay", Contract: c}))
			return errcode.FromConnect(err)
		}
		if err := set(&fairleadv1.HealthContract{Profile: &fairleadv1.HealthProfile{Probe: true, Outcomes: true}}); errcode.CodeOf(err) != errcode.Invalid || !strings.Contains(err.Error(), "outcomes are all") {
			t.Errorf("it is answered by %v", err)
		}
		ramp := int32(0)
		if err := set(&fairleadv1.HealthContract{Ramp: &ramp}); err != nil {
			t.Errorf("what it leaves out is as can be: %v", err)
		}
	})
}

// one instance is known of every service.
type one struct{ Discovery }

func (one) InstanceStatuses(string) ([]engine.InstanceStatus, bool) {
	return make([]engine.InstanceStatus, 1), true
}

func TestLeasesAndDeclarationsOfOneServiceRefuseEachOtherFromTheMomentThatTheyAreAnswered(t *testing.T) {
	eachStore(t, func(t *testing.T, w *world) {
		l := &leases{}
		w.configure(func(c *Config) { c.Registry = l })
		discover := fairleadv1connect.NewDiscoveryAPIServiceClient(http.DefaultClient, w.url)
		registrations := fairleadv1connect.NewRegistryServiceClient(http.DefaultClient, w.url)
		declare := func(name string) error {
			_, err := discover.SetStaticService(w.ctx, connect.NewRequest(&fairleadv1.SetStaticServiceRequest{Service: name, Endpoints: []*fairleadv1.StaticEndpoint{{Address: "a.example:443"}}}))
			return errcode.FromConnect(err)
		}
		if err := declare("pay"); err != nil {
			t.Fatal(err)
		}
		_, err := registrations.Register(w.ctx, connect.NewRequest(&fairleadv1.RegisterRequest{Service: "pay", Address: "127.0.0.1:1"}))
		if err := errcode.FromConnect(err); errcode.CodeOf(err) != errcode.Invalid || !strings.Contains(err.Error(), "source external") {
			t.Errorf("a lease of what was declared a moment ago: %v", err)
		}
		w.put(history.KindInstance, "i1", leased("i1", "legacy"))
		w.own("legacy", ownership.Lease)
		if err := declare("legacy"); errcode.CodeOf(err) != errcode.Invalid || !strings.Contains(err.Error(), "source lease") {
			t.Errorf("a declaration of what has leases: %v", err)
		}
	})
}

func TestAServiceThatIsKnownByLeaseOrDeclarationAloneIsNotSaidToBeMissing(t *testing.T) {
	eachStore(t, func(t *testing.T, w *world) {
		w.own("legacy", ownership.Lease)
		_, err := w.services.ExplainService(w.ctx, connect.NewRequest(&fairleadv1.ExplainServiceRequest{Service: "legacy"}))
		if err := errcode.FromConnect(err); errcode.CodeOf(err) != errcode.NotFound || !strings.Contains(err.Error(), "not deployed here") || !strings.Contains(errcode.HintOf(err), "fairlead instances legacy") {
			t.Errorf("it is explained by %v, %s", err, errcode.HintOf(err))
		}
	})
}

func leased(id, of string) registry.Instance {
	return registry.Instance{ID: id, Service: of, Source: registry.Lease, Address: "10.0.0.1:1"}
}

func TestWhatIsLeasedOrDeclaredIsListedWithItsSourceBesideWhatIsDeployed(t *testing.T) {
	eachStore(t, func(t *testing.T, w *world) {
		w.must(&fairleadv1.DeployRequest{Service: "hello"})
		w.put(history.KindInstance, "i1", leased("i1", "batch"))
		w.own("batch", ownership.Lease)
		w.put(history.KindInstance, "i2", leased("i2", "batch"))
		w.put(static.Kind, "pay", static.Service{Service: "pay", Endpoints: []static.Endpoint{{ID: "e1", Address: "127.0.0.1:9"}}})
		w.own("pay", ownership.Static)
		r, err := w.services.ListServices(w.ctx, connect.NewRequest(&fairleadv1.ListServicesRequest{}))
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		for _, s := range r.Msg.GetServices() {
			got += fmt.Sprintf("%s %s; ", s.GetService(), s.GetSource())
		}
		if got != "batch lease; hello host; pay external; " {
			t.Errorf("listed are %s", got)
		}
	})
}

func TestWhoAsksForManyChallengesTakesNobodyElses(t *testing.T) {
	eachStore(t, func(t *testing.T, w *world) {
		w.configure(func(c *Config) { c.AllowLoopback = true })
		w.configure(func(c *Config) { c.Registry = &leases{} })
		ask := func(name, challenge string) (*fairleadv1.RegisterResponse, error) {
			id := identity.ID{TrustDomain: "fairlead", Role: identity.Caller, Name: name}
			ctx := identity.ContextWithPeer(w.ctx, identity.Peer{ID: id})
			resp, err := w.api.Registry.Register(ctx, connect.NewRequest(&fairleadv1.RegisterRequest{Service: name, Address: "127.0.0.1:1", Challenge: challenge}))
			if err != nil {
				return nil, err
			}
			return resp.Msg, nil
		}
		first, err := ask("quiet", "")
		if err != nil {
			t.Fatal(err)
		}
		for range 1010 {
			if _, err := ask("loud", ""); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := ask("quiet", first.GetChallenge()); err == nil || !strings.Contains(err.Error(), "cannot verify ownership") {
			t.Errorf("the first challenge is not asked for: %v", err)
		}
	})
}

func TestRegister_ChallengeDoesNotRevealPortState(t *testing.T) {
	eachStore(t, func(t *testing.T, w *world) {
		w.configure(func(c *Config) { c.Registry = &leases{} })
		server := httptest.NewServer(http.NotFoundHandler())
		defer server.Close()
		caller := identity.ID{Role: identity.Caller, Name: "m"}
		ctx := identity.ContextWithPeer(w.ctx, identity.Peer{ID: caller})
		address := server.Listener.Addr().String()
		register := func() (challenged bool, err error) {
			req := connect.NewRequest(&fairleadv1.RegisterRequest{Service: "m", Address: address})
			resp, err := w.api.Registry.Register(ctx, req)
			if err != nil {
				return false, err
			}
			req.Msg.Challenge = resp.Msg.GetChallenge()
			_, err = w.api.Registry.Register(ctx, req)
			return true, err
		}
		if challenged, err := register(); challenged || errcode.CodeOf(err) != errcode.Invalid {
			t.Errorf("loopback on a networked control: challenged = %v, %v", challenged, err)
		}
		w.configure(func(c *Config) { c.AllowLoopback = true })
		challenged, open := register()
		server.Close()
		if _, closed := register(); !challenged || open == nil || fmt.Sprint(open) != fmt.Sprint(closed) {
			t.Errorf("open port: %v; closed port: %v", open, closed)
		}
	})
}
