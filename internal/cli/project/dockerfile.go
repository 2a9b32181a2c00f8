package project

import (
	_ "embed"
	"encoding/json"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// This file writes each kind of Dockerfile. It does without text/template, which would make the linker keep every method
// of the client.

var (
	//go:embed files/nginx.conf
	nginxConfig string
	//go:embed files/django.py
	djangoSettings string
)

// dockerfile is the lines of a Dockerfile.
type dockerfile []string

func (f *dockerfile) add(lines ...string) { *f = append(*f, lines...) }

func (f dockerfile) String() string { return strings.Join(f, "\n") + "\n" }

// install copies the project as its owner, and runs the command that installs its dependencies. If that needs only the
// files in manifests, it comes first, so that builders can reuse its result. copyManifests is the instruction for those.
func (f *dockerfile) install(command, owner, copyManifests, manifests string) {
	copyAll := "COPY --chown=" + owner + " . ."
	if manifests == "" {
		f.add(copyAll, "RUN "+command)
		return
	}
	f.add(copyManifests+" "+manifests+" ./", "RUN "+command, copyAll)
}

// writeFile creates a file in the image. Not every builder has here-documents.
func (f *dockerfile) writeFile(path, content string) {
	f.add(`RUN printf '%s\n' \`)
	for line := range strings.Lines(content) {
		f.add("  " + workload.ShellQuote([]string{strings.TrimSuffix(line, "\n")}) + ` \`)
	}
	f.add("  >" + path)
}

// run ends the file with a server that runs in a shell.
func (f *dockerfile) run(command string) {
	var argument strings.Builder
	e := json.NewEncoder(&argument)
	e.SetEscapeHTML(false)
	_ = e.Encode(ShellCommand(command)) // cannot fail for strings
	f.add("# `fairlead deploy` mounts the VOLUME, if any, and takes the release command and the workers from a Procfile.",
		"LABEL dev.fairlead.project=true",
		"CMD "+strings.TrimSpace(argument.String()))
}

// serveFiles ends the file with a stage in which nginx serves /srv/site, which the given instructions fill.
func (f *dockerfile) serveFiles(instructions ...string) {
	f.add("FROM docker.io/library/nginx:stable-alpine")
	f.writeFile("/etc/nginx/nginx.conf", nginxConfig)
	f.add(instructions...)
	f.add("RUN chmod -R a+rX /srv/site",
		"USER nginx",
		"EXPOSE 8080",
		"ENTRYPOINT []",
		`CMD ["nginx", "-e", "stderr"]`)
}

func staticDockerfile(root string) string {
	var f dockerfile
	f.serveFiles("COPY " + root + " /srv/site")
	return f.String()
}

func nodeDockerfile(v nodeValues) string {
	f := dockerfile{"FROM docker.io/library/node:" + v.Version + "-slim"}
	f.buildNode(v)
	f.run(v.Command)
	return f.String()
}

func nodeSiteDockerfile(v nodeValues) string {
	f := dockerfile{"FROM docker.io/library/node:" + v.Version + "-slim AS build"}
	f.buildNode(v)
	f.add("")
	f.serveFiles("# The application's own router handles the pages that have no file.",
		"RUN sed -i 's|=404; # pages|/index.html;|' /etc/nginx/nginx.conf",
		"COPY --from=build /app/"+v.Output+" /srv/site")
	return f.String()
}

func (f *dockerfile) buildNode(v nodeValues) {
	prepare := "chown node /app"
	if v.Corepack {
		prepare = "npm install --global --force corepack && corepack enable && " + prepare
	}
	f.add("WORKDIR /app", "RUN "+prepare, "USER node")
	f.install(v.Install, "node", "COPY --chown=node", v.Manifests)
	f.add("ENV NODE_ENV=production PATH=/app/node_modules/.bin:$PATH")
	if v.Builds {
		f.add("RUN " + v.Manager + " run build")
	}
}

func pythonDockerfile(v pythonValues) string {
	f := dockerfile{
		"FROM docker.io/library/python:" + v.Version + "-slim",
		"ENV PYTHONUNBUFFERED=1 PIP_NO_CACHE_DIR=1 PIP_ROOT_USER_ACTION=ignore PIP_DISABLE_PIP_VERSION_CHECK=1",
		"WORKDIR /app",
		"RUN useradd --create-home app && chown app /app",
	}
	install := v.Install
	if v.Additions != "" {
		install += " && pip install " + v.Additions
	}
	f.install(install, "app", "COPY", v.Manifests)
	if v.DjangoSettings == "" {
		f.add("USER app")
	} else {
		f.prepareDjango(v)
	}
	f.run(v.Command)
	return f.String()
}

func (f *dockerfile) prepareDjango(v pythonValues) {
	f.add("# These settings extend the project's own for production.")
	f.writeFile("fairlead_settings.py", djangoSettings)
	f.add("ENV PROJECT_SETTINGS_MODULE="+v.DjangoSettings+" DJANGO_SETTINGS_MODULE=fairlead_settings",
		"RUN install -d -o app /data")
	if v.SQLite {
		f.add("VOLUME /data")
	}
	f.add("USER app",
		"# Settings that need variables cannot be loaded now. The static files are then served from where they are.",
		"RUN FAIRLEAD_BUILD=1 python manage.py collectstatic --noinput || true")
}

func goDockerfile(version string, packages []string, command string) string {
	f := dockerfile{
		"FROM docker.io/library/golang:" + version + " AS build",
		"WORKDIR /app",
		"COPY . .",
		"RUN GOTOOLCHAIN=auto go build -trimpath -buildvcs=false -o bin/ " + strings.Join(packages, " "),
		"",
		"FROM docker.io/library/debian:stable-slim",
		"COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/",
		"# The project's other files are kept, because its programs may read templates or migrations.",
		"COPY --from=build --chown=nobody /app /app",
		"WORKDIR /app",
		"ENV PATH=/app/bin:$PATH",
		"USER nobody",
	}
	f.run(command)
	return f.String()
}

type rubyValues struct {
	Version, Command string
	Assets, SQLite   bool
}

func rubyDockerfile(v rubyValues) string {
	f := dockerfile{
		"FROM docker.io/library/ruby:" + v.Version,
		"ENV RACK_ENV=production RAILS_ENV=production RAILS_LOG_TO_STDOUT=1 RAILS_SERVE_STATIC_FILES=1 BUNDLE_WITHOUT=development:test",
		"WORKDIR /app",
		"RUN useradd --create-home app && chown app /app",
		"COPY --chown=app . .",
		"RUN bundle install",
		"USER app",
	}
	if v.Assets {
		f.add("RUN SECRET_KEY_BASE_DUMMY=1 bundle exec rails assets:precompile")
	}
	if v.SQLite {
		f.add("RUN mkdir -p storage", "VOLUME /app/storage")
	}
	f.run(v.Command)
	return f.String()
}
