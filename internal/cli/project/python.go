package project

import (
	"cmp"
	"path"
	"regexp"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

const defaultPython = "3.15"

type pythonValues struct {
	Version, Install, Command string
	// Manifests are the files that the installation needs. They are empty if it may need any.
	Manifests string
	// Additions are the packages that Command needs, and that the project may not list.
	Additions string

	DjangoSettings string // the project's own module, if it uses Django
	SQLite         bool
}

func pythonRecipe(d *directory) (Recipe, error) {
	v, err := pythonInstallation(d)
	if err != nil {
		return Recipe{}, err
	}
	v.Version = cmp.Or(
		find(`^(3\.\d+)`, d.read(".python-version")),
		find(`^python-(3\.\d+)`, d.read("runtime.txt")),
		find(`(?m)^(?:requires-python|python_version)\s*=\s*"(?:==|~=)?\s*(3\.\d+)`, d.read("pyproject.toml")+"\n"+d.read("Pipfile")),
		defaultPython)
	recipe := Recipe{Name: "Python", Ignore: []string{"**/__pycache__", ".venv", "venv"}}

	v.DjangoSettings = find(`DJANGO_SETTINGS_MODULE['"],\s*['"]([\w.]+)['"]`, d.read("manage.py"))
	if v.DjangoSettings != "" {
		recipe.Name = "Django"
		recipe.Ignore = append(recipe.Ignore, "db.sqlite3")
		v.serveDjango(d)
	} else {
		v.serveApplication(d)
	}
	if v.Command = cmp.Or(d.procfile.Web, v.Command); v.Command == "" {
		return Recipe{}, noWebCommand("Python", "add an app.py or main.py that defines a Flask or FastAPI `app`")
	}
	recipe.Dockerfile = pythonDockerfile(v)
	return recipe, nil
}

// refersToFiles matches a line of requirements.txt that needs other files of the project.
var refersToFiles = regexp.MustCompile(`(?m)^\s*(-r|-c|-e|--|\.)|file:`)

func pythonInstallation(d *directory) (pythonValues, error) {
	switch {
	case d.has("uv.lock"):
		return pythonValues{Install: "pip install uv && uv export --frozen --no-dev --no-hashes -o /tmp/locked.txt && pip install -r /tmp/locked.txt"}, nil
	case d.has("poetry.lock"):
		return pythonValues{Install: "pip install poetry && POETRY_VIRTUALENVS_CREATE=false poetry install --only main --no-root"}, nil
	case d.has("Pipfile.lock"):
		return pythonValues{Install: "pip install pipenv && pipenv install --system --deploy", Manifests: "Pipfile Pipfile.lock"}, nil
	case refersToFiles.MatchString(d.read("requirements.txt")):
		return pythonValues{Install: "pip install -r requirements.txt"}, nil
	case d.has("requirements.txt"):
		return pythonValues{Install: "pip install -r requirements.txt", Manifests: "requirements.txt"}, nil
	case find(`(?m)^(\[project\]|\[tool\.poetry\])`, d.read("pyproject.toml")) != "":
		return pythonValues{Install: "pip install ."}, nil
	}
	return pythonValues{}, errcode.New(errcode.Invalid, "add a requirements.txt, for example with `pip freeze > requirements.txt`",
		"this is a Python project, but nothing lists its dependencies")
}

const gunicorn = "gunicorn --bind 0.0.0.0:$PORT --threads 8 "

// serveDjango runs the project's WSGI application. With SQLite it has one instance, which can migrate as it starts.
func (v *pythonValues) serveDjango(d *directory) {
	v.Additions = "gunicorn whitenoise"
	module := strings.ReplaceAll(v.DjangoSettings, ".", "/")
	settings := d.read(module + ".py")
	for _, name := range d.glob(path.Dir(module) + "/base.py") {
		settings += d.read(name)
	}
	mayUseAnother := find(`(DATABASE_URL|database_url|env\.db|backends\.(?:postgresql|mysql|oracle))`, settings) != ""
	v.SQLite = strings.Contains(settings, "django.db.backends.sqlite3") && !mayUseAnother

	project, _, _ := strings.Cut(v.DjangoSettings, ".")
	application := cmp.Or(find(`WSGI_APPLICATION\s*=\s*['"]([\w.]+)\.application['"]`, settings), project+".wsgi")
	v.Command = gunicorn + application
	if v.SQLite {
		v.Command = "python manage.py migrate --noinput && exec " + v.Command
	}
}

// serveApplication runs a Flask or FastAPI application that is in one of the usual files.
func (v *pythonValues) serveApplication(d *directory) {
	for _, module := range []string{"app", "main", "wsgi", "server", "app/main"} {
		source, name := d.read(module+".py"), strings.ReplaceAll(module, "/", ".")
		if app := find(`(?m)^(\w+)(?::.*)?\s*=\s*(?:FastAPI|Starlette)\(`, source); app != "" {
			v.Additions, v.Command = "uvicorn", "uvicorn --host 0.0.0.0 --port $PORT --forwarded-allow-ips '*' "+name+":"+app
			return
		}
		if app := find(`(?m)^(\w+)(?::.*)?\s*=\s*(?:Flask|create_app)\(`, source); app != "" {
			v.Additions, v.Command = "gunicorn", gunicorn+name+":"+app
			return
		}
	}
}
