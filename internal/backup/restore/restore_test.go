package restore

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/view"
)

var now = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

// parse reads documents from lines of the form KIND NAME BODY.
func parse(lines ...string) documents {
	docs := documents{}
	for _, line := range lines {
		fields := strings.SplitN(line, " ", 3)
		docs.add(store.Document{Key: store.Key{Kind: fields[0], Name: fields[1]}, Version: 1, Body: []byte(fields[2])})
	}
	return docs
}

func deployed(name, fields string) string {
	return fmt.Sprintf(`desired %s {"service": %[1]q, "instances": 1%s}`, name, fields)
}

func account(name, grants string) string {
	return fmt.Sprintf(`account %s {"name": %[1]q, "grants": [%s], "tokens": [{"id": "t", "expiresAt": "2031-01-01T00:00:00Z"}]}`, name, grants)
}

// shop returns a route to the service web that has one rule for each of the paths. Those that end in "!" are protected.
func shop(host string, paths ...string) *rules.Set {
	s := &rules.Set{Name: "httproute.shop", Hosts: []string{host}, Listeners: []rules.Listener{rules.HTTP}}
	for _, path := range paths {
		path, password, protected := strings.Cut(path, "!")
		r := rules.Rule{Matches: []rules.Match{{Path: path}}, Backends: []rules.Backend{{Service: "web", Weight: 1}}}
		if protected {
			r.Protection = &rules.Protection{Users: map[string]string{"ann": password}}
		}
		s.Rules = append(s.Rules, r)
	}
	return s
}

func ruleSet(s *rules.Set) string { return "rule-set " + s.Name + " " + string(encode(s)) }

// restored returns the documents that result from a restore. later is nil if the store is lost.
func restored(backup, later documents, confirmed bool) (documents, Result) {
	b := &Backup{ID: "1", Time: now.Add(-time.Hour), Version: view.Version{Incarnation: "i", Epoch: 3, Counter: 10}, documents: backup}
	result := b.Amend(&Survivors{store: later, storeIsCurrent: later != nil}, Options{Epoch: 1003, Confirmed: confirmed, Now: now})
	docs := backup.clone()
	for _, w := range result.Writes {
		delete(docs[w.Key.Kind], w.Key.Name)
		if !w.Delete {
			docs.add(store.Document{Key: w.Key, Version: 10, Body: w.Body})
		}
	}
	return docs, result
}

// describe says who can reach the service web.
func describe(docs documents) string {
	r := reachOfServices(docs)["web"]
	hold, _ := get(docs, policy.KindHold, apikind.Singleton)
	p, _ := get(docs, policy.Kind, "web")
	state := map[bool]string{true: "public", false: "private"}[r.public]
	if hold.Closes("web") {
		state = "held"
	}
	words := slices.Concat([]string{state}, holdersOf(map[string]reach{"web": r}, nil)[0].addresses, p.AllowedCallers, []string{p.Owner})
	return strings.TrimSpace(strings.Join(slices.Compact(words), " "))
}

