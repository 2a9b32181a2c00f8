package api

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	"google.golang.org/protobuf/encoding/protojson"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/backup/restore"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

func httpRoute(name string, fields ...string) string {
	return fmt.Sprintf(`{"name": %q, "httpRoute": {%s}}`, name, strings.Join(fields, ", "))
}

func onHost(host string) string { return `"hostnames": ["` + host + `"]` }
func onService(name string) string {
	return `"parentRefs": [{"kind": "Service", "name": "` + name + `"}]`
}

func toBackend(name string) string { return `"rules": [{"backendRefs": [{"name": "` + name + `"}]}]` }

func mirroredTo(backend, mirror string) string {
	return `"rules": [{"backendRefs": [{"name": "` + backend + `"}],
		"filters": [{"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "` + mirror + `"}}}]}]`
}

func toPort(port int) string {
	return fmt.Sprintf(`"rules": [{"backendRefs": [{"name": "vm", "port": %d}]}]`, port)
}

func authenticatedBy(s string) string {
	return `"protection": {"forwardAuth": {"service": "` + s + `"}}`
}

func deploys(name, fields string) string {
	return fmt.Sprintf(`"deploys": [{"service": %q, "template": {"command": ["app"]}, %s}]`, name, fields)
}

func (w resourceFixture) storedSet(name string) *rules.Set {
	s, _, _, _ := records.Get(w.ctx, w.st, rules.Kind, "httproute."+name)
	return &s
}

func (w resourceFixture) expectProblems(name string, want ...string) {
	w.t.Helper()
	r, err := w.get("httproute/" + name)
	if err != nil || !slices.Equal(wire.MapSlice(r.GetProblems(), (*pb.IntegrationProblem).GetReason), want) {
		w.t.Errorf("%s has the problems %v (%v), want %v", name, r.GetProblems(), err, want)
	}
}

const (
	vmService = `{"name": "vm", "service": {"endpoints": [{"address": "192.0.2.1:80"}],
		"ports": [{"name": "web", "port": 80}, {"name": "admin", "port": 81}, {"name": "sql", "port": 82, "protocol": "tcp"}]}}`
	onInternal = `"parentRefs": [{"name": "g", "sectionName": "internal"}]`
)

func TestRoutes_CheckTheirServices(t *testing.T) {
	t.Parallel()
	w, shop := newResourceFixture(t), onHost("shop.example")
	w.mustApply(deploys("local", `"clusterLocal": true`), resources(vmService))
	w.mustApply(deploys("web", `"tag": "blue"`), resources(httpRoute("r", shop, toBackend("blue---web"))))
	var named []string
	for i := range rules.MaxNames + 1 {
		named = append(named, fmt.Sprintf(`{"name": "n%d", "backendRefs": [{"name": "web"}]}`, i))
	}
	w.mustApply(resources(httpRoute("named", onHost("b.example"), `"rules": [`+strings.Join(named[1:], ",")+`]`)))
	for _, tc := range [][]string{
		{reasonServiceNotFound, shop, toBackend("missing")},
		{reasonServiceNotFound, onService("missing"), toBackend("web")},
		{reasonTagNotFound, shop, toBackend("green---web")},
		{reasonNotServed, shop, toBackend("local")},
		{reasonNotServed, onInternal, toBackend("vm")},
		{reasonServiceNotFound, shop, mirroredTo("web", "missing")},
		{reasonTagNotFound, shop, mirroredTo("web", "green---web")},
		{reasonNotServed, shop, mirroredTo("web", "local")},
		{"", onInternal, mirroredTo("web", "local")},
		{reasonNotServed, shop, toBackend("web"), authenticatedBy("vm")},
		{reasonFurtherPort, shop, toPort(81)},
		{reasonNotHTTP, onService("web"), toPort(82)},
		{reasonInvalidRoute, toBackend("web")},
		{reasonTooManyNames, shop, `"rules": [` + named[0] + `]`},
		{reasonInvalidRoute, shop, `"protection": {"basicAuth": [{"user": "a", "password": "$apr1$x$y"}]}`},
		{"", onInternal, toBackend("local")},
		{"", shop, toBackend("web"), authenticatedBy("local")},
		{"", onService("web"), toPort(81)},
	} {
		before := w.state()
		_, err := w.apply(resources(httpRoute("r", tc[1:]...)))
		if (err == nil) != (tc[0] == "") || err != nil && (!errcode.HasReason(err, tc[0]) || w.state() != before) {
			t.Errorf("%s: %v, want the reason %q", tc[1:], err, tc[0])
		}
	}
	if port := w.storedSet("r").Rules[0].Backends[0].Port; port != "admin" {
		t.Errorf("the back end's port is %q", port)
	}
}

func TestRoutes_WarnOfCallsThatMatchNoRule(t *testing.T) {
	t.Parallel()
	const onBoth = `"parentRefs": [{"kind": "Service", "name": "web"}, {"name": "fairlead"}]`
	w, shop := newResourceFixture(t), onHost("shop.example")
	w.mustApply(deploys("web", `"instances": 1`))
	for _, tc := range [][]string{
		{"NoCatchAll", onService("web"), `"rules": [{"matches": [{"method": "GET"}], "backendRefs": [{"name": "web"}]}]`},
		{"CallsLimitedToHosts", onService("web"), shop, toBackend("web")},
		{"", onBoth, shop, toBackend("web")},
	} {
		resp, err := w.apply(resources(httpRoute("r", tc[1:]...)))
		if err != nil {
			t.Fatal(err)
		} else if got := strings.Join(wire.MapSlice(resp.GetResults()[0].GetNotes(), (*pb.Condition).GetReason), " "); got != tc[0] {
			t.Errorf("%s has the notes %q, want %q", tc[1:], got, tc[0])
		}
	}
	w.mustApply(resources(httpRoute("later", onService("web"), toBackend("web"))))
	w.expectProblems("later", "RuleShadowed")
}

