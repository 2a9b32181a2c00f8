{{define "procfile" -}}
# `fairlead deploy` mounts the VOLUME, if any, and takes the release command and the workers from a Procfile.
LABEL dev.fairlead.project=true
{{- end}}

{{define "node-build" -}}
WORKDIR /app
RUN {{if .Corepack}}npm install --global --force corepack && corepack enable && {{end}}chown node /app
USER node
{{if .Manifests -}}
COPY --chown=node {{.Manifests}} ./
RUN {{.Install}}
COPY --chown=node . .
{{- else -}}
COPY --chown=node . .
RUN {{.Install}}
{{- end}}
ENV NODE_ENV=production PATH=/app/node_modules/.bin:$PATH
{{- if .Builds}}
RUN {{.Manager}} run build
{{- end}}
{{- end}}

{{define "nginx" -}}
FROM docker.io/library/nginx:stable-alpine
RUN {{write "nginx.conf" "/etc/nginx/nginx.conf"}}
{{- end}}

{{define "serve" -}}
RUN chmod -R a+rX /srv/site
USER nginx
EXPOSE 8080
ENTRYPOINT []
CMD ["nginx", "-e", "stderr"]
{{- end}}