func TestAmend_StricterServiceWins(t *testing.T) {
	t.Parallel()
	var (
		public, private = deployed("web", ""), deployed("web", `, "clusterLocal": true`)
		named           = deployed("web", `, "hostNames": ["a.test"]`)
		database        = deployed("web", `, "template": {"protocol": "tcp"}`)
		callers         = func(list string) string { return `policy web {"allowedCallers": [` + list + `]}` }
		deny            = `defaultaccess region {"mode": "deny"}`
		port            = `exposure web {"service": "web", "tcpPort": 5432}`
	)
	for name, c := range map[string]struct {
		backup, later []string
		want          string
	}{
		"unchanged":               {[]string{named}, []string{named}, "public a.test"},
		"made private":            {[]string{public}, []string{private}, "private"},
		"made public":             {[]string{private}, []string{public}, "private"},
		"name removed":            {[]string{named}, []string{public}, "public"},
		"name added":              {[]string{public}, []string{named}, "public"},
		"deleted":                 {[]string{named}, nil, "held a.test"},
		"deleted, name passed on": {[]string{named}, []string{deployed("pay", `, "hostNames": ["a.test"]`)}, "held"},
		"port closed":             {[]string{database, port}, []string{database}, "private"},
		"port made internal":      {[]string{database, port}, []string{database, strings.Replace(port, "}", `, "clusterLocal": true}`, 1)}, "private :5432"},
		"unexposed":               {[]string{`exposure web {"service": "web", "external": true, "hostNames": ["a.test"]}`}, nil, "private"},
		"restricting exposure":    {[]string{public, `exposure web {"service": "web", "clusterLocal": true}`}, []string{public}, "private"},
		"callers restricted":      {[]string{public}, []string{public, callers(`"caller/a"`)}, "private caller/a"},
		"callers lifted":          {[]string{public, callers(`"caller/a"`)}, []string{public}, "private caller/a"},
		"callers changed":         {[]string{public, callers(`"caller/*"`)}, []string{public, callers(`"caller/a", "service/b"`)}, "private caller/a"},
		"callers replaced":        {[]string{public, callers(`"caller/a"`)}, []string{public, callers(`"caller/b"`)}, "private caller/b"},
		"denied by default":       {[]string{public, callers(`"caller/a"`)}, []string{public, deny}, "private"},
		"mutual TLS required":     {[]string{public, callers("")}, []string{public, `defaultaccess region {"mode": "allow", "mtls": true}`}, "public"},
		"another owner":           {[]string{public, `policy web {"owner": "a"}`}, []string{public, `policy web {"owner": "b"}`}, "public b"},
	} {
		docs, result := restored(parse(c.backup...), parse(c.later...), false)
		if got := describe(docs); got != c.want {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
		if name == "unchanged" && (len(result.Kept) > 0 || result.Waiting.String() != "") {
			t.Errorf("an unchanged store gives %+v and %+v", result.Kept, result.Waiting)
		}
		confirmed, _ := restored(parse(c.backup...), parse(c.later...), true)
		if got, want := describe(confirmed), strings.Replace(c.want, "held", "public", 1); got != want {
			t.Errorf("%s, confirmed: %q, want %q", name, got, want)
		}
	}
}

func TestAmend_StricterRouteWins(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		backup, later *rules.Set
		laterWins     bool
	}{
		"protected":          {shop("a.test", "/"), shop("a.test", "/", "/admin!x"), true},
		"added":              {nil, shop("a.test", "/admin!x"), true},
		"added and open":     {nil, shop("a.test", "/"), false},
		"another password":   {shop("a.test", "/admin!x"), shop("a.test", "/admin!y"), true},
		"protection removed": {shop("a.test", "/admin!x"), shop("a.test", "/admin"), false},
		"path removed":       {shop("a.test", "/a", "/b"), shop("a.test", "/a"), true},
		"path added":         {shop("a.test", "/a"), shop("a.test", "/a", "/b"), false},
		"another host name":  {shop("a.test", "/"), shop("b.test", "/"), true},
		"deleted":            {shop("a.test", "/"), nil, true},
		"protected, deleted": {shop("a.test", "/admin!x"), &rules.Set{Name: "httproute.shop"}, false},
	} {
		region := func(s *rules.Set, spec string) documents {
			if s == nil {
				return parse(deployed("web", ""))
			}
			return parse(deployed("web", ""), ruleSet(s), "httproute shop "+spec)
		}
		backup, later := region(c.backup, `{"by": "backup"}`), region(c.later, `{"by": "later"}`)
		docs, _ := restored(backup, later, true)
		want := map[bool]documents{true: later, false: backup}[c.laterWins]
		for kind, key := range map[string]string{"rule-set": "httproute.shop", "httproute": "shop"} {
			if got := docs[kind][key].Body; string(got) != string(want[kind][key].Body) {
				t.Errorf("%s: the %s is %s", name, kind, got)
			}
		}
	}
}