func TestRoutes_KeepPasswordsAndAge(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	route := func(first, second string) string {
		return resources(httpRoute("r", onHost("a.example"), `"protection": {"basicAuth": [`+first+`, `+second+`]}`))
	}
	user := func(name, password string) string { return fmt.Sprintf(`{"user": %q, "password": %q}`, name, password) }
	hash, _ := bcrypt.GenerateFromPassword([]byte("b"), bcrypt.MinCost)
	w.expectApply("HTTPRoute/r created", route(user("ann", "hunter2"), user("bob", string(hash))))
	first := w.storedSet("r")
	if users := first.Rules[0].Protection.Users; users["bob"] != string(hash) || bcrypt.CompareHashAndPassword([]byte(users["ann"]), []byte("hunter2")) != nil {
		t.Errorf("stored %v", users)
	}
	w.expectApply("HTTPRoute/r unchanged", route(user("ann", "hunter2"), user("bob", "b")))
	w.expectApply("HTTPRoute/r updated", route(user("bob", "(hidden)"), user("ann", "(hidden)")))
	if r, _ := w.get("httproute/r"); rules.Encode(w.storedSet("r")) != rules.Encode(first) || strings.Contains(r.String(), "$2") {
		t.Errorf("the route is %v, and its set %v", r, w.storedSet("r"))
	}
	documents, _, _ := w.st.List(w.ctx, store.Query{Kind: kindHTTPRoute.Name})
	if s := RecompileRoute("httproute.r", documents); s == nil || rules.DenyProtected(rules.Encode(s)) == "" || RecompileRoute("grpcroute.r", documents) != nil {
		t.Errorf("the stored spec compiles to %v", s)
	}
}

func TestRoutes_Authorization(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	w.mustApply(deploys("pay-api", `"hostNames": ["pay.example/api", "given.example"]`))
	w.mustApply(deploys("web", `"hostNames": ["web.example", "a.b.deep.example", "path.example/x", "*.wild.example"]`), resources(
		`{"name": "eve", "user": {"grants": [{"role": "deployer", "services": ["eve-*"], "domains": ["x.y.reserved.example"]}]}}`,
		httpRoute("web-r", `"hostnames": ["route.example", "*.routes.example"]`, toBackend("web")),
		httpRoute("pay-to-web", onService("pay-api"), toBackend("web")),
		httpRoute("pay-shared", onHost("web.example"), toBackend("pay-api")),
		httpRoute("pay-given", onHost("a.wild.example"), toBackend("pay-api")),
		httpRoute("pay-any", `"parentRefs": [{"name": "g"}]`, toBackend("pay-api")),
	))
	pay := w.as(rbac.Grant{Role: rbac.Deployer, Services: []string{"pay-*"}})
	route := func(name string, fields ...string) string { return resources(httpRoute(name, fields...)) }
	on := func(host string) string { return route("pay-r", onHost(host), toBackend("pay-api")) }
	claim := func(host string) string { return deploys("pay-new", `"hostNames": ["`+host+`"]`) }
	for allowed, requests := range map[bool][]string{
		true: {
			on("pay.example"), on("*.pay.example"), on("pay-api.localhost"), route("pay-r", onService("pay-api"), toBackend("pay-api")),
			route("pay-given", onHost("a.wild.example")), route("pay-shared", onHost("web.example"), toBackend("pay-api")),
			route("pay-r", onHost("pay.example"), mirroredTo("pay-api", "pay-api")),
			claim("pay.example/v2"), claim("given.example/x"), claim("*.deep.example"),
		},
		false: {
			route("web-new", onHost("pay.example"), toBackend("pay-api")), route("pay-r", onHost("pay.example"), toBackend("web")),
			route("pay-r", onService("web"), toBackend("pay-api")), route("pay-r", onHost("pay.example"), authenticatedBy("web")),
			route("pay-r", onInternal, toBackend("pay-api")), route("pay-to-web", onService("pay-api"), toBackend("pay-api")),
			route("pay-r", onHost("pay.example"), mirroredTo("pay-api", "web")),
			route("pay-shared", onHost("web.example")), route("pay-any", onHost("pay.example")),
			on("web.example"), on("path.example"), on("route.example"), on("a.b.routes.example"), on("b.wild.example"),
			on("*.deep.example"), on("*.reserved.example"), on("web.localhost"), on("*.web.localhost"),
			claim("web.example/x"), claim("path.example"), claim("path.example/y"), claim("route.example"), claim("route.example/x"),
			claim("a.b.routes.example"), claim("b.wild.example/x"),
		},
	} {
		for _, request := range requests {
			if _, err := pay.apply(request, `"dryRun": true`); (err == nil) != allowed || err != nil && errcode.CodeOf(err) != errcode.Forbidden {
				t.Errorf("%s: %v, want allowed = %v", request, err, allowed)
			}
		}
	}
	for name, allowed := range map[string]bool{"pay-given": true, "pay-to-web": false, "pay-shared": false, "pay-any": false} {
		if _, err := pay.client.DeleteResource(w.ctx, &pb.DeleteResourceRequest{Kind: "httproute", Name: name}); (err == nil) != allowed {
			t.Errorf("deleting %s: %v, want allowed = %v", name, err, allowed)
		}
	}
}

