package compose

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

func TestReadVariables_AgreesWithEnvFile(t *testing.T) {
	environ := []string{"SHELL_VALUE=fig"}
	for content, want := range map[string]string{
		"PASS=plum\nA=amqp://u:${PASS}@b/": "amqp://u:plum@b/",
		"A=$SHELL_VALUE-${NONE:-pear}":     "fig-pear",
		"A='ab$CD9x'":                      "ab$CD9x",
		"A=ab$$CD9x":                       "ab$CD9x",
		" export A = x y # c":              "x y",
		"\ufeffA=\"1\r\n2\"\r\n# c\r\n":    "1\n2",
		"A=\"p\\\"s\" # \"c\"d":            "p\"s",
		"# B=\"p\"s\nA=p\"s\"s":            "p\"s\"s",
		"A='1\nB=\"p\"s'":                  "1\nB=\"p\"s",
		"A=1\rB=2\r":                       "1",
		"\xff\xfeA\x00=\x00\xe9\x00":       "é",
	} {
		values, err := ReadVariables("env", []byte(content), environ, nil)
		if err != nil || values["A"] != want {
			t.Errorf("%q: got %q, %v; want A=%q", content, values, err, want)
		}
		project := writeProject(t, "services: {web: {image: app, env_file: env}}\n-- env --\n")
		writeBeside(t, project, "env", content)
		app, problems := Translate(t.Context(), []File{project}, Options{Application: "shop", Environ: environ})
		if app == nil {
			t.Fatalf("%q: %v", content, problems)
		}
		if facts := describe(t, parse(t, app.Manifests)); facts["shop-web env A"]+facts["shop-web.env A"] != want {
			t.Errorf("%q as env_file: got %q, want A=%q", content, facts, want)
		}
	}
}

func TestReadVariables_RefusesWithoutQuoting(t *testing.T) {
	for line, want := range map[string]string{
		"A=x$hunter2": "the value of A", "A=$FAIRLEAD_TOKEN": "the value of A", "A=${hunter2\nC=1": "env:2: the value has an invalid ${",
		"A=\"hunter2\nC=1": "env:2: a quote", "C='1\n2'\nA=${NONE:?hunter2}\nD=1": "env:4: required variable NONE",
		`A="p"hunter2`: "env:2: text follows", `A='p' hunter2`: "env:2: text follows", `export A = "p"#hunter2`: "env:2: text follows",
		"C='1\n2'\nA=\"p\nq\"hunter2=1": "env:4: text follows",
		"hunter2!=1":                    "env:2: ", "=hunter2": "env:2: ", "A=hunter2\xff": "env:2: ", "A=hunter2\x00": "env:2: ",
		"A=hunter2" + strings.Repeat("${B:-}", maxLineReferences+1): "env:2: the line has more than",
		"A=hunter2\n" + strings.Repeat("A=$A$A\n", 40):              "env:21: references to variables add more than",
	} {
		_, err := ReadVariables("env", []byte("B=1\n"+line), []string{"FAIRLEAD_TOKEN=x"}, nil)
		if errcode.CodeOf(err) != errcode.Invalid || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%q: error = %v, want one with %q and without the value", line, err, want)
		}
	}
}

func writeBeside(t *testing.T, project File, name, content string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(filepath.Dir(project.Name), name), []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
}
