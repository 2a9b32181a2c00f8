package compose

import (
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
)

func TestTranslate_AdvisesOnATLSProxy(t *testing.T) {
	const (
		tls   = `ports: ["80:80", "443:443"]`
		conf  = `, volumes: ["./conf:/etc/conf:ro"]`
		files = "\n-- conf --\nreverse_proxy localhost:8080\nproxy_pass http://api:3000;\n"
		rest  = `, api: {image: a}, db: {image: postgres}, `
	)
	for name, c := range map[string]struct {
		proxy, other string
		refused      bool
		advice       string // empty for none
	}{
		"by its configuration":  {`image: caddy, ` + tls + conf, `x: {image: a}`, true, "Remove proxy, and set x-fairlead.hostNames for api."},
		"on the host's network": {`image: caddy, network_mode: host` + conf, `x: {image: a, ports: ["127.0.0.1:8080:80"]}`, true, "for api and x."},
		"by labels":             {`image: "traefik:v3", ` + tls, `x: {image: a, labels: [traefik.enable=true]}`, true, "for x."},
		"with a client":         {`image: nginx, ` + tls + conf, `x: {image: certbot/certbot}`, false, "Remove proxy and x,"},
		"kept":                  {`image: caddy, x-fairlead: {port: 80}, ` + tls, `x: {image: a}`, false, ""},
		"without TLS":           {`image: caddy, ports: ["80:80"]` + conf, `x: {image: a}`, false, ""},
	} {
		app, problems := Translate(t.Context(), []File{writeProject(t, "services: {proxy: {"+c.proxy+"}"+rest+c.other+"}"+files)}, Options{})
		var advice string
		if i := slices.IndexFunc(problems, func(p manifest.Problem) bool { return p.Path == "services.proxy" }); i >= 0 {
			advice = problems[i].Message
		}
		if (app == nil) != c.refused || (advice == "") != (c.advice == "") || !strings.Contains(advice, c.advice) {
			t.Errorf("%s: refused = %t with %v, want %t with %q", name, app == nil, problems, c.refused, c.advice)
		}
	}
}