func TestHostNames_TenantCannotLieInWait(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	bob := func(domains string) string {
		return resources(`{"name": "bob", "user": {"grants": [{"role": "deployer", "services": ["bob-*"], "domains": [` + domains + `]}]}}`)
	}
	w.mustApply(deploys("api", `"hostNames": ["own.example/api"]`), bob(""))
	tenant := w.as(rbac.Grant{Role: rbac.Deployer, Services: []string{"bob-*"}})
	tenant.mustApply(deploys("bob-a", `"hostNames": ["path.example/a/login", "bare.example", "login.wild.example"]`))
	tenant.mustApply(resources(httpRoute("bob-r", onHost("route.example"), toBackend("bob-a")), httpRoute("bob-w", onHost("*.all.wild.example"), toBackend("bob-a"))))
	claim := func(name, host string) string { return deploys(name, `"hostNames": ["`+host+`"]`) }
	route := func(host, backend string) string { return resources(httpRoute("r", onHost(host), toBackend(backend))) }
	intercepted := []string{
		claim("bank", "path.example"), claim("bank", "path.example/a"), claim("bank", "route.example"), claim("bank", "route.example/x"),
		claim("bank", "*.wild.example"), route("path.example", "api"), route("route.example", "api"),
		claim("bank", "shop.all.wild.example/api"), claim("bank", "shop.all.wild.example"), route("a.b.all.wild.example", "api"),
		resources(`{"name": "api", "service": {"aliases": ["db.all.wild.example"]}}`),
	}
	wantRefused := func(when string) {
		for _, request := range intercepted {
			if _, err := w.apply(request, `"dryRun": true`); !errcode.HasReason(err, reasonHostNameIntercepted) {
				t.Errorf("%s, %s: %v, want %s", when, request, err, reasonHostNameIntercepted)
			}
		}
	}
	wantRefused("at first")
	if _, err := w.deploy(&pb.DeployRequest{Service: "bank", HostNames: []string{"path.example"}}); !errcode.HasReason(err, reasonHostNameIntercepted) {
		t.Errorf("the operator's deploy: %v", err)
	}
	w.mustApply(claim("bob-b", "path.example"), `"dryRun": true`)
	w.mustApply(route("path.example", "bob-a"), `"dryRun": true`)
	for _, host := range []string{"own.example", "path.example/b", "bare.example/api", "other.wild.example"} {
		w.mustApply(claim("bank", host), `"dryRun": true`)
	}
	w.mustApply(bob(`"path.example", "route.example", "wild.example"`))
	for _, request := range intercepted {
		w.mustApply(request, `"dryRun": true`)
	}
	w.mustApply(bob(`"example"`))
	w.mustApply(resources(`{"name": "hr", "user": {"grants": [{"role": "deployer", "services": ["hr"], ` +
		`"domains": ["path.example", "route.example", "wild.example"]}]}}`))
	wantRefused("with a wider domain")
	if err := w.remove("user/bob"); err != nil {
		t.Fatal(err)
	}
	wantRefused("without the user")
}

func TestHostNames_TenantCannotProtectPathsBelowItsWildcard(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	wildcard := func(fields ...string) string {
		return resources(httpRoute("bob-r", append(fields, onHost("*.wild.example"), toBackend("bob-a"))...))
	}
	w.mustApply(deploys("bob-a", `"instances": 1`))
	w.mustApply(deploys("shop", `"hostNames": ["shop.wild.example"]`), wildcard())
	tenant := w.as(rbac.Grant{Role: rbac.Deployer, Services: []string{"bob-*"}})
	tenant.mustApply(wildcard(authenticatedBy("bob-a")), `"dryRun": true`)
	w.mustApply(deploys("bank", `"hostNames": ["bank.wild.example/api"]`))
	if _, err := tenant.apply(wildcard(authenticatedBy("bob-a"))); !errcode.HasReason(err, errcode.ReasonPermissionDenied) {
		t.Errorf("adding forwardAuth above another service's path: %v", err)
	}
}

// After its commit, a request waits for the gateways, which can take seconds.
func TestHostNames_WaitAfterCommitBlocksNoOtherChange(t *testing.T) {
	t.Parallel()
	w, req := newResourceFixture(t), &pb.ApplyResourcesRequest{}
	if err := protojson.Unmarshal([]byte("{"+deploys("shop", `"hostNames": ["shop.example"]`)+"}"), req); err != nil {
		t.Fatal(err)
	}
	ctx, deployed := identity.ContextWithPeer(w.ctx, identity.LocalOperator(identity.DefaultTrustDomain, "ann")), false
	err := w.api.resources.transact(ctx, false, func(b *batch) error {
		b.Store.OnCommit(b.ctx, func() {
			if len(b.hostNameCommit) > 0 { // the call below would never return
				t.Error("the lock on host names is still held")
				return
			}
			w.mustDeploy(&pb.DeployRequest{Service: "bank", HostNames: []string{"bank.example"}})
			deployed = true
		})
		_, err := b.apply(req)
		return err
	})
	if err != nil || !deployed {
		t.Errorf("another host name was added meanwhile: %t, error: %v", deployed, err)
	}
}

