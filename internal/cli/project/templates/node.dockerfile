FROM docker.io/library/node:{{.Version}}-slim
{{template "node-build" .}}
{{template "procfile"}}
CMD {{shell .Command}}
