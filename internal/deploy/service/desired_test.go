package service

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"

	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestServiceName_Validation(t *testing.T) {
	for name, ok := range map[string]bool{
		"hello": true, "web-shop": true, "a": true, "0": true, strings.Repeat("a", 49): true,
		"": false, strings.Repeat("a", 50): false, "Hello": false, "-a": false, "a-": false,
		"a.b": false, "a_b": false, "blue---hello": false, "héllo": false, "a b": false,
	} {
		if err := naming.CheckServiceName(name); (err == nil) != ok {
			t.Errorf("CheckServiceName(%q) = %v, want valid = %v", name, err, ok)
		}
	}
}

func TestHostName_Normalization(t *testing.T) {
	for _, c := range []struct{ in, want string }{
		{"shop.example.com", "shop.example.com"},
		{"Shop.Example.COM.", "shop.example.com"},
		{"hello.localhost", "hello.localhost"},
		{"api.hello.localhost", "api.hello.localhost"},
		{"other.localhost", ""},
		{"api.other.localhost", ""},
		{"blue---hello.localhost", ""},
		{"blue---shop.example.com", ""},
		{"127.0.0.1", ""},
		{"::1", ""},
		{"shop.example.com:8080", ""},
		{"http://shop.example.com", ""},
		{"*.example.com", "*.example.com"},
		{"*.com", ""},
		{"*.other.localhost", ""},
		{"a..b", ""},
		{"", ""},
		{strings.Repeat("a", 64) + ".com", ""},
		{strings.Repeat("a.", 127) + "com", ""},
	} {
		got, err := naming.NormalizeHostName("hello", c.in)
		if got != c.want || (err == nil) != (c.want != "") {
			t.Errorf("NormalizeHostName(%q) = %q, %v; want %q", c.in, got, err, c.want)
		}
	}
}

func FuzzNormalizeHostName(f *testing.F) {
	for _, s := range []string{"shop.example.com", "A.localhost", "a---b.c", "..", "é.x"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, in string) {
		once, err := naming.NormalizeHostName("hello", in)
		if err != nil {
			return
		}
		if twice, err := naming.NormalizeHostName("hello", once); err != nil || twice != once {
			t.Fatalf("%q became %q, and then %q, %v", in, once, twice, err)
		}
		if strings.HasSuffix(once, "."+naming.LocalDomain) && !strings.HasSuffix("."+once, "."+naming.LocalHost("hello")) {
			t.Fatalf("accepted %q, which belongs to another service", once)
		}
	})
}

func validTemplate() workload.Template {
	return workload.Template{Command: []string{"python3", "-m", "http.server"}}
}