func TestAmend_StricterUsersAndRegionWin(t *testing.T) {
	t.Parallel()
	const admin, viewer = `{"role": "admin"}`, `{"role": "viewer"}`
	docs, result := restored(parse(
		account("demoted", admin), account("promoted", viewer), account("removed", admin),
		`oidc provider {"id": "1", "groups": {"ops": [`+admin+`], "former": [`+admin+`]}}`,
		`token used {}`, `token unused {}`, `export web {"spec": {"to": ["us", "ap"]}}`, `sink dns {"spec": {}}`,
	), parse(
		account("demoted", viewer), account("promoted", admin), account("added", admin),
		`oidc provider {"id": "1", "groups": {"ops": [`+viewer+`], "new": [`+admin+`]}}`,
		`token used {"usedBy": "host/a"}`, `token unused {}`, `export web {"spec": {"to": ["us"]}}`,
		`defaultaccess region {"mode": "deny", "mtls": true}`, `revoked host.a {}`,
	), true)
	for key, want := range map[string]string{
		"account demoted": `"grants":[{"role":"viewer"}]`, "account promoted": `"viewer"`, "account removed": "", "account added": "",
		"oidc provider": `"groups":{"ops":[{"role":"viewer"}]}`, "token used": "", "token unused": "{}", "export web": `["us"]`,
		"sink dns": "", "defaultaccess region": `{"mode":"deny","mtls":true}`, "revoked host.a": "{}",
	} {
		kind, name, _ := strings.Cut(key, " ")
		if got := string(docs[kind][name].Body); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%s = %q, want %q", key, got, want)
		}
	}
	if len(result.Trusted) > 0 || len(result.Kept) != 7 {
		t.Errorf("trusted: %v; kept: %v", result.Trusted, result.Kept)
	}
}

func TestAmend_WithoutSurvivorsEverythingWaits(t *testing.T) {
	t.Parallel()
	backup := parse(deployed("web", ""), deployed("db", `, "clusterLocal": true`), account("ann", `{"role": "admin"}`), `token join {}`)
	docs, result := restored(backup, nil, false)
	if w := result.Waiting; !w.Tokens || !w.Exclusive || !slices.Equal(w.Services, []string{"web"}) || len(docs["token"]) > 0 {
		t.Errorf("waiting: %+v; join tokens: %v", w, docs["token"])
	}
	again, result := restored(backup, docs, false)
	if !result.Waiting.Tokens || describe(again) != "held" {
		t.Errorf("a second restore has ended the hold: %+v", result.Waiting)
	}
	if _, result := restored(backup, nil, true); result.Waiting.String() != "" {
		t.Errorf("waiting after a confirmation: %+v", result.Waiting)
	}
}

// The result of commonGrants allows nothing that the later grants forbid, and equal grants lose nothing.
func TestCommonGrants(t *testing.T) {
	t.Parallel()
	all := []rbac.Grant{{Role: rbac.Admin}}
	for _, role := range []rbac.Role{rbac.Viewer, rbac.Deployer, rbac.Operator} {
		all = append(all, rbac.Grant{Role: role}, rbac.Grant{Role: role, Owners: []string{"team"}})
		for _, services := range [][]string{{"*"}, {"pay-*"}, {"pay-api", "web"}, {"web", "db"}} {
			all = append(all, rbac.Grant{Role: role, Services: services})
		}
	}
	objects := []rbac.Object{{}, {Name: "pay-api"}, {Name: "pay-ui"}, {Name: "web"}, {Name: "db"}, {Name: "x", Owner: "team"}}
	for _, a := range all {
		for _, b := range all {
			restored, later := rbac.Grants{a}, rbac.Grants{b}
			both, narrowed := commonGrants(restored, later)
			if a.String() == b.String() && narrowed {
				t.Errorf("%s is narrowed by itself", a)
			}
			byOwnerAndName := len(a.Owners) != len(b.Owners) && a.Scoped() && b.Scoped() // these cannot be compared
			for _, p := range []rbac.Permission{rbac.ReadServices, rbac.DeployServices, rbac.OperateServices, rbac.ManageUsers} {
				for _, o := range objects {
					if got, want := both.Allow(p, o), restored.Allow(p, o) && later.Allow(p, o); got != want && (got || !byOwnerAndName) {
						t.Errorf("%s and %s give %s, for which %s on %v is %t", a, b, both, p, o, got)
					}
				}
			}
		}
	}
}

