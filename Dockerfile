# Build with `make image`. The image can run every role except `host` and `up`, which start programs.
ARG GO_IMAGE=docker.io/library/golang:1.26

FROM --platform=$BUILDPLATFORM $GO_IMAGE AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG TARGETARCH
ARG VERSION=dev
RUN CGO_ENABLED=0 GOOS=linux GOARCH=$TARGETARCH go build -trimpath -buildvcs=false \
      -ldflags "-s -w -X github.com/fairlead-platform/fairlead/internal/cli.version=$VERSION" \
      -o /out/usr/local/bin/fairlead ./cmd/fairlead \
 && install -D -m 0644 /etc/ssl/certs/ca-certificates.crt /out/etc/ssl/certs/ca-certificates.crt \
 && install -d -m 1777 /out/tmp \
 && install -d -o 65532 -g 65532 /out/var/lib/fairlead

FROM scratch
COPY --from=build /out/ /
ENV PATH=/usr/local/bin FAIRLEAD_DATA=/var/lib/fairlead
USER 65532:65532
ENTRYPOINT ["fairlead"]
