FROM docker.io/library/golang:{{.Version}} AS build
WORKDIR /app
COPY . .
RUN GOTOOLCHAIN=auto go build -trimpath -buildvcs=false -o bin/ {{.Packages}}

FROM docker.io/library/debian:stable-slim
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
# The project's other files are kept, because its programs may read templates or migrations.
COPY --from=build --chown=nobody /app /app
WORKDIR /app
ENV PATH=/app/bin:$PATH
USER nobody
{{template "procfile"}}
CMD {{shell .Command}}
