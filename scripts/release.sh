#!/usr/bin/env bash
# Replaces dist/ with a release. Run it with `make release` or `make image`, which set VERSION and PLATFORMS.
# Usage: scripts/release.sh all|image|deb
#
#   OUT        an absolute path under which to write dist/ and bin/; the default is the repository
#   PUSH       a reference, such as registry.example.com/fairlead:v1, to which the image is also pushed
#   CA_BUNDLE  the image's root certificates; the default is Mozilla's, from Debian's ca-certificates
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022

mode=$1 dist=${OUT:-$PWD}/dist stage=${OUT:-$PWD}/bin/release
version=${VERSION#v}
export LC_ALL=C TZ=UTC THIRD_PARTY_LICENSES=$stage/THIRD_PARTY_LICENSES
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}

# A package's version must begin with a digit, and commits after a tag must sort after it.
case $VERSION in
  v[0-9]*) PACKAGE_VERSION=$(sed -E 's/-([0-9]+)-g/+\1.g/; s/(\+.*)-dirty/\1.dirty/' <<<"$version") ;;
  *) PACKAGE_VERSION=0.0.0+${VERSION//-/.} ;;
esac
export PACKAGE_VERSION

# licenses prints the license of Go, of every linked module, and of the files that the binary embeds.
licenses() {
  local name dir file platform
  {
    echo "Go $(go env GOROOT)"
    for platform in $PLATFORMS; do
      CGO_ENABLED=0 GOOS=${platform%/*} GOARCH=${platform#*/} go list -deps \
        -f '{{with .Module}}{{if not .Main}}{{.Path}}@{{.Version}} {{.Dir}}{{end}}{{end}}' ./cmd/fairlead
    done
  } | sort -u | while read -r name dir; do
    printf '\n======== %s\n\n' "$name"
    find "$dir/" -maxdepth 1 -type f -iregex '.*/\(licen[cs]e\|copying\|notice\|patents\)[^/]*' ! -name '*.go' |
      sort | xargs -r -d '\n' cat | grep '' ||
      # A module in a subdirectory of its repository may have the notice only in its source files.
      sed '/^$/q' "$dir"/*.go | grep -B 99 -A 99 -i 'license' ||
      { echo "cannot find the license of $name" >&2 && exit 1; }
  done
  find internal -type f -iname '*licen[cs]e*' ! -name '*.go' | sort | while read -r file; do
    printf '\n======== %s\n\n' "$file" && cat "$file"
  done
}

# tar_of writes a reproducible archive of a directory's entries.
tar_of() {
  (cd "$1" && tar -c --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner -- *)
}

# package writes the deb or rpm of the platform that has just been built.
package() {
  ARCH=$arch BINARY=$dir/fairlead go tool -modfile=tools/nfpm/go.mod nfpm package \
    -f deploy/packages/nfpm.yaml -p "$1" -t "$name.$1" >/dev/null
}

rm -rf "$dist" "$stage/image" && mkdir -p "$dist" "$stage"
licenses >"$THIRD_PARTY_LICENSES"

linux_binaries=()
for platform in $PLATFORMS; do
  os=${platform%/*} arch=${platform#*/}
  [ "$mode" = all ] || [ "$os" = linux ] || continue
  dir=$stage/${os}_$arch name=$dist/fairlead_${version}_${os}_$arch
  echo "building $platform"
  # The linker omits debug information, so the compiler need not produce it.
  CGO_ENABLED=0 GOOS=$os GOARCH=$arch go build -trimpath -gcflags=all=-dwarf=false -o "$dir/" \
    -ldflags "-s -w -X $(go list -m)/internal/cli.version=$VERSION" ./cmd/fairlead
  if [ "$mode" = deb ]; then
    package deb
    continue
  fi
  [ "$os" != linux ] || linux_binaries+=("$arch=$dir/fairlead")
  [ "$mode" = all ] || continue

  install -m 644 LICENSE "$THIRD_PARTY_LICENSES" "$dir"
  if [ "$os" = windows ]; then
    touch -d "@$SOURCE_DATE_EPOCH" "$dir"/* && zip -qjX "$name.zip" "$dir"/*
  else
    tar_of "$dir" | gzip -n >"$name.tar.gz"
  fi
  if [ "$os" = linux ]; then
    package deb
    package rpm
  fi
done

if [ "${#linux_binaries[@]}" -gt 0 ]; then
  echo "building the image"
  # The system's own bundle may include private authorities.
  if [ -z "${CA_BUNDLE:-}" ]; then
    CA_BUNDLE=$stage/ca-certificates.crt
    awk 1 /usr/share/ca-certificates/mozilla/*.crt >"$CA_BUNDLE" ||
      { echo "set CA_BUNDLE to a PEM file of root certificates" >&2 && exit 1; }
  fi
  go run ./scripts/image -version "$VERSION" -time "$SOURCE_DATE_EPOCH" \
    -ca-bundle "$CA_BUNDLE" -third-party-licenses "$THIRD_PARTY_LICENSES" -out "$stage/image" -push "${PUSH:-}" "${linux_binaries[@]}"
  tar_of "$stage/image" >"$dist/fairlead_${version}_image.oci.tar"
fi

cp LICENSE "$THIRD_PARTY_LICENSES" "$dist"
(cd "$dist" && sums=$(sha256sum -- *) && tee SHA256SUMS <<<"$sums")