func TestTemplate_Validation(t *testing.T) {
	for name, c := range map[string]struct {
		edit func(*workload.Template)
		want string // error substring; empty if valid
	}{
		"good":              {func(*workload.Template) {}, ""},
		"no command":        {func(t *workload.Template) { t.Command = nil }, "no command"},
		"empty command":     {func(t *workload.Template) { t.Command = []string{""} }, "no command"},
		"relative":          {func(t *workload.Template) { t.Command = []string{"./bin/hello"} }, "relative path"},
		"absolute":          {func(t *workload.Template) { t.Command = []string{"/usr/bin/python3"} }, ""},
		"artifact":          {func(t *workload.Template) { t.Command[0], t.Artifact = "./x", "sha256:"+strings.Repeat("a", 64) }, ""},
		"bad artifact":      {func(t *workload.Template) { t.Artifact = "sha256:xyz" }, "invalid artifact digest"},
		"zero byte":         {func(t *workload.Template) { t.Command = []string{"a", "b\x00"} }, "NUL byte"},
		"env name":          {func(t *workload.Template) { t.Env = map[string]string{"1A": ""} }, "invalid environment variable name"},
		"env PORT":          {func(t *workload.Template) { t.Env = map[string]string{"PORT": "1"} }, "is reserved"},
		"env FAIRLEAD_X":    {func(t *workload.Template) { t.Env = map[string]string{"FAIRLEAD_SERVICE": "1"} }, "is reserved"},
		"env value":         {func(t *workload.Template) { t.Env = map[string]string{"A": "\x00"} }, "NUL byte"},
		"env huge":          {func(t *workload.Template) { t.Env = map[string]string{"A": strings.Repeat("x", 200<<10)} }, "bytes"},
		"relative dir":      {func(t *workload.Template) { t.Dir = "site" }, "absolute"},
		"ready path":        {func(t *workload.Template) { t.Probes.Readiness = fleet.HTTPProbe("healthz") }, "readiness probe"},
		"ready path escape": {func(t *workload.Template) { t.Probes.Readiness = fleet.HTTPProbe("/%zz") }, "readiness probe"},
		"ready path spaces": {func(t *workload.Template) { t.Probes.Readiness = fleet.HTTPProbe("/a b") }, "readiness probe"},
		"user":              {func(t *workload.Template) { t.User = "a:b" }, "invalid user"},
		"concurrency":       {func(t *workload.Template) { t.Concurrency = -1 }, "concurrency"},
		"drain":             {func(t *workload.Template) { t.Drain = -time.Second }, "drain time"},
		"timeout":           {func(t *workload.Template) { t.RequestTimeout = 48 * time.Hour }, "request timeout"},
		"ready timeout":     {func(t *workload.Template) { t.ReadyTimeout = time.Millisecond }, "too short"},
		"group":             {func(t *workload.Template) { t.Group = "x.y" }, "not a DNS label"},
		"handover":          {func(t *workload.Template) { t.Handover = "sudden" }, "unknown handover mode"},
	} {
		tmpl := validTemplate()
		c.edit(&tmpl)
		err := tmpl.Validate()
		if c.want == "" {
			if err != nil {
				t.Errorf("%s: unexpected error: %v", name, err)
			}
			continue
		}
		var in *naming.InputError
		if !errors.As(err, &in) || !strings.Contains(in.Problem, c.want) {
			t.Errorf("%s: got %v, want an InputError containing %q", name, err, c.want)
		}
	}
}

func TestDeploy_IgnoresDeletedServiceSettings(t *testing.T) {
	base := &Desired{Service: "hello", Generation: 4, Deleted: true, Instances: 5, RestartGeneration: 2, Template: validTemplate(), Traffic: []Target{{Revision: "hello-00001", Percent: 100}}}
	next, err := Deploy(base, "hello", DeployEdit{Template: validTemplate()}, Catalog{}, nil)
	if err != nil {
		t.Fatal(err)
	}
	want := Desired{Service: "hello", Generation: 5, Instances: 1, RestartGeneration: 2, Template: validTemplate()}
	want.Changes = []Change{{Generation: 5, Kind: ChangeDeploy}}
	if d := cmp.Diff(want, next); d != "" {
		t.Error(d)
	}
}

func catalogWith(parts ...TrafficShare) Catalog { return Catalog{Service: "hello", Traffic: parts} }

