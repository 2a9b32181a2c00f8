package project

import (
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

type files map[string]string

func (f files) write(t *testing.T) string {
	dir := t.TempDir()
	for name, text := range f {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

const (
	managePy = `os.environ.setdefault('DJANGO_SETTINGS_MODULE', 'shop.settings')`
	sqlite   = `DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3"}}`
	mainGo   = "package main\n\nfunc main() {}\n"
)

func TestRecognize_ChoosesARecipeOrSaysWhatToAdd(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		files files
		want  []string // in the Dockerfile or the error; one that begins with ! must be absent
	}{
		"Express": {
			files{"package.json": `{"scripts": {"start": "node ./bin/www"}, "engines": {"node": "^22.1"}}`, "package-lock.json": ""},
			[]string{"node:22-slim", "npm ci", `"exec node ./bin/www"`, "!run build"},
		},
		"a package.json saved on Windows": {files{"package.json": "\ufeff{\r\n}\r\n", "server.js": "", ".nvmrc": "v24.1.0\r\n"}, []string{"node:24-", "node server.js"}},
		"a script that installs from the project": {
			files{"package.json": `{"scripts": {"start": "x", "postinstall": "prisma generate"}}`}, []string{"COPY --chown=node . .\nRUN npm install"},
		},
		"Next.js with pnpm": {
			files{"package.json": `{"scripts": {"build": "next build", "start": "next start"}}`, "pnpm-lock.yaml": ""},
			[]string{"corepack enable", "pnpm run build", "exec next start"},
		},
		"Vite": {
			files{"package.json": `{"scripts": {"build": "vite build", "start": "vite --host"}, "devDependencies": {"vite": "8"}}`, "index.html": ""},
			[]string{"/app/dist /srv/site", "/index.html;"},
		},
		"Vite with a server": {
			files{"package.json": `{"scripts": {"build": "vite build", "start": "node server.js"}, "devDependencies": {"vite": "8"}}`},
			[]string{"npm run build", "exec node server.js", "!nginx"},
		},
		"Django with SQLite, and assets": {
			files{"manage.py": managePy, "shop/settings.py": sqlite, "requirements.txt": "django", "package.json": "{}"},
			[]string{"VOLUME /data", "migrate --noinput && exec gunicorn", "shop.wsgi"},
		},
		"Django with a database URL": {
			files{"manage.py": managePy, "shop/settings.py": sqlite + "\ndj_database_url.config()", "uv.lock": "", ".python-version": "3.13.2"},
			[]string{"python:3.13-", "uv export", "!VOLUME /", "!migrate"},
		},
		"FastAPI":    {files{"pyproject.toml": "[project]", "app/main.py": "api = FastAPI()"}, []string{"pip install . &&", "app.main:api"}},
		"a Procfile": {files{"requirements.txt": "", "Procfile": "web: python a.py; echo \"<done>\""}, []string{`"python a.py; echo \"<done>\""`}},
		"Go":         {files{"go.mod": "module example.com/shop/v2\ngo 1.27.1", "main.go": mainGo}, []string{"golang:1.27 ", "-o bin/ ./\n", `"exec shop"`}},
		"Go in cmd":  {files{"go.mod": "module shop", "cmd/api/main.go": mainGo}, []string{"bin/ ./cmd/api\n", `"exec api"`}},
		"Rails": {
			files{"Gemfile": "gem 'propshaft'", "bin/rails": "", ".ruby-version": "ruby-3.4.1", "config/database.yml": "adapter: sqlite3"},
			[]string{"ruby:3.4.1", "assets:precompile", "VOLUME /app/storage"},
		},
		"a tool's Gemfile": {files{"Gemfile": "", "package.json": `{"scripts": {"start": "node a.js"}}`}, []string{"node:"}},
		"a site":           {files{"public/index.html": ""}, []string{"COPY public /srv/site"}},

		"nothing":                         {files{"main.rs": ""}, []string{"not a project that Fairlead recognizes", "add a Dockerfile"}},
		"a server's source is not served": {files{"requirements.txt": "", "index.html": ""}, []string{"nothing says how to start", "!nginx"}},
		"several Go programs":             {files{"go.mod": "module a", "cmd/a/a.go": mainGo, "cmd/b/b.go": mainGo}, []string{"web: COMMAND"}},
		"no dependencies":                 {files{"manage.py": managePy}, []string{"add a requirements.txt"}},
		"invalid JSON":                    {files{"package.json": "{,}", "index.html": ""}, []string{"package.json: invalid character"}},
		"an invalid Procfile":             {files{"index.html": "", "Procfile": "# web\nnode a.js"}, []string{"Procfile:2: expected NAME: COMMAND"}},
		"a version with instructions":     {files{"package.json": "{}", "app.js": "", ".nvmrc": "22\nRUN evil"}, []string{"node:22-", "!evil"}},
	} {
		recipe, err := Recognize(tc.files.write(t))
		got := recipe.Dockerfile
		if err != nil {
			got = err.Error() + "\n" + errcode.HintOf(err)
		}
		for _, want := range tc.want {
			if text, absent := strings.CutPrefix(want, "!"); strings.Contains(got, text) == absent {
				t.Errorf("%s: want %q in:\n%s", name, want, got)
			}
		}
	}
}

func TestNeedsOf_IgnoresTheProcfileBesideAUsersOwnDockerfile(t *testing.T) {
	t.Parallel()
	project := files{
		"manage.py": managePy, "shop/settings.py": sqlite, "requirements.txt": "",
		"Procfile": "release: ./migrate\r\nMail_Worker: celery worker\r\n", "Dockerfile": "FROM python\nVOLUME /data\n",
	}
	recipe, err := Recognize(project.write(t))
	if err != nil {
		t.Fatal(err)
	}
	project["generated"] = recipe.Dockerfile
	dir := project.write(t)
	for dockerfile, want := range map[string]Needs{
		"Dockerfile": {},
		"generated":  {Release: "./migrate", Workers: []Worker{{"mail-worker", "celery worker"}}, Volume: "/data"},
	} {
		if got, err := NeedsOf(dir, filepath.Join(dir, dockerfile)); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: needs = %+v, %v; want %+v", dockerfile, got, err, want)
		}
	}
}

func TestShellCommand_ReplacesTheShellOnlyWithOneProgram(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]string{
		"gunicorn --bind=:$PORT app": "exec gunicorn --bind=:$PORT app",
		"exec puma":                  "exec puma",
		"A=1 node a.js":              "A=1 node a.js",
		"cd web && node a.js":        "cd web && node a.js",
	} {
		if got := ShellCommand(line); !slices.Equal(got, []string{"sh", "-c", want}) {
			t.Errorf("%q = %q, want %q", line, got, want)
		}
	}
}