// The second request commits between the first one's checks and its commit.
func TestHostNames_ConcurrentClaims(t *testing.T) {
	t.Parallel()
	grant := rbac.Grant{Role: rbac.Deployer, Services: []string{"bob-*"}}
	login := deploys("bob-a", `"hostNames": ["shop.example/login"]`)
	operatorDeploys := func(host string) func(resourceFixture) {
		return func(w resourceFixture) { w.mustDeploy(&pb.DeployRequest{Service: "shop", HostNames: []string{host}}) }
	}
	for name, c := range map[string]struct {
		tenantFirst bool
		first       string
		second      func(resourceFixture)
		want        string
	}{
		"path, then deploy":  {true, login, operatorDeploys("shop.example"), errcode.ReasonPermissionDenied},
		"route, then deploy": {true, resources(httpRoute("bob-r", onHost("*.shop.example"), toBackend("bob-b"))), operatorDeploys("a.shop.example/x"), errcode.ReasonPermissionDenied},
		"deploy, then path": {
			false, deploys("shop", `"hostNames": ["shop.example"]`), func(w resourceFixture) { w.as(grant).mustApply(login) }, reasonHostNameIntercepted,
		},
		"unrelated names": {true, login, operatorDeploys("other.example"), ""},
	} {
		t.Run(name, func(t *testing.T) {
			w, req := newResourceFixture(t), &pb.ApplyResourcesRequest{}
			w.mustDeploy(&pb.DeployRequest{Service: "bob-b"})
			if err := protojson.Unmarshal([]byte("{"+c.first+"}"), req); err != nil {
				t.Fatal(err)
			}
			ctx, attempts := identity.ContextWithPeer(w.ctx, identity.LocalOperator(identity.DefaultTrustDomain, "ann")), 0
			if c.tenantFirst {
				ctx = asUser(w.ctx, grant)
			}
			err := w.api.resources.transact(ctx, false, func(b *batch) error {
				_, err := b.apply(req)
				if attempts++; attempts == 1 && err == nil {
					c.second(w)
				}
				return err
			})
			if c.want == "" && (err != nil || attempts != 1) || c.want != "" && (attempts != 2 || !errcode.HasReason(err, c.want)) {
				t.Errorf("after %d attempts: %v, want %q", attempts, err, c.want)
			}
		})
	}
}

func TestHostNames_ManyServicesCanTakePathsOfOneHostAtOnce(t *testing.T) {
	t.Parallel()
	w, attempts := newResourceFixture(t), 0
	req := &pb.ApplyResourcesRequest{Deploys: []*pb.DeployRequest{
		{Service: "last", Template: &pb.Template{Command: []string{"sleep"}}, HostNames: []string{"shop.example/last"}},
	}}
	ctx := identity.ContextWithPeer(w.ctx, identity.LocalOperator(identity.DefaultTrustDomain, "ann"))
	err := w.api.resources.transact(ctx, false, func(b *batch) error {
		_, err := b.apply(req)
		if attempts++; attempts <= 2*maxBatchAttempts {
			name := strings.Repeat("a", attempts)
			w.mustDeploy(&pb.DeployRequest{Service: name, HostNames: []string{"shop.example/" + name}})
		}
		return err
	})
	if err != nil {
		t.Errorf("after %d attempts: %v", attempts, err)
	}
}

func TestRoutes_DoNotPassToANewOwner(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	routes := resources(
		httpRoute("to", onHost("a.example"), toBackend("web")), httpRoute("auth", onHost("b.example"), authenticatedBy("web")),
		httpRoute("local", onHost("web.localhost")), httpRoute("parent", onService("web"), toBackend("vm")),
	)
	w.mustApply(resources(vmService))
	w.mustApply(deploys("web", `"instances": 1`), routes)
	_, err := w.services.DeleteService(w.ctx, &pb.DeleteServiceRequest{Service: "web"})
	for _, err := range []error{errcode.FromConnect(err), w.remove("service/vm")} {
		if !errcode.HasReason(err, reasonNamedByRoute) {
			t.Errorf("deleting a service that a route names: %v", err)
		}
	}
	if _, err := w.services.DeleteService(w.ctx, &pb.DeleteServiceRequest{Service: "web", Force: true}); err != nil {
		t.Fatal(err)
	}
	w.expectProblems("to", reasonServiceNotFound)
	w.mustApply(deploys("web", `"instances": 1`))
	for _, name := range []string{"to", "auth", "local", "parent"} {
		if w.expectProblems(name, "ServiceReplaced"); slices.Contains(w.storedSet(name).References(), "web") {
			t.Errorf("%s names the new service", name)
		}
	}
	if len(w.storedSet("local").Listeners) > 0 || !w.storedSet("auth").Rules[0].Protection.Restricts() {
		t.Error("a route admits more requests than before")
	}
	w.mustApply(routes)
	w.expectProblems("to")
	w.expectProblems("local")

	if _, err := w.client.DeleteResource(w.ctx, &pb.DeleteResourceRequest{Kind: "service", Name: "vm", Force: true}); err != nil {
		t.Fatal(err)
	}
	w.mustApply(resources(vmService))
	w.expectProblems("parent", "ServiceReplaced")
}

func TestRoutes_ArePrunedBeforeTheirServices(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	w.mustApply(`"set": "s"`, resources(httpRoute("r", onService("vm"), toBackend("vm")), vmService))
	w.expectApply("Queue/mail created, HTTPRoute/r deleted, Service/vm deleted", `"set": "s", "prune": true`, resources(mailQueue))
	if s := w.storedSet("r"); s.Name != "" {
		t.Errorf("the set remains: %v", s)
	}
}

