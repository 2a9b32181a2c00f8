FROM docker.io/library/node:{{.Version}}-slim AS build
{{template "node-build" .}}

{{template "nginx"}}
# The application's own router handles the pages that have no file.
RUN sed -i 's|=404; # pages|/index.html;|' /etc/nginx/nginx.conf
COPY --from=build /app/{{.Output}} /srv/site
{{template "serve"}}
