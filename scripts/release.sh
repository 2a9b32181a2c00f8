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

# The image's restic, with the tag of its own releases.
restic=(-modfile=tools/restic/go.mod -tags=disable_grpc_modules github.com/restic/restic/cmd/restic)

# module_licenses prints the license of Go, and of every module in the program that its arguments select.
module_licenses() {
  local name dir platform
  {
    echo "Go $(go env GOROOT)"
    for platform in $PLATFORMS; do
      CGO_ENABLED=0 GOOS=${platform%/*} GOARCH=${platform#*/} go list -deps \
        -f '{{with .Module}}{{if not .Main}}{{.Path}}@{{.Version}} {{.Dir}}{{end}}{{end}}' "$@"
    done
  } | sort -u | while read -r name dir; do
    printf '\n======== %s\n\n' "$name"
    find "$dir/" -maxdepth 1 -type f -iregex '.*/\(licen[cs]e\|copying\|notice\|patents\)[^/]*' ! -name '*.go' |
      sort | xargs -r -d '\n' cat | grep '' ||
      # A module in a subdirectory of its repository may have the notice only in its source files.
      sed '/^$/q' "$dir"/*.go | grep -B 99 -A 99 -i 'license' ||
      { echo "cannot find the license of $name" >&2 && exit 1; }
  done
}

# licenses adds the licenses of the files that Fairlead embeds to those of its modules.
licenses() {
  local file
  module_licenses ./cmd/fairlead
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

# bill_of_materials prints a binary's modules in CycloneDX format, and adds the libraries that the console embeds.
bill_of_materials() {
  local tool
  tool=$(go tool -n -modfile=tools/sbom/go.mod cyclonedx-gomod)
  GOOS=$os GOARCH=$arch "$tool" bin -json -std -noserial -notimestamp -version "v$version" "$1" |
    jq --rawfile npm <(grep -E '^[a-z]+@[0-9.]+$' internal/console/assets/lib/LICENSES.txt) '
      .components += [$npm | splits("\n") | select(. != "") | split("@") as [$name, $version]
        | {"bom-ref": "pkg:npm/\(.)", type: "library", $name, $version, purl: "pkg:npm/\(.)"}]
      | .dependencies[0].dependsOn += [.components[]."bom-ref" | select(startswith("pkg:npm/"))]'
}

# archive writes the archive and the bill of materials of the binary in $dir.
archive() {
  install -m 644 LICENSE "$THIRD_PARTY_LICENSES" "$dir"
  bill_of_materials "$dir"/fairlead* >"$name.cdx.json"
  if [ "$os" = windows ]; then
    touch -d "@$SOURCE_DATE_EPOCH" "$dir"/* && zip -qjX "$name.zip" "$dir"/*
  else
    tar_of "$dir" | gzip -n >"$name.tar.gz"
  fi
}

image_programs=()
for platform in $PLATFORMS; do
  os=${platform%/*} arch=${platform#*/}
  if [ "$os" = linux ]; then
    echo "building $platform"
    dir=$stage/${os}_$arch name=$dist/fairlead_${version}_${os}_$arch
    GOOS=$os GOARCH=$arch scripts/build.sh "$dir" ./cmd/fairlead
    if [ "$mode" != deb ]; then
      echo "building restic for $platform"
      programs=$stage/programs_$arch
      CGO_ENABLED=0 GOOS=$os GOARCH=$arch go build -trimpath -buildvcs=false -gcflags=all=-dwarf=false -ldflags='-s -w' -o "$programs/" "${restic[@]}"
      cp "$dir/fairlead" "$programs"
      image_programs+=("$arch=$programs")
    fi
    [ "$mode" = image ] || package deb
    if [ "$mode" = all ]; then
      package rpm
      archive
    fi
  fi
  [ "$mode" = all ] || continue

  echo "building the client for $platform"
  dir=$stage/client_${os}_$arch name=$dist/fairlead-client_${version}_${os}_$arch
  CLIENT=1 GOOS=$os GOARCH=$arch scripts/build.sh "$dir" ./cmd/fairlead
  if [ "$(cat "$dir"/fairlead* | wc -c)" -gt $((30 << 20)) ]; then
    echo "the client for $platform exceeds 30 MiB; look for a new dependency of internal/cli" >&2
    exit 1
  fi
  archive
done

if [ "${#image_programs[@]}" -gt 0 ]; then
  echo "building the image"
  # The system's own bundle may include private authorities.
  if [ -z "${CA_BUNDLE:-}" ]; then
    CA_BUNDLE=$stage/ca-certificates.crt
    awk 1 /usr/share/ca-certificates/mozilla/*.crt >"$CA_BUNDLE" ||
      { echo "set CA_BUNDLE to a PEM file of root certificates" >&2 && exit 1; }
  fi
  module_licenses "${restic[@]}" >"$stage/RESTIC_LICENSES"
  go run ./scripts/image -version "$VERSION" -time "$SOURCE_DATE_EPOCH" -restic-licenses "$stage/RESTIC_LICENSES" \
    -ca-bundle "$CA_BUNDLE" -third-party-licenses "$THIRD_PARTY_LICENSES" -out "$stage/image" -push "${PUSH:-}" "${image_programs[@]}"
  tar_of "$stage/image" >"$dist/fairlead_${version}_image.oci.tar"
fi

cp LICENSE "$THIRD_PARTY_LICENSES" "$dist"
(cd "$dist" && sums=$(sha256sum -- *) && tee SHA256SUMS <<<"$sums")