func TestJudge(t *testing.T) {
	t.Parallel()
	afterRestore := survey{At: now, Backup: view.Version{Incarnation: "i", Epoch: 3, Counter: 10}, Epoch: 1003, AskThrough: 1003}
	storeSurvived := afterRestore
	storeSurvived.AskThrough = 0
	for name, c := range map[string]struct {
		survey                survey
		leader, epoch, commit uint64
		after                 time.Duration
		want                  standing
	}{
		"no change since the backup": {afterRestore, 1004, 3, 9, 0, equal},
		"later changes":              {afterRestore, 1004, 3, 15, 0, ahead},
		"a later leader":             {afterRestore, 1004, 5, 11, 0, ahead},
		"older than the backup":      {afterRestore, 1004, 2, 5, 0, known},
		"too late":                   {afterRestore, 1004, 3, 15, restoreTrust, known},
		"of the restored store":      {afterRestore, 1004, 1004, 30, 0, known},
		"the store survived":         {storeSurvived, 1004, 3, 15, 0, known},
		"an ordinary election":       {survey{}, 4, 3, 10, 0, known},
		"a copy of the database":     {survey{}, 4, 3, 15, 0, ahead},
		"a copy, a later leader":     {survey{}, 4, 6, 15, 0, ahead},
		"a copy, too late":           {survey{}, 4, 3, 15, copyTrust, known},
	} {
		l := leadership{epoch: view.Epoch{Incarnation: "i", Number: c.leader}, firstCommit: 11, start: now}
		g := routing.GatewayState{Serving: view.Version{Incarnation: "i", Epoch: c.epoch, Counter: c.commit}, Epoch: view.Epoch{Incarnation: "i", Number: c.epoch}}
		if got := judge(g, l, c.survey, now.Add(c.after)).standing; got != c.want {
			t.Errorf("%s: standing %d, want %d", name, got, c.want)
		}
	}
}

func follow(docs documents, s standing, routes ...routing.Route) {
	(&amendment{docs: docs, now: now}).followGateway(witness{s, 10, now}, routes)
}

func TestGateway_NarrowsOrVouches(t *testing.T) {
	t.Parallel()
	both, one := []string{"a.test", "b.test"}, []string{"a.test"}
	for name, c := range map[string]struct {
		standing standing
		route    routing.Route
		fields   string
		want     string
	}{
		"the same":          {ahead, routing.Route{Service: "web", Hosts: both}, "", "public a.test b.test"},
		"no later change":   {equal, routing.Route{Service: "web", Hosts: one}, "", "public a.test b.test"},
		"made private":      {ahead, routing.Route{Service: "web", Hosts: both, Visibility: routing.Internal}, "", "private a.test b.test"},
		"name removed":      {ahead, routing.Route{Service: "web", Hosts: one}, "", "public a.test"},
		"deleted":           {ahead, routing.Route{Service: "web", Deleted: true}, "", "held a.test b.test"},
		"another store":     {foreign, routing.Route{Service: "web", Hosts: one}, "", "held a.test b.test"},
		"changed meanwhile": {ahead, routing.Route{Service: "web", Hosts: one}, `, "at": "2030-01-02T00:00:00Z"`, "public a.test b.test"},
	} {
		docs, _ := restored(parse(deployed("web", `, "hostNames": ["a.test", "b.test"]`+c.fields)), nil, false)
		follow(docs, c.standing, c.route)
		hold, _ := get(docs, policy.KindHold, apikind.Singleton)
		if got := describe(docs); got != c.want || !hold.Exclusive {
			t.Errorf("%s: %q, want %q; hold: %+v", name, got, c.want, hold)
		}
	}
}

func TestGateway_KeepsLaterProtection(t *testing.T) {
	t.Parallel()
	protected := shop("a.test", "/", "/admin!new")
	entry := func(s *rules.Set, sequence uint64) routing.Route {
		return routing.Route{Service: s.Name, Sequence: sequence, Rules: rules.Encode(s)}
	}
	byOperator := shop("a.test", "/")
	byOperator.Written = now.UnixNano()
	for name, c := range map[string]struct {
		stored  *rules.Set
		version uint64
		lost    bool
	}{
		"a new route":               {nil, 0, true},
		"an open route":             {shop("a.test", "/"), 5, true},
		"an older password":         {shop("a.test", "/admin!old"), 5, true},
		"the same protection":       {shop("a.test", "/admin!new"), 5, false},
		"replaced by a scoped user": {shop("a.test", "/"), 12, true},
		"replaced by an operator":   {byOperator, 12, false},
	} {
		docs := documents{}
		if c.stored != nil {
			docs.add(store.Document{Key: store.Key{Kind: rules.Kind.Name, Name: c.stored.Name}, Version: c.version, Body: encode(c.stored)})
		}
		follow(docs, ahead, entry(protected, 20))
		stored, _ := get(docs, rules.Kind, protected.Name)
		if (stored.Lost != "") != c.lost || strings.Contains(stored.Lost, "new") {
			t.Errorf("%s: the lost rules are %q", name, stored.Lost)
		}
		follow(docs, ahead, entry(shop("a.test", "/admin!stale"), 15))
		if stored, _ = get(docs, rules.Kind, protected.Name); c.lost && rules.KeptSequence(stored.Lost) != 20 {
			t.Errorf("%s: a gateway with older rules has replaced the newer ones: %s", name, stored.Lost)
		}
	}
}

