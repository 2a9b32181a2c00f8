FROM docker.io/library/python:{{.Version}}-slim
ENV PYTHONUNBUFFERED=1 PIP_NO_CACHE_DIR=1 PIP_ROOT_USER_ACTION=ignore PIP_DISABLE_PIP_VERSION_CHECK=1
WORKDIR /app
RUN useradd --create-home app && chown app /app
{{if .Manifests -}}
COPY {{.Manifests}} ./
RUN {{.Install}}{{with .Additions}} && pip install {{.}}{{end}}
COPY --chown=app . .
{{- else -}}
COPY --chown=app . .
RUN {{.Install}}{{with .Additions}} && pip install {{.}}{{end}}
{{- end}}
{{- if .DjangoSettings}}
# These settings extend the project's own for production.
RUN {{write "django.py" "fairlead_settings.py"}}
ENV PROJECT_SETTINGS_MODULE={{.DjangoSettings}} DJANGO_SETTINGS_MODULE=fairlead_settings
RUN install -d -o app /data
{{- if .SQLite}}
VOLUME /data
{{- end}}
{{- end}}
USER app
{{- if .DjangoSettings}}
# Settings that need variables cannot be loaded now. The static files are then served from where they are.
RUN FAIRLEAD_BUILD=1 python manage.py collectstatic --noinput || true
{{- end}}
{{template "procfile"}}
CMD {{shell .Command}}