func TestRoutes_StatusListsPathsThatGoElsewhere(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	w.mustApply(deploys("web", `"instances": 1, "hostNames": ["a.example", "b.example/web"]`))
	w.mustApply(deploys("api", `"instances": 1, "hostNames": ["a.example/api", "b.example/api", "c.example/api"]`))
	prefix := func(path string) string {
		return `"rules": [{"matches": [{"path": {"value": "` + path + `"}}], "backendRefs": [{"name": "api"}]}]`
	}
	w.mustApply(resources(
		httpRoute("inside", onHost("b.example"), prefix("/web/v2")), httpRoute("outside", onHost("b.example"), prefix("/website")),
		httpRoute("own", onHost("a.example"), toBackend("web")), httpRoute("wildcard", onHost("*.a.example"), prefix("/w")),
	))
	s, err := w.services.GetStatus(w.ctx, &pb.GetStatusRequest{Service: "web"})
	var got []string
	for _, line := range s.GetNamedBy() {
		if d := line.GetDetails(); line.GetReason() == "PathRoutedElsewhere" {
			got = append(got, d["paths"]+" "+d["backend"]+" "+d["route"])
		}
	}
	if want := []string{"a.example/api api ", "b.example/web/v2 api httproute/inside"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q (%v), want %q", got, err, want)
	}
}

func TestRoutes_Status(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	w.mustApply(deploys("web", `"instances": 1`), resources(httpRoute("old", onHost("a.example"), toBackend("web"))))
	w.mustApply(resources(httpRoute("new", onHost("a.example"), toBackend("web"))))
	w.expectProblems("old")
	w.expectProblems("new", "RuleShadowed")
	if s, err := w.services.GetStatus(w.ctx, &pb.GetStatusRequest{Service: "web"}); err != nil || len(s.GetNamedBy()) != 2 {
		t.Errorf("the service's routes are %v (%v)", s.GetNamedBy(), err)
	}
	w.mu.Lock()
	w.gateways = []routing.GatewayState{{
		Name: "g", Connected: true, Rejected: map[string]string{"httproute.old": "unknown field"}, Orphaned: []string{"httproute.lost"},
	}}
	w.mu.Unlock()
	w.expectProblems("old", "RejectedByGateway")
	if err := w.remove("httproute/lost"); err != nil || w.storedSet("lost").Written == 0 {
		t.Errorf("deleting an orphan: %v", err)
	}
	w.put(rules.Kind.Name, "httproute.recorded", rules.Set{Name: "httproute.recorded", Lost: "[{}]"})
	if err := w.remove("httproute/recorded"); err != nil || w.storedSet("recorded").Lost != "" {
		t.Errorf("deleting a lost route: %v", err)
	}
	ahead := w.storedSet("old")
	ahead.Written += int64(time.Hour)
	w.put(rules.Kind.Name, ahead.Name, ahead)
	w.mustApply(resources(httpRoute("old", onHost("b.example"), toBackend("web"))))
	if got := w.storedSet("old").Written; got <= ahead.Written {
		t.Errorf("a write after the clock was set back has the time %d, and the one before it %d", got, ahead.Written)
	}
}

func TestRoutes_ProtectTheNextServiceOfAnAuthorizedCaller(t *testing.T) {
	t.Parallel()
	route := resources(httpRoute("r", `"hostnames": ["a.example", "web.localhost"]`, `"protection": {"basicAuth": [{"user": "a", "password": "b"}]}`,
		`"rules": [{"backendRefs": [{"name": "web"}, {"name": "other"}]}]`))
	deploy := func(w resourceFixture) (*pb.ApplyResourcesResponse, error) {
		return w.apply(deploys("web", `"instances": 1`))
	}
	for name, tc := range map[string]struct {
		create func(resourceFixture) (*pb.ApplyResourcesResponse, error)
		bound  bool
	}{
		"deploy": {func(w resourceFixture) (*pb.ApplyResourcesResponse, error) {
			resp, err := w.services.Deploy(w.ctx, &pb.DeployRequest{Service: "web", Template: &pb.Template{Command: []string{"app"}}})
			return &pb.ApplyResourcesResponse{Deploys: []*pb.DeployResponse{resp}}, err
		}, true},
		"apply": {deploy, true},
		"apply with the route": {func(w resourceFixture) (*pb.ApplyResourcesResponse, error) {
			return w.apply(deploys("web", `"instances": 1`), resources(httpRoute("r", onHost("a.example"), toBackend("web"), authenticatedBy("web"))))
		}, true},
		"another team": {func(w resourceFixture) (*pb.ApplyResourcesResponse, error) {
			return deploy(w.as(rbac.Grant{Role: rbac.Deployer, Services: []string{"web"}}))
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			w := newResourceFixture(t)
			w.mustApply(deploys("other", `"instances": 1`))
			w.mustApply(deploys("web", `"instances": 1`), route)
			users := w.storedSet("r").Rules[0].Protection.Users
			for _, name := range []string{"web", "other"} {
				if _, err := w.services.DeleteService(w.ctx, &pb.DeleteServiceRequest{Service: name, Force: true}); err != nil {
					t.Fatal(err)
				}
			}
			if _, err := w.as(rbac.Grant{Role: rbac.Deployer, Services: []string{"other"}}).apply(deploys("other", `"instances": 1`)); err != nil {
				t.Fatal(err)
			}
			resp, err := tc.create(w)
			if err != nil || !strings.Contains(resp.GetDeploys()[0].GetMessage(), "route") {
				t.Fatalf("%v (%v), want a note about the route", resp, err)
			}
			s := w.storedSet("r")
			if protects(s, "web") != tc.bound || slices.Contains(s.References(), "web") != tc.bound || slices.Contains(s.References(), "other") {
				t.Errorf("the set is %s", rules.Encode(s))
			}
			if p := s.Rules[0].Protection; p.ForwardAuth == nil && (p.Users["a"] != users["a"] || slices.Contains(s.Hosts, "web.localhost") != tc.bound) {
				t.Errorf("the set is %s", rules.Encode(s))
			}
		})
	}
}