func TestDeploy_ChangesTrafficOnlyOnRequest(t *testing.T) {
	one := TrafficShare{Revision: "hello-00001", Percent: 100}
	for name, c := range map[string]struct {
		old     []Target
		catalog Catalog
		edit    DeployEdit
		want    []Target
		wantErr string
	}{
		"no flags": {edit: DeployEdit{}},
		"a pin is kept": {
			old:  []Target{{Revision: "hello-00001", Percent: 100}, {}},
			want: []Target{{Revision: "hello-00001", Percent: 100}, {}},
		},
		"no traffic": {
			catalog: catalogWith(one), edit: DeployEdit{NoTraffic: true},
			want: []Target{{Revision: "hello-00001", Percent: 100, UntilNextRelease: true}, {}},
		},
		"no traffic with a tag": {
			catalog: catalogWith(one), edit: DeployEdit{NoTraffic: true, Tag: "blue"},
			want: []Target{{Revision: "hello-00001", Percent: 100, UntilNextRelease: true}, {Tag: "blue"}},
		},
		"no traffic without a serving revision": {edit: DeployEdit{NoTraffic: true}, wantErr: "has no serving revision"},
		"an earlier tag stays on its revision": {
			catalog: catalogWith(one, TrafficShare{Revision: "hello-00002", Tag: "blue"}), edit: DeployEdit{NoTraffic: true, Tag: "green"},
			want: []Target{{Revision: "hello-00001", Percent: 100, UntilNextRelease: true}, {Revision: "hello-00002", Tag: "blue"}, {Tag: "green"}},
		},
		"a tag moves": {
			catalog: catalogWith(one, TrafficShare{Revision: "hello-00002", Tag: "blue"}), edit: DeployEdit{NoTraffic: true, Tag: "blue"},
			want: []Target{{Revision: "hello-00001", Percent: 100, UntilNextRelease: true}, {Tag: "blue"}},
		},
		"a tag alone": {edit: DeployEdit{Tag: "blue"}, want: []Target{{Percent: 100, Tag: "blue"}}},
		"tag with pinned traffic": {
			old: []Target{{Revision: "hello-00001", Percent: 100}}, edit: DeployEdit{Tag: "blue"},
			want: []Target{{Revision: "hello-00001", Percent: 100}, {Tag: "blue"}},
		},
		"bad tag":  {edit: DeployEdit{Tag: "Blue"}, wantErr: "not a DNS label"},
		"long tag": {edit: DeployEdit{Tag: strings.Repeat("a", 56)}, wantErr: "too long"},
	} {
		c.edit.Template = validTemplate()
		old := &Desired{Service: "hello", Generation: 3, Instances: 1, Template: validTemplate(), Traffic: c.old}
		next, err := Deploy(old, "hello", c.edit, c.catalog, nil)
		if c.wantErr != "" {
			if err == nil || !strings.Contains(err.Error(), c.wantErr) {
				t.Errorf("%s: got %v, want an error containing %q", name, err, c.wantErr)
			}
			continue
		}
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if d := cmp.Diff(c.want, next.Traffic); d != "" {
			t.Errorf("%s: %s", name, d)
		}
	}
}

func TestDesired_EditsReturnNextGeneration(t *testing.T) {
	old := Desired{Service: "hello", Generation: 7, Instances: 2, Template: validTemplate(), HostNames: []string{"a.example"}}
	before := old.Next(ChangeDeploy, Author{})
	before.Generation, before.Changes = 7, nil
	at := Author{By: "ann", At: time.Unix(1, 0)}
	scaled, err := old.Scale(5, at)
	if err != nil || scaled.Instances != 5 || scaled.Generation != 8 || scaled.By != "ann" {
		t.Errorf("scaled to %+v, %v", scaled, err)
	}
	for _, n := range []int{-1, MaxInstances + 1} {
		if _, err := old.Scale(n, at); err == nil {
			t.Errorf("scaled to %d", n)
		}
	}
	stopped, _ := old.Autoscale(Autoscaling{Min: 2, Max: 9, TargetConcurrency: 5}, at)
	for range 2 {
		stopped, _ = stopped.Scale(0, at)
	}
	if got := stopped.StartCommand(); got != "fairlead scale "+old.Service+" --min-instances 2 --max-instances 9 --target-concurrency 5" {
		t.Errorf("the command %q does not restore autoscaling", got)
	}
	if r := old.Restart(at); r.RestartGeneration != 8 || r.Generation != 8 {
		t.Errorf("restarted as %+v", r)
	}
	if d := old.Delete(at); !d.Deleted || d.Generation != 8 {
		t.Errorf("deleted as %+v", d)
	}
	if d := cmp.Diff(before, old); d != "" {
		t.Error(d)
	}
}