func TestGateway_KeepsNarrowerAndDeletedRoutes(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		served        *rules.Set
		lost, deleted bool
	}{
		"the same":       {served: shop("a.test", "/a", "/b")},
		"wider":          {served: shop("a.test", "/")},
		"a path removed": {served: shop("a.test", "/a"), lost: true},
		"deleted":        {deleted: true},
	} {
		docs := parse(deployed("web", ""), ruleSet(shop("a.test", "/a", "/b")), "httproute shop {}")
		routes := []routing.Route{{Service: "web"}}
		if c.served != nil {
			routes = append(routes, routing.Route{Service: c.served.Name, Sequence: 20, Rules: rules.Encode(c.served)})
		}
		follow(docs, ahead, routes...)
		stored, exists := get(docs, rules.Kind, "httproute.shop")
		if (rules.KeptSequence(stored.Lost) == 20) != c.lost || exists == c.deleted || docs.has(recordOf("httproute"), "shop") == c.deleted {
			t.Errorf("%s: the route is %+v", name, stored)
		}
	}
}

func TestAlerts_NameWhatTheRestoreLost(t *testing.T) {
	t.Parallel()
	backup := parse(deployed("web", `, "hostNames": ["a.test"]`), `hostname a.test {"service": "web"}`)
	docs, _ := restored(backup, nil, false)
	follow(docs, ahead,
		routing.Route{Service: "web", Hosts: []string{"a.test"}, Visibility: routing.Internal},
		routing.Route{Service: "pay", Hosts: []string{"a.test/pay", "pay.test"}, TCP: routing.TCPPort{Number: 6000}},
		routing.Route{Service: "httproute.shop", Sequence: 20, Rules: rules.Encode(shop("b.test", "/admin!x"))},
	)
	if r, _ := get(docs, service.KindReservation, "pay"); len(r.Addresses) != 3 {
		t.Errorf("the reservation of the lost service is %+v", r)
	}
	db := memory.Open(memory.Options{})
	if _, err := db.Apply(t.Context(), store.Transaction{ID: "1", Writes: docs.writesSince(nil)}); err != nil {
		t.Fatal(err)
	}
	tables := tabletest.Open(t, db).Snapshot()
	for after, want := range map[time.Duration]string{
		time.Hour:      "RestoreUnconfirmed , RestrictionKept service/web, OrphanedService httproute/shop, AddressReassigned a.test/pay",
		25 * time.Hour: "RestoreUnconfirmed , OrphanedService httproute/shop",
	} {
		var got []string
		for _, a := range alerts(tables, now.Add(after)) {
			got = append(got, string(a.Reason)+" "+cmp.Or(a.Details["object"], a.Details["route"], a.Details["address"]))
		}
		if strings.Join(got, ", ") != want {
			t.Errorf("after %s: %q, want %q", after, got, want)
		}
	}
}

func TestLaterPathsSurvive(t *testing.T) {
	const admin, other = `[{"path":"/admin","callers":["service/ops"]}]`, `[{"path":"/other","callers":["service/ops"]}]`
	with := func(paths string) documents { return parse(deployed("web", ""), `policy web {"paths": `+paths+`}`) }
	pathsIn := func(docs documents) string {
		p, _ := get(docs, policy.Kind, "web")
		return p.Paths.Encode()
	}
	for _, tc := range [][2]string{{"[]", admin}, {other, admin}, {admin, "[]"}} {
		if docs, _ := restored(with(tc[0]), with(tc[1]), false); pathsIn(docs) != admin {
			t.Errorf("a backup with %s and a store with %s leave %s", tc[0], tc[1], pathsIn(docs))
		}
	}
	for stored, want := range map[string]string{"[]": admin + " true", admin: admin + " true", other: other + " false"} {
		docs := with(stored)
		follow(docs, ahead, routing.Route{Service: "web", Paths: admin})
		if got := fmt.Sprint(pathsIn(docs), " ", reachOfServices(docs)["web"].public); got != want {
			t.Errorf("a backup with %s and a gateway with %s leave %s, want %s", stored, admin, got, want)
		}
	}
}