func TestRoutes_AreNotedWhenTheirServicesChange(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	has := func(notes []*pb.Condition, reason string) {
		t.Helper()
		if !slices.ContainsFunc(notes, func(c *pb.Condition) bool { return c.GetReason() == reason && c.GetDetails()["route"] == "httproute/r" }) {
			t.Errorf("the notes are %v, want %s", notes, reason)
		}
	}
	settings := func(exposure string) []*pb.Condition {
		t.Helper()
		resp, err := w.apply(resources(`{"name": "vm", "service": {"endpoints": [{"address": "192.0.2.1:80"}]` + exposure + `}}`))
		if err != nil {
			t.Fatal(err)
		}
		return resp.GetResults()[0].GetNotes()
	}
	settings(`, "exposure": {}`)
	w.mustApply(deploys("web", `"instances": 1`), resources(httpRoute("r", onHost("a.example"), `"protection": {"allowFrom": ["10.0.0.0/8"]}`,
		`"rules": [{"backendRefs": [{"name": "web"}, {"name": "vm"}]}]`)))
	deleted, err := w.client.DeleteResource(w.ctx, &pb.DeleteResourceRequest{Kind: "service", Name: "vm", Force: true})
	if err != nil {
		t.Fatal(err)
	}
	has(deleted.GetResult().GetNotes(), "ProtectionLost")
	has(settings(`, "exposure": {}`), "ProtectionRestored")
	w.expectProblems("r")
	has(settings(`, "exposure": {"clusterLocal": true}`), "RouteBroken")
	has(settings(""), "RouteBroken")

	w.mustApply(deploys("web", `"clusterLocal": true, "expectedGeneration": 1`))
	status, err := w.services.GetStatus(w.ctx, &pb.GetStatusRequest{Service: "web"})
	if has(status.GetNotes(), "RouteBroken"); err != nil || status.GetNamedBy()[0].GetDetails()["protected"] == "" {
		t.Errorf("the service's routes are %v (%v)", status.GetNamedBy(), err)
	}
}

func TestRoutes_FailOnlyWithoutAValidCertificate(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	w.mustApply(resources(httpRoute("r", onHost("a.example"))))
	for _, tc := range []struct {
		left        time.Duration
		err, reason string
		want        pb.Resource_State
	}{
		{5 * 24 * time.Hour, "", "CertificateExpiring", pb.Resource_STATE_READY},
		{5 * 24 * time.Hour, "refused", "CertificateRenewalFailed", pb.Resource_STATE_READY},
		{-time.Hour, "", "CertificateExpired", pb.Resource_STATE_FAILING},
	} {
		certificates := []routing.HostCertificate{{Host: "a.example", NotAfter: time.Now().Add(tc.left), Error: tc.err}}
		w.mu.Lock()
		w.gateways = []routing.GatewayState{{Name: "g", Connected: true, HTTPS: &routing.HTTPSReport{Certificates: certificates}}}
		w.mu.Unlock()
		w.expectProblems("r", tc.reason)
		if r, _ := w.get("httproute/r"); r.GetState() != tc.want {
			t.Errorf("with %s, the state is %v", tc.reason, r.GetState())
		}
	}
}

func TestSettings_NameAnApplyWithoutASet(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	w.mustApply(`"merge": true`, resources(payHealth))
	resp, err := w.apply(`"merge": true, "set": "s"`, resources(payHealth))
	if err != nil || !strings.Contains(resp.String(), "declared by an apply without a set, s") {
		t.Errorf("%v (%v)", resp, err)
	}
}

func TestRoutes_RecordTheDeletionOfProtection(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	closed := httpRoute("closed", onHost("a.example"), `"rules": [{"backendRefs": [{"name": "web"}], "protection": {"maintenance": true}}]`)
	w.mustApply(deploys("web", `"instances": 1`), resources(httpRoute("open", onHost("b.example"), toBackend("web"))))
	for range 2 { // the record does not prevent a new route of that name
		w.mustApply(resources(closed))
		before := w.storedSet("closed")
		err := w.remove("httproute/closed")
		if s := w.storedSet("closed"); err != nil || len(before.Rules) != 1 || len(s.Rules) > 0 || s.Written <= before.Written {
			t.Errorf("the deletion of %+v has left %+v (%v)", before, s, err)
		}
	}
	if err := w.remove("httproute/closed"); err == nil {
		t.Error("a deleted route was found")
	}
	if err := w.remove("httproute/open"); err != nil || w.storedSet("open").Name != "" {
		t.Errorf("a route without protection has left %+v (%v)", w.storedSet("open"), err)
	}
}

// Before a gateway has reported the protection that a restore has lost, only the gateway can keep it.
func TestRoutes_ScopedUserCannotReplaceLostProtection(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	w.mustApply(deploys("web", `"instances": 1`))
	scoped := w.as(rbac.Grant{Role: rbac.Deployer, Services: []string{"web"}})
	remove := func() error {
		_, err := scoped.client.DeleteResource(w.ctx, &pb.DeleteResourceRequest{Kind: "httproute", Name: "web"})
		return errcode.FromConnect(err)
	}
	on := func(host string) string {
		return httpRoute("web", onHost(host), `"rules": [{"backendRefs": [{"name": "web"}], "protection": {"maintenance": true}}]`)
	}
	scoped.mustApply(resources(on("a.example")))
	if s := w.storedSet("web"); s.Written != 0 {
		t.Errorf("a scoped user has created %+v", s)
	}
	w.mustApply(resources(on("b.example")))
	written := w.storedSet("web").Written
	err := remove()
	if s := w.storedSet("web"); err != nil || written == 0 || s.Written != written || s.Created == 0 {
		t.Errorf("a scoped user's deletion has left %+v (%v), want the time %d", s, err, written)
	}
	scoped.mustApply(resources(on("a.example")))
	w.mu.Lock()
	w.gateways = []routing.GatewayState{{Name: "g", Orphaned: []string{"httproute.web"}}}
	w.mu.Unlock()
	if err := remove(); errcode.CodeOf(err) != errcode.Forbidden {
		t.Errorf("deleting a route that a gateway has kept: %v", err)
	}
}

