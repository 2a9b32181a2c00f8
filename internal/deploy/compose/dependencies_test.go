package compose

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// A search that follows every path would not end.
func TestTranslate_ServicesThatDependOnAllEarlierOnes(t *testing.T) {
	var earlier []string
	text := "services:\n"
	for i := range 64 {
		text += fmt.Sprintf("  s%d: {image: a, depends_on: [%s]}\n", i, strings.Join(earlier, ", "))
		earlier = append(earlier, fmt.Sprint("s", i))
	}
	app, problems := Translate(t.Context(), []File{writeProject(t, text)}, Options{})
	if app == nil {
		t.Fatal(problems)
	}
	if got := strings.Fields(describe(t, parse(t, app.Manifests))["shop-s63 depends on"]); len(got) != 63 {
		t.Errorf("the last service depends on %v", got)
	}
}

func TestTranslate_ChecksDependencies(t *testing.T) {
	const others = `, c: {image: a, depends_on: [a]}, off: {image: a, profiles: [debug]}}`
	for settings, want := range map[string]string{
		`depends_on: [c]`:      "a -> c -> a",
		`depends_on: [a]`:      "a -> a",
		`links: [c]`:           "a -> c -> a",
		`depends_on: [absent]`: `undefined service "absent"`,
		`depends_on: [off]`:    "--profile debug",

		`depends_on: {off: {condition: service_started, required: false}}`: "",
	} {
		app, problems := Translate(t.Context(), []File{writeProject(t, "services: {a: {image: a, "+settings+"}"+others)}, Options{})
		if (app != nil) != (want == "") || !strings.Contains(fmt.Sprint(problems), want) {
			t.Errorf("%s: problems = %v, want %q", settings, problems, want)
		}
	}
}

func TestTranslate_RestartsWith(t *testing.T) {
	app, problems := Translate(t.Context(), []File{writeProject(t, `
services:
  web: {image: a, links: [linked], depends_on: {db: {condition: service_started, restart: true}, cache: {condition: service_started}}}
  db: {image: postgres}
  cache: {image: redis}
  linked: {image: redis}`)}, Options{})
	if app == nil {
		t.Fatal(problems)
	}
	if got := app.RestartsWith["shop-web"]; !slices.Equal(got, []string{"shop-db"}) {
		t.Errorf("web restarts with %v, want only the database", got)
	}
}
