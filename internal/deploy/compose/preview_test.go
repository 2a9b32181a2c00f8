package compose

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
)

func TestTranslate_Preview(t *testing.T) {
	file := writeProject(t, `name: shop
x-fairlead:
  previews: {ttl: 2d, idleTimeout: 30s, domain: P.example.org, secrets: [maps, DB_PASSWORD, MAIL_TOKEN]}
services:
  web:
    image: app
    ports: ["80:8000"]
    secrets: [maps, signing]
    volumes: ["legacy:/data"]
    environment:
      SITE: "${FAIRLEAD_PREVIEW:+${FAIRLEAD_PREVIEW}.}example.com"
      DATABASE_URL: "postgres://shop:${DB_PASSWORD}@shop-db:5432/shop"
      BOTH_PASSWORDS: "${DB_PASSWORD} ${PAY_KEY}"
      MAIL_TOKEN: "${OTHER}"
      PAY_KEY: "${PAY_KEY}"
      TEST_PASSWORD: in-the-file
  db:
    image: postgres
    x-fairlead: {policy: {allowedCallers: [service/shop-web, service/reports]}}
  nightly: {image: app, x-fairlead: {schedule: "0 3 * * *"}}
volumes: {legacy: {external: true}}
secrets:
  maps: {external: true}
  signing: {environment: PAY_KEY}
`)
	o := Options{Preview: "pr-1", Environ: []string{"DB_PASSWORD=plum-1", "PAY_KEY=pear-2", "OTHER=fig-3"}}
	app, problems := Translate(t.Context(), []File{file}, o)
	if app == nil {
		t.Fatal(problems)
	}
	spec := app.Preview.Spec
	if app.Name != "shop-pr-1" || spec.GetApplication() != "shop" || spec.GetDomain() != "p.example.org" {
		t.Errorf("application %s has the preview %v", app.Name, spec)
	}
	if spec.GetTtl().AsDuration() != 48*time.Hour || app.Preview.IdleTimeout != 30*time.Second {
		t.Errorf("it lasts for %v, and sleeps after %v", spec.GetTtl(), app.Preview.IdleTimeout)
	}
	shared := []string{"shop-pr-1-web.env/DATABASE_URL", "shop-pr-1-web.env/MAIL_TOKEN", "shop-pr-1-web.env/TEST_PASSWORD"}
	if !slices.Equal(spec.GetSharedValues(), shared) || !slices.Equal(spec.GetSharedSecrets(), []string{"maps"}) {
		t.Errorf("it shares %v and %v", spec.GetSharedValues(), spec.GetSharedSecrets())
	}
	text := string(app.Manifests)
	for _, want := range []string{"claimName: shop-pr-1-legacy", "shop-db: shop-pr-1-db", "value: pr-1.example.com", "service/reports"} {
		if !strings.Contains(text, want) {
			t.Errorf("the manifests lack %q:\n%s", want, text)
		}
	}
	for _, live := range []string{"claimName: legacy", "schedule", "service/shop-web", "runOnDeploy"} {
		if strings.Contains(text, live) {
			t.Errorf("the manifests have %q:\n%s", live, text)
		}
	}

	o.Preview = ""
	if live, problems := Translate(t.Context(), []File{file}, o); live == nil || live.Preview != nil || live.Name != "shop" {
		t.Errorf("the live application is %+v: %v", live, problems)
	}
}

func TestTranslate_RefusesPreview(t *testing.T) {
	for rest, path := range map[string]string{
		"    secrets: [pay]\nsecrets: {pay: {external: true}}": "secrets.pay",
		"    configs: [c]\nconfigs: {c: {external: true}}":     "configs.c",
		"x-fairlead: {previews: {tll: 1d}}":                    "x-fairlead.previews",
		"x-fairlead: {previews: {secrets: pay}}":               "x-fairlead.previews",
		"x-fairlead: {previews: yes please}":                   "x-fairlead.previews",
		"x-fairlead: {previews: {ttl: 30}}":                    "x-fairlead.previews.ttl",
		"x-fairlead: {previews: {ttl: 91d}}":                   "x-fairlead.previews.ttl",
		"x-fairlead: {previews: {idleTimeout: 0s}}":            "x-fairlead.previews.idleTimeout",
		"x-fairlead: {previews: {domain: 'https://a.org'}}":    "x-fairlead.previews.domain",
		"x-fairlead: {previews: {}, public: false}":            "x-fairlead",
	} {
		app, problems := Translate(t.Context(), []File{writeProject(t, webService+rest+"\n")}, Options{Preview: "pr-1"})
		if app != nil || !slices.ContainsFunc(problems, func(p manifest.Problem) bool { return p.IsError() && p.Path == path }) {
			t.Errorf("%s: translated = %t with %v", rest, app != nil, problems)
		}
	}
}
