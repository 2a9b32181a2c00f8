{{template "nginx"}}
COPY {{.}} /srv/site
{{template "serve"}}
