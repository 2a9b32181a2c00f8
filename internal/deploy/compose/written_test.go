package compose

import (
	"path/filepath"
	"strings"
	"testing"
)

// webService is the first three lines of a file.
const webService = "services:\n  web:\n    image: app\n"

func TestTranslate_NamesTheLineAndTheFix(t *testing.T) {
	const meant = ": unknown field; did you mean x-fairlead?"
	for _, c := range []struct{ rest, want string }{
		{"    x-fairlaed: {public: false}", ":4: error: services.web.x-fairlaed" + meant},
		{"    x-Fairlead: {public: false}", ":4: error: services.web.x-Fairlead" + meant},
		{"networks:\n  labels: {x-failread: {}}", ":5: error: networks.labels.x-failread" + meant},
		{"x-failread: {}", ":4: error: x-failread" + meant},
		{"    deploy: {x-fairlead: {public: false}}", ":4: error: services.web.deploy.x-fairlead: would have no effect here"},
		{"include: [b.yaml]\n-- b.yaml --\nservices:\n  b: {image: b, x-fairled: {}}", "services.b.x-fairled: b.yaml:2" + meant},

		{"    restart: allways", `:4: error: services.web.restart: unknown policy "allways"; use`},
		{"    restart: on-failure:x", ":4: error: services.web.restart: unknown policy"},
		{"    deploy:\n      restart_policy: {condition: never}", ":5: error: services.web.deploy.restart_policy.condition: unknown condition"},

		{"    restrat: always", ":4: error: services.web.restrat: unknown field; did you mean restart?"},
		{"    deploy:\n      replica: 2", ":5: error: services.web.deploy.replica: unknown field; did you mean replicas?"},
		{"volums: {}", ":4: error: volums: unknown field; did you mean volumes?"},
		{"    stop_grace_period: 30", ":4: error: services.web.stop_grace_period: must be a duration with a unit"},
		{"    healthcheck:\n      interval: '30'", ":5: error: services.web.healthcheck.interval: must be a duration with a unit"},
		{"    mem_limit: 512Mi", ":4: error: services.web.mem_limit: must be a size such as 512m"},
		{"    deploy: {resources: {limits: {memory: 1Gi}}}", ":4: error: services.web.deploy.resources.limits.memory: must be a size"},
		{"    ports: 8000:8000", ":4: error: services.web.ports: must be a list"},
		{"    user: ${U:?}", ":4: error: services.web.user: required variable U"},
		{"  a.b:\n    image: a\n    privileged: true", ":6: error: services.a.b.privileged: is not supported"},
		{"include: [b.yaml]\n-- b.yaml --\nservices:\n  b: {imag: b}", "services.b.imag: b.yaml:2: unknown field; did you mean image?"},

		{"-- .env --\nA=\"p\"Passw0rd", ".env:1: text follows the value's closing quote"},
		{"include: [b/b.yaml]\n-- b/b.yaml --\nservices: {b: {image: b}}\n-- b/.env --\nA=\"p\"Passw0rd", "b/.env:1: text follows"},
	} {
		file := writeProject(t, webService+c.rest+"\n")
		app, problems := Translate(t.Context(), []File{file}, Options{})
		var got string
		for _, p := range problems {
			got += strings.ReplaceAll(p.Describe("compose.yaml"), filepath.Dir(file.Name)+"/", "") + "\n"
		}
		if app != nil || !strings.Contains(got, c.want) || strings.Contains(got, "Passw0rd") {
			t.Errorf("%s: translated = %t with\n%swant %s", c.rest, app != nil, got, c.want)
		}
	}
}

func TestTranslate_AcceptsWhatKeepsItsMeaning(t *testing.T) {
	file := writeProject(t, "x-fairlead: &private {public: false}\nx-cloud: {c: 1.10}\n"+webService+`    x-fairlead: *private
    x-fairlead-notes: a
    restart: unless-stopped
    command: !reset null
    labels: {x-fairled: a}
    environment: !override {A: "1.10", B: 1.5, C: true, D: !!str 01234, E: "!a", F: 8080, G: null, H: yes, I: True, J: 1.10}
`)
	app, problems := Translate(t.Context(), []File{file}, Options{})
	if app == nil {
		t.Fatal(problems)
	}
	facts := describe(t, parse(t, app.Manifests))
	for name, want := range map[string]string{
		"A": "1.10", "B": "1.5", "C": "true", "D": "01234", "E": "!a", "F": "8080", "H": "yes",
		"I": "true", "J": "1.1", // as in Compose, which prints the value that YAML has parsed
	} {
		if got := facts["shop-web env "+name]; got != want {
			t.Errorf("%s = %q, want %q", name, got, want)
		}
	}
}

func TestTranslate_RefusesAnUnknownTag(t *testing.T) {
	for _, rest := range []string{"    environment:\n      A: !Passw0rd", "    environment:\n      x-a: !!Passw0rd", "    command:\n    - !Passw0rd"} {
		app, problems := Translate(t.Context(), []File{writeProject(t, webService+rest+"\n")}, Options{})
		if app != nil {
			t.Fatalf("%s: translated", rest)
		}
		got := problems[0].Describe("compose.yaml")
		if !strings.Contains(got, "compose.yaml:5: ") || !strings.Contains(got, "quote a value that begins with !") || strings.Contains(got, "Passw0rd") {
			t.Errorf("%s: got %s", rest, got)
		}
	}
}