// holdAddresses stores the hold of a restore that happened the given time ago.
func (w resourceFixture) holdAddresses(age time.Duration) {
	w.put(policy.KindHold.Name, apikind.Singleton, policy.Hold{NewAddressesUntil: time.Now().Add(service.ReservationPeriod - age)})
}

func (w resourceFixture) reserve(holder string, age time.Duration, backends []string, addresses ...string) {
	r := service.Reservation{Holder: holder, Addresses: map[string]service.ReservedAddress{}}
	for _, address := range addresses {
		r.Addresses[address] = service.ReservedAddress{Backends: backends, Since: time.Now().Add(-age)}
	}
	w.put(service.KindReservation.Name, holder, r)
}

func TestRoutes_ScopedUserCannotTakeALostRoutesHostName(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	w.mustApply(deploys("web", `"instances": 1`))
	scoped := w.as(rbac.Grant{Role: rbac.Deployer, Services: []string{"web"}})
	claim := func(host string) error {
		_, err := scoped.apply(resources(httpRoute("web", onHost(host), toBackend("web"))))
		return err
	}
	lost := rules.DenyProtected(`[{"name": "httproute.pay", "hosts": ["*.pay.example"], "listeners": ["http"],
		"rules": [{"matches": [{}], "backends": [{"service": "pay", "weight": 1}], "protection": {}}]}]`)
	w.holdAddresses(time.Hour)
	w.mustApply(resources(httpRoute("admin", onHost("admin.example"), toBackend("web"))))
	w.put(rules.Kind.Name, "httproute.pay", rules.Set{Name: "httproute.pay", Lost: lost})
	if err := claim("a.pay.example"); errcode.CodeOf(err) != errcode.Forbidden || errcode.ReasonOf(err) == state.ReasonAddressesHeld {
		t.Errorf("afterwards: %v", err)
	}
	if err := claim("web.localhost"); err != nil {
		t.Errorf("its default name: %v", err)
	}
}

func TestRoutes_ConfirmingNamesEndsTheHoldOnAddresses(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	w.mustApply(deploys("web", `"instances": 1`))
	w.holdAddresses(time.Hour)
	scoped := w.as(rbac.Grant{Role: rbac.Deployer, Services: []string{"web"}})
	for _, names := range []bool{false, true} {
		if _, _, err := restore.Confirm(t.Context(), w.st, names); err != nil {
			t.Fatal(err)
		}
		_, err := scoped.apply(resources(httpRoute("web", onHost("new.example"), toBackend("web"))))
		if names && err != nil || !names && !errcode.HasReason(err, state.ReasonAddressesHeld) {
			t.Errorf("after a confirmation with names = %v: %v", names, err)
		}
	}
}

func TestRoutes_ScopedUserAddsOnlyOwnAddressesAfterARestore(t *testing.T) {
	t.Parallel()
	w := newResourceFixture(t)
	w.mustApply(deploys("web", `"instances": 1`))
	w.mustApply(`"deploys": [{"service": "db", "template": {"command": ["app"], "protocol": "tcp"}}]`)
	w.mustApply(resources(httpRoute("web", onHost("moved.example"), toBackend("web"))))
	w.holdAddresses(time.Hour)
	w.reserve("httproute.web", 0, []string{"web"}, "own.example")
	w.reserve("httproute.db", 0, []string{"pay"}, "pay.example")
	w.reserve("pay", 0, nil, "moved.example")
	w.reserve("db", 0, nil, ":6000")
	scoped := w.as(rbac.Grant{Role: rbac.Deployer, Services: []string{"web", "db", "new", "given"}})
	check := func(request string, allowed bool) error {
		t.Helper()
		_, err := scoped.apply(request)
		if allowed && err != nil || !allowed && errcode.CodeOf(err) != errcode.Forbidden {
			t.Errorf("%s: %v, want allowed = %v", request, err, allowed)
		}
		return err
	}
	route := func(host string) string { return resources(httpRoute("web", onHost(host), toBackend("web"))) }
	port := func(n string) string {
		return resources(`{"name": "db", "service": {"exposure": {"tcpPort": ` + n + `}}}`)
	}
	check(deploys("new", `"hostNames": ["new.localhost"]`), true)
	for _, request := range []string{route("free.example"), route("own.example"), deploys("web", `"hostNames": ["free.example"]`), port("6000"), port("6001")} {
		if err := check(request, false); errcode.ReasonOf(err) != state.ReasonAddressesHeld {
			t.Errorf("%s: the reason is %q", request, errcode.ReasonOf(err))
		}
	}
	w.mustApply(deploys("given", `"hostNames": ["given.example"]`))
	check(route("given.example"), true) // this also gives up moved.example
	w.holdAddresses(25 * time.Hour)
	check(route("free.example"), true)
	check(port("6000"), true)
	check(route("own.example"), true)
	check(route("pay.example"), false)
}

