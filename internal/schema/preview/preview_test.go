package preview

import (
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestLabel_IsValidAndDistinct(t *testing.T) {
	long := strings.Repeat("a", 300)
	for _, application := range []string{"shop", strings.Repeat("s", 22), strings.Repeat("s", 35)} {
		branches := []string{
			"pr-12", "PR-12", "pr_12", "pr--12", "pr---12", "-pr-12", "pr-12-", "pr/12", "pr 12", "pr-12\n", long, long + "b",
			"$(reboot)", "`id`; rm -rf /", "--yes", "../..", "'", "\"", "-", "日本語", "中文", "\x00", "\xff", "feature/login",
			Label(application, "feature/login"), Label(application, "日本語"),
		}
		seen := map[string]string{}
		for _, branch := range branches {
			label := Label(application, branch)
			if err := naming.CheckServiceName(Name(application, label) + "-web"); err != nil || !naming.IsDNSLabel(label) {
				t.Errorf("%q has the label %q: %v", branch, label, err)
			}
			if other, taken := seen[label]; taken {
				t.Errorf("%q and %q have the label %s", branch, other, label)
			}
			seen[label] = branch
		}
		if got := Label(application, "pr-12345"); got != "pr-12345" {
			t.Errorf("a pull request of %s has the label %s", application, got)
		}
	}
	if got := Label("shop", "feature/Login"); !strings.HasPrefix(got, "feature-login-") {
		t.Errorf("the label %s does not show its branch", got)
	}
}

func TestHostNames(t *testing.T) {
	live := []string{"shop.example.com", "shop.example.com/api", "*.example.com", "admin.example.com"}
	for domain, want := range map[string][]string{
		"":              {"pr-1.shop.example.com", "pr-1.shop.example.com/api", "pr-1.admin.example.com"},
		"p.example.org": {"pr-1-shop.p.example.org", "pr-1-shop.p.example.org/api", "pr-1-admin.p.example.org"},
	} {
		got := HostNames(live, "pr-1", domain)
		if !slices.Equal(got, want) {
			t.Errorf("in %q: %v, want %v", domain, got, want)
		}
		for _, name := range slices.Concat(got, live) {
			if IsHostName(Host(name), "pr-1", domain) == slices.Contains(live, name) {
				t.Errorf("in %q, %s is mistaken", domain, name)
			}
		}
	}
}

func TestCheck(t *testing.T) {
	own := Record{
		Application: "shop", Label: "a", Workloads: []string{"shop-a-web"}, Volumes: []string{"shop-a-data"}, Secrets: []string{"shop-a-key"},
		Hosts: []string{"a.example.com"}, SharedSecrets: []string{"maps", "shop-b-key"},
	}
	ending := Record{Application: "shop", Label: "b", Workloads: []string{"shop-b-web"}, Secrets: []string{"shop-b-key"}, Deleting: true}
	mount := func(name string) func(*Workload) {
		return func(w *Workload) { w.Template.Volumes = []workload.VolumeMount{{Name: name, ReadOnly: true}} }
	}
	read := func(name string) func(*Workload) {
		return func(w *Workload) { w.Template.Secrets = []workload.SecretRef{{Name: name}} }
	}
	member := Workload{Name: "shop-a-web", Template: workload.Template{Application: "shop-a", Preview: true}}
	live := Workload{Name: "shop-web", Template: workload.Template{Application: "shop"}}
	for name, c := range map[string]struct {
		Workload
		edit   func(*Workload)
		reason string
	}{
		"own volume":          {member, mount("shop-a-data"), ""},
		"own secret":          {member, read("shop-a-key"), ""},
		"shared secret":       {member, read("maps"), ""},
		"own host name":       {member, func(w *Workload) { w.HostNames = []string{"a.example.com/api"} }, ""},
		"pull secret":         {member, func(w *Workload) { w.Template.Container.PullSecret = "registry" }, ""},
		"live volume":         {member, mount("shop-data"), ReasonNotIsolated},
		"live secret":         {member, read("shop-key"), ReasonNotIsolated},
		"live queue":          {member, func(w *Workload) { w.Template.Queue = "mail" }, ReasonNotIsolated},
		"live host name":      {member, func(w *Workload) { w.HostNames = []string{"example.com"} }, ReasonNotIsolated},
		"schedule":            {member, func(w *Workload) { w.Scheduled = true }, ReasonNotIsolated},
		"host access":         {member, func(w *Workload) { w.Template.HostAccess = []string{workload.AccessLoopback} }, ReasonNotIsolated},
		"pods":                {member, func(w *Workload) { w.Template.Runtime = "prod" }, ReasonNotIsolated},
		"another's secret":    {member, read("shop-b-key"), ReasonTemporary},
		"leaves the preview":  {member, func(w *Workload) { w.Template.Preview = false }, ReasonTemporary},
		"while it is deleted": {member, func(w *Workload) { w.Name, w.Template.Application = "shop-b-web", "shop-b" }, ReasonDeleting},
		"sidecar's volume": {member, func(w *Workload) {
			w.Template.Sidecars = []workload.Sidecar{{Name: "s", Volumes: []workload.VolumeMount{{Name: "shop-data"}}}}
		}, ReasonNotIsolated},

		"live with its own":         {live, mount("shop-data"), ""},
		"live with a shared secret": {live, read("maps"), ""},
		"live takes a volume":       {live, mount("shop-a-data"), ReasonTemporary},
		"live takes a secret":       {live, read("shop-a-key"), ReasonTemporary},
		"live takes a name":         {live, func(w *Workload) { w.Name = "shop-a-web" }, ReasonTemporary},
		"live joins":                {live, func(w *Workload) { w.Template.Application = "shop-a" }, ReasonTemporary},
		"live poses as a preview":   {live, func(w *Workload) { w.Template.Preview = true }, ReasonNotIsolated},
	} {
		c.edit(&c.Workload)
		if err := Check([]Record{own, ending}, c.Workload); (err == nil) != (c.reason == "") || err != nil && !errcode.HasReason(err, c.reason) {
			t.Errorf("%s: %v, want %q", name, err, c.reason)
		}
	}
}
