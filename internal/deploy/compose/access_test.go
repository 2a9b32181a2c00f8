package compose

import (
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
)

func TestTranslate_HonorsRestrictions(t *testing.T) {
	app, problems := Translate(t.Context(), []File{writeProject(t, `
services:
  proxy: {image: a, ports: ["80:80"], networks: [front]}
  six: {image: a, ports: ["[::]:81:80"], networks: [front]}
  api: {image: a, ports: ["127.0.0.1:82:80"], networks: [front, back]}
  lan: {image: a, ports: ["10.0.0.5:83:80"], networks: [lan]}
  db: {image: a, ports: ["84:80"], networks: [back]}
  bound: {image: a, ports: ["85:80"], networks: [bound]}
networks:
  front:
  lan: {name: shared}
  bound: {name: shared, driver_opts: {com.docker.network.bridge.host_binding_ipv4: 127.0.0.1}}
  back: {internal: true, x-fairlead: {allowOutbound: true}}`)}, Options{})
	if app == nil {
		t.Fatal(problems)
	}
	facts := describe(t, parse(t, app.Manifests))
	for name, want := range map[string]string{
		"proxy": "", "six": "",
		"api":   "cluster-local api db proxy six",
		"db":    "cluster-local api db",
		"lan":   "cluster-local bound lan",
		"bound": "cluster-local bound lan",
	} {
		callers := strings.ReplaceAll(facts["shop-"+name+" callers"], "service/shop-", "")
		if got := strings.TrimSpace(facts["shop-"+name+" visibility"] + " " + callers); got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

func TestTranslate_PublishesOnlyThePortThatIsOnAllAddresses(t *testing.T) {
	const text = `services: {web: {image: a, ports: ["127.0.0.1:80:9090", "8000:8000"], x-fairlead: {hostNames: [a.example]}}}`
	app, problems := Translate(t.Context(), []File{writeProject(t, text)}, Options{})
	if app == nil {
		t.Fatal(problems)
	}
	if got := describe(t, parse(t, app.Manifests))["shop-web port"]; got != "8000" {
		t.Errorf("gateways serve port %s, want 8000", got)
	}
}

func TestTranslate_RefusesRestrictionsThatItCannotHonor(t *testing.T) {
	const web = "services: {web: {image: a, ports: ['80:80']}}\n"
	for text, field := range map[string]string{
		web + "networks: {default: {driver_opts: {com.docker.network.bridge.enable_icc: 'false'}}}":                           "networks.default.driver_opts",
		"services: {web: {image: a, labels: [traefik.http.routers.a.middlewares=sso], x-fairlead: {hostNames: [a.example]}}}": "services.web.labels",
	} {
		app, problems := Translate(t.Context(), []File{writeProject(t, text)}, Options{})
		if app != nil || !slices.ContainsFunc(problems, func(p manifest.Problem) bool { return p.IsError() && p.Path == field }) {
			t.Errorf("%s: problems = %v, want %s refused", text, problems, field)
		}
	}
}

func TestTranslate_BlocksOutboundWithOnlyInternalNetworks(t *testing.T) {
	app, problems := Translate(t.Context(), []File{writeProject(t, `
services:
  web: {image: a, ports: ["80:80"], networks: [front, back]}
  db: {image: postgres, networks: [back]}
  mail: {image: postfix, networks: [back, lifted]}
  migrate: {image: a, command: migrate, networks: [back]}
networks:
  front:
  back: {internal: true}
  lifted: {internal: true, x-fairlead: {allowOutbound: true}}`)}, Options{})
	if app == nil {
		t.Fatal(problems)
	}
	facts := describe(t, parse(t, app.Manifests))
	for name, want := range map[string]bool{"web": false, "db": true, "mail": false, "migrate": true} {
		if got := facts["shop-"+name+" block outbound"] != ""; got != want {
			t.Errorf("%s: blocked = %t, want %t", name, got, want)
		}
	}
}