func TestRoutes_ScopedUserCannotTakeALostServicesHostName(t *testing.T) {
	t.Parallel()
	addresses := []string{"pay.example", "shop.example/pay", "*.cards.example", "pay.corp.example", ":6000"}
	for _, known := range []string{"still served", "stored", "expired"} {
		w := newResourceFixture(t)
		w.mustApply(deploys("web", `"instances": 1`))
		w.mustApply(`"deploys": [{"service": "db", "template": {"command": ["app"], "protocol": "tcp"}}]`)
		want, wantPort, age := errcode.Forbidden, "TCPPortTaken", time.Minute
		if known == "expired" {
			want, wantPort, age = errcode.CodeOf(nil), "", service.ReservationPeriod+time.Minute
		}
		if known == "still served" {
			age = 2 * service.ReservationPeriod
			w.mu.Lock()
			w.gateways = []routing.GatewayState{{Name: "g", Orphaned: []string{"httproute.docs", "pay"}}}
			w.mu.Unlock()
		}
		w.reserve("pay", age, nil, addresses...)
		w.reserve("httproute.docs", age, nil, "*.docs.example")
		apply := func(scope, request string) error {
			_, err := w.as(rbac.Grant{Role: rbac.Deployer, Services: []string{scope}}).apply(request)
			return err
		}
		for _, host := range []string{"pay.example", "shop.example", "a.cards.example", "*.corp.example", "a.b.docs.example"} {
			if err := apply("web", resources(httpRoute("web", onHost(host), toBackend("web")))); errcode.CodeOf(err) != want {
				t.Errorf("%s: a route for %s: %v", known, host, err)
			}
		}
		err := apply("db", resources(`{"name": "db", "service": {"exposure": {"tcpPort": 6000}}}`))
		if errcode.ReasonOf(err) != wantPort || (err == nil) != (wantPort == "") {
			t.Errorf("%s: the TCP port: %v", known, err)
		}
		if err := apply("web2", deploys("web2", `"hostNames": ["pay.example"]`)); errcode.CodeOf(err) != want {
			t.Errorf("%s: another service: %v", known, err)
		}
		if err := apply("pay", deploys("pay", `"hostNames": ["pay.example"]`)); err != nil && known != "expired" {
			t.Errorf("%s: the lost service itself: %v", known, err)
		}
		w.mustApply(deploys("docs", `"instances": 1`))
		if err := apply("docs", resources(httpRoute("docs", onHost("*.docs.example"), toBackend("docs")))); err != nil && known == "stored" {
			t.Errorf("%s: the lost route itself: %v", known, err)
		}
	}
}

func TestRoutes_ScopedUserCannotWidenARouteAfterARestore(t *testing.T) {
	t.Parallel()
	const (
		prefix = `"path": {"value": "/api"}`
		header = `"headers": [{"name": "x-team", "value": "web"}]`
		get    = `"method": "GET"`
	)
	route := func(name, host, match string, more ...string) string {
		rule := `"rules": [{"matches": [{` + match + `}], "backendRefs": [{"name": "web"}]}]`
		return resources(httpRoute(name, append(more, onHost(host), rule)...))
	}
	shop := func(match string, more ...string) string { return route("web", "shop.example", match, more...) }
	for name, c := range map[string]struct {
		backup, request string
		allowed         bool
	}{
		"a longer path":         {shop(prefix), shop(`"path": {"type": "Exact", "value": "/api/v2"}`), true},
		"another condition":     {shop(prefix + "," + header), shop(prefix + "," + header + "," + get), true},
		"a service's host name": {route("web", "web.example", prefix), route("web", "web.example", ""), true},
		"every path":            {shop(prefix), shop(""), false},
		"a similar path":        {shop(prefix), shop(`"path": {"value": "/apis"}`), false},
		"below an exact path":   {shop(`"path": {"type": "Exact", "value": "/api"}`), shop(prefix), false},
		"an expression":         {shop(prefix), shop(`"path": {"type": "RegularExpression", "value": "/api/x|/pay"}`), false},
		"any header":            {shop(header), shop(""), false},
		"any query":             {shop(`"queryParams": [{"name": "a", "value": "b"}]`), shop(""), false},
		"any method":            {shop(get), shop(""), false},
		"the public listeners":  {shop(prefix, onInternal), shop(prefix), false},
		"a second route":        {shop(prefix), route("new", "shop.example", ""), false},
		"a service":             {shop(prefix), deploys("new", `"hostNames": ["shop.example"]`), false},
		"a wildcard's depth":    {shop(prefix), route("new", "*.web.example", ""), false},
		"a wildcard's path":     {shop(prefix), deploys("new", `"hostNames": ["*.web.example/api"]`), false},
		"an alias": {
			resources(`{"name": "web", "service": {"aliases": ["shop.example"]}}`), deploys("new", `"hostNames": ["shop.example"]`), false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newResourceFixture(t)
			w.mustApply(deploys("web", `"hostNames": ["web.example", "*.web.example"]`))
			w.mustApply(c.backup)
			w.cluster.Store(&service.ClusterState{TermAge: time.Minute})
			scoped := w.as(rbac.Grant{Role: rbac.Deployer, Services: []string{"web", "new"}})
			applyAfter := func(d time.Duration) error {
				w.holdAddresses(d)
				_, err := scoped.apply(c.request)
				return err
			}
			if err := applyAfter(time.Hour); c.allowed && err != nil || !c.allowed && errcode.ReasonOf(err) != state.ReasonAddressesHeld {
				t.Errorf("an hour after the restore: %v, want allowed = %v", err, c.allowed)
			}
			if err := applyAfter(25 * time.Hour); err != nil {
				t.Errorf("after a day: %v", err)
			}
		})
	}
}