func TestDigest_DependsOnTemplateAndKey(t *testing.T) {
	tmpl := validTemplate()
	tmpl.Env = map[string]string{}
	if validTemplate().Digest("k") != tmpl.Digest("k") {
		t.Error("empty and nil environments have different digests")
	}
	if validTemplate().Digest("k") == validTemplate().Digest("l") {
		t.Error("the key is not in the digest")
	}
	if err := workload.CheckDigest(validTemplate().Digest("k")); err != nil {
		t.Error(err)
	}
	tmpl.Env = map[string]string{"A": "1"}
	if validTemplate().Digest("k") == tmpl.Digest("k") {
		t.Error("the environment is not in the digest")
	}
}

func TestDigest_IgnoresEnvOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		env := rapid.MapOf(rapid.StringMatching(`[A-Z]{1,3}`), rapid.String()).Draw(t, "env")
		a, b := validTemplate(), validTemplate()
		a.Env = env
		b.Env = map[string]string{}
		for k, v := range env {
			b.Env[k] = v
		}
		if a.Digest("k") != b.Digest("k") {
			t.Fatal("digests differ")
		}
	})
}

func TestUpToDate_RequiresServingTemplate(t *testing.T) {
	base := Desired{Service: "hello", Generation: 3, Instances: 1, Template: validTemplate()}
	revisions := []Revision{{Name: "hello-00001", Template: workload.Template{Command: []string{"other"}}}, {Name: "hello-00002", Template: validTemplate()}}
	served := Catalog{Service: "hello", ObservedGeneration: 3, Latest: "hello-00002", Traffic: []TrafficShare{{Revision: "hello-00002", Percent: 100}}}
	for name, c := range map[string]struct {
		edit    func(*DeployEdit)
		catalog func(*Catalog)
		old     func(*Desired)
		want    bool
	}{
		"the same":                {want: true},
		"forced":                  {edit: func(e *DeployEdit) { e.Force = "x" }},
		"more instances":          {edit: func(e *DeployEdit) { e.Instances = 2 }},
		"another host name":       {edit: func(e *DeployEdit) { e.HostNames = []string{"a.example"} }},
		"its own host name":       {edit: func(e *DeployEdit) { e.HostNames = []string{"Hello.localhost"} }, want: true},
		"another template":        {edit: func(e *DeployEdit) { e.Template.Probes.Readiness = fleet.HTTPProbe("/") }},
		"not applied yet":         {catalog: func(c *Catalog) { c.ObservedGeneration = 2 }},
		"needs an operator":       {catalog: func(c *Catalog) { c.NeedsOperator = "why" }},
		"traffic on another":      {catalog: func(c *Catalog) { c.Traffic[0].Revision = "hello-00001" }},
		"nothing serves":          {catalog: func(c *Catalog) { c.Traffic = nil }},
		"deleted":                 {old: func(d *Desired) { d.Deleted = true }},
		"pinned, latest met":      {old: func(d *Desired) { d.Traffic = []Target{{Revision: "hello-00001", Percent: 100}, {}} }, want: true},
		"different pin requested": {edit: func(e *DeployEdit) { e.NoTraffic = true }},
		"split with the latest": {
			old: func(d *Desired) { d.Traffic = []Target{{Revision: "hello-00001", Percent: 50}, {Percent: 50}} },
			catalog: func(c *Catalog) {
				c.Traffic = []TrafficShare{{Revision: "hello-00001", Percent: 50}, {Revision: c.Latest, Percent: 50}}
			},
			want: true,
		},
	} {
		old, catalog, edit := base, served, DeployEdit{Template: validTemplate()}
		catalog.Traffic = append([]TrafficShare(nil), served.Traffic...)
		if c.edit != nil {
			c.edit(&edit)
		}
		if c.catalog != nil {
			c.catalog(&catalog)
		}
		if c.old != nil {
			c.old(&old)
		}
		next, err := Deploy(&old, "hello", edit, catalog, revisions)
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if got := UpToDate(&old, next, catalog, revisions); got != c.want {
			t.Errorf("%s: UpToDate = %v", name, got)
		}
	}
}

