package exposure

import (
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/view"
)

func TestAccess(t *testing.T) {
	deployed := func(edit func(*service.Snapshot)) service.Snapshot {
		s := service.Snapshot{Desired: service.Doc[service.Desired]{Version: 1}}
		edit(&s)
		return s
	}
	var (
		external  service.Snapshot
		public    = deployed(func(*service.Snapshot) {})
		requested = deployed(func(s *service.Snapshot) { s.Desired.Value.ClusterLocal = true })
		applied   = deployed(func(s *service.Snapshot) { s.Catalog.Value.ClusterLocal = true })
		published = deployed(func(s *service.Snapshot) { s.Routes.Value.Current.Visibility = routing.Internal })
		tcp       = deployed(func(s *service.Snapshot) { s.Desired.Value.Template.Protocol = view.TCP })
	)
	const restricted = `{"allowedCallers": ["caller/a"]}`
	for name, c := range map[string]struct {
		snapshot         service.Snapshot
		policy, exposure string
		want             routing.Visibility
		reason           alert.Reason
	}{
		"deployed":               {public, "", "", routing.Public, ReasonPublic},
		"becoming private":       {requested, "", "{}", routing.Internal, ReasonClusterLocal},
		"becoming public":        {applied, "", "", routing.Internal, ReasonClusterLocal},
		"private route":          {published, "", "", routing.Internal, ReasonClusterLocal},
		"restricted":             {public, restricted, "", routing.Hidden, ReasonCallerRestricted},
		"restricted and local":   {requested, restricted, "", routing.Hidden, ReasonCallerRestricted},
		"restricted and exposed": {public, restricted, "{}", routing.Public, ReasonExposed},
		"corrupt policy":         {public, "{", "", routing.Hidden, ReasonCorrupt},
		"corrupt and exposed":    {public, "{", "{}", routing.Hidden, ReasonCorrupt},
		"corrupt exposure":       {public, "", "{", routing.Hidden, ReasonCorrupt},
		"deployed tcp":           {tcp, "", "{}", routing.Hidden, ReasonTCP},
		"external":               {external, "", "", routing.Hidden, ReasonNotExposed},
		"external and exposed":   {external, "", `{"external": true}`, routing.Public, ReasonExposed},
		"external tcp":           {external, `{"protocol": "tcp"}`, `{"external": true}`, routing.Hidden, ReasonTCP},
	} {
		ix := NewIndex()
		for kind, body := range map[string]string{policy.Kind.Name: c.policy, policy.KindExposure.Name: c.exposure} {
			if body != "" {
				ix.Put(kind, "web", 1, []byte(body))
			}
		}
		c.snapshot.Service = "web"
		if got := ix.Access(&c.snapshot); got.Visibility != c.want || got.Condition().Reason != c.reason {
			t.Errorf("%s: Access = %v (%s), want %v (%s)", name, got.Visibility, got.Reason, c.want, c.reason)
		}
	}
}

func TestAccess_DefaultDenyClosesOnlyTheInternalListener(t *testing.T) {
	for _, c := range []struct {
		clusterLocal bool
		kind, body   string
		want         routing.Visibility
	}{
		{false, "", "", routing.Public},
		{true, "", "", routing.Hidden},
		{true, policy.KindExposure.Name, "{}", routing.Internal},
		{true, policy.Kind.Name, `{"allowedCallers": ["*"]}`, routing.Internal},
	} {
		ix := NewIndex()
		ix.Put(authz.KindMode.Name, authz.ModeRecordName, 1, []byte(`{"mode": "deny"}`))
		ix.Put(c.kind, "web", 1, []byte(c.body))
		s := service.Snapshot{Service: "web", Desired: service.Doc[service.Desired]{Version: 1}}
		s.Desired.Value.ClusterLocal = c.clusterLocal
		if got := ix.Access(&s); got.Visibility != c.want {
			t.Errorf("%+v: Access = %v (%s)", c, got.Visibility, got.Reason)
		}
	}
}

func TestAccess_TCPPort(t *testing.T) {
	const port = `{"tcpPort": 5432}`
	for name, c := range map[string]struct {
		protocol     view.Protocol
		clusterLocal bool
		exposure     string
		want         routing.TCPPort
	}{
		"not asked":        {view.TCP, false, "{}", routing.TCPPort{}},
		"public":           {view.TCP, false, port, routing.TCPPort{Number: 5432}},
		"becoming private": {view.TCP, true, port, routing.TCPPort{Number: 5432, Internal: true}},
		"no longer tcp":    {view.HTTP, false, port, routing.TCPPort{}},
	} {
		ix, s := NewIndex(), service.Snapshot{Service: "db"}
		s.Desired.Version, s.Desired.Value.Template.Protocol, s.Desired.Value.ClusterLocal = 1, c.protocol, c.clusterLocal
		ix.Put(policy.KindExposure.Name, "db", 1, []byte(c.exposure))
		ix.Put(policy.Kind.Name, "db", 1, []byte(`{"allowedCallers": ["caller/a"]}`))
		if r, _ := ix.Route(&s, routing.Route{Service: "db"}, true); r.TCP != c.want || r.Visibility != routing.Hidden {
			t.Errorf("%s: port %+v and visibility %v, want %+v and hidden", name, r.TCP, r.Visibility, c.want)
		}
	}
}

func TestPaths_FailClosedWhereNothingSeesThem(t *testing.T) {
	routed := func(templates ...workload.Template) *service.Snapshot {
		s := &service.Snapshot{Service: "web", Desired: service.Doc[service.Desired]{Version: 1}}
		for i, template := range templates {
			name := fmt.Sprint("web-", i)
			s.Revisions = append(s.Revisions, service.Doc[service.Revision]{Version: 1, Value: service.Revision{Name: name, Template: template}})
			s.Routes.Value.Current.Splits = append(s.Routes.Value.Current.Splits, routing.Split{Revision: name, Allowed: []string{name}})
		}
		return s
	}
	secure, plain, tcp := workload.Template{MTLS: true}, workload.Template{}, workload.Template{MTLS: true, Protocol: view.TCP}
	ix := NewIndex()
	ix.Put(policy.Kind.Name, "web", 1, []byte(`{"paths": [{"path": "/admin", "callers": ["service/ops"]}]}`))
	ix.Put(policy.KindExposure.Name, "web", 1, []byte(`{"tcpPort": 5432}`))
	for name, tc := range map[string]struct {
		snapshot *service.Snapshot
		enforces bool
	}{
		"mutual TLS":           {routed(secure, secure), true},
		"a plaintext revision": {routed(secure, plain), false},
		"tcp":                  {routed(tcp), false},
		"not deployed":         {&service.Snapshot{Service: "web"}, false},
	} {
		if a := ix.Access(tc.snapshot); a.EnforcesCallerPaths(tc.snapshot) != tc.enforces || a.TCP.Number != 0 {
			t.Errorf("%s: got %+v", name, a)
		}
	}
}