func TestCatalog_ServingText(t *testing.T) {
	for want, c := range map[string]Catalog{
		"no revision is serving hello":                   catalogWith(),
		"hello-00001 serves all traffic":                 catalogWith(TrafficShare{Revision: "hello-00001", Percent: 100}, TrafficShare{Revision: "hello-00002", Tag: "x"}),
		"hello-00001 serves 90%, hello-00002 serves 10%": catalogWith(TrafficShare{Revision: "hello-00001", Percent: 90}, TrafficShare{Revision: "hello-00002", Percent: 10}),
	} {
		if got := c.TrafficSummary(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestDerivedNames_FitDNSLabel(t *testing.T) {
	name := strings.Repeat("s", naming.MaxServiceName)
	if len(name+"-00001") > naming.MaxLabel {
		t.Error("the longest revision name exceeds a DNS label")
	}
	tag := strings.Repeat("t", naming.MaxLabel-naming.MaxServiceName-len(naming.TagSeparator))
	if err := naming.CheckTag(name, tag); err != nil {
		t.Error(err)
	}
	if got := naming.URL("blue"+naming.TagSeparator+naming.LocalHost("hello"), 8080); got != "http://blue---hello.localhost:8080/" {
		t.Error(got)
	}
	if got := naming.URL("hello.localhost", 80); got != "http://hello.localhost/" {
		t.Error(got)
	}
}

func TestDeploy_TagStaysWithItsRevision(t *testing.T) {
	release := func(name string) workload.Template {
		out := validTemplate()
		out.Env = map[string]string{"RELEASE": name}
		return out
	}
	revs := []Revision{
		{Service: "hello", Name: "hello-00001", Number: 1, State: RevisionServing, Template: release("one")},
		{Service: "hello", Name: "hello-00002", Number: 2, State: RevisionServing, Template: release("two")},
	}
	must := func(d Desired, err error) Desired {
		if t.Helper(); err != nil {
			t.Fatal(err)
		}
		return d
	}
	c := Catalog{Latest: "hello-00002"}
	deploy := func(d Desired, template workload.Template) Desired {
		return must(Deploy(&d, "hello", DeployEdit{Template: template}, c, revs))
	}
	tagged := must(Deploy(nil, "hello", DeployEdit{Template: release("two"), Tag: "blue"}, Catalog{}, nil))
	exclusive := release("three")
	exclusive.Handover = workload.HandoverExclusive
	following := must(SetTraffic(tagged, nil, map[string]string{"blue": LatestRevision}, revs))
	pinned, latest := Target{Revision: "hello-00002", Tag: "blue"}, []Target{{Percent: 100, Tag: "blue"}}
	for name, tc := range map[string]struct {
		got  Desired
		want []Target
	}{
		"deploy":         {deploy(tagged, release("three")), []Target{{Percent: 100}, pinned}},
		"rollback":       {Rollback(tagged, c, RollbackChoice{Revision: "hello-00001"}, revs), []Target{{Revision: "hello-00001", Percent: 100, UntilNextRelease: true}, pinned}},
		"no change":      {deploy(tagged, release("two")), latest},
		"exclusive":      {deploy(tagged, exclusive), latest},
		"told to follow": {deploy(following, release("three")), latest},
	} {
		if diff := cmp.Diff(tc.want, tc.got.Traffic); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}

func TestScale_RemembersAutoscaling(t *testing.T) {
	a := Autoscaling{Max: 5, TargetConcurrency: 7}
	d := Desired{Service: "hello", Generation: 1, Instances: 1, Template: validTemplate(), Autoscaling: a}
	for _, n := range []int{3, 0} {
		if d, _ = d.Scale(n, Author{}); d.PreviousAutoscaling != a {
			t.Errorf("at %d instances: %+v", n, d.PreviousAutoscaling)
		}
	}
}
