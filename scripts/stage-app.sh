#!/usr/bin/env bash
# Prepares a Compose application to be built and run without Docker Hub. It copies the directory APP into DIR,
# pushes the images from scripts/app-images.sh to the plain HTTP registry at ADDRESS, and makes the copy use them.
# It also writes DIR/buildah, a builder for $FAIRLEAD_BUILDER that keeps its files in DIR. It needs root.
# Usage: scripts/stage-app.sh APP DIR ADDRESS
set -euo pipefail
app=$2/$(basename "$1") dir=$2 registry=$3
layout=${XDG_CACHE_HOME:-$HOME/.cache}/fairlead-dev/images/layout
[ -d "$layout" ] || { echo "the base images are missing; run: scripts/deps.sh all" >&2; exit 1; }

cp -r "$1" "$dir/"
for name in postgres redis python node; do
  pattern="(FROM|image:) $name:[[:alnum:].-]+"
  grep -qE "$pattern" "$app/Dockerfile" "$app/compose.yaml" || continue
  skopeo copy --quiet --dest-tls-verify=false "oci:$layout:$name" "docker://$registry/$name"
  sed -i -E "s#$pattern#\1 $registry/$name#" "$app/Dockerfile" "$app/compose.yaml"
done

printf '[[registry]]\nlocation = "%s"\ninsecure = true\n' "$registry" >"$dir/registries.conf"
# Buildah's default limits can be higher than root may set.
printf '[containers]\ndefault_ulimits = ["nofile=1024:1024", "nproc=4096:4096"]\n' >"$dir/containers.conf"
install /dev/stdin "$dir/buildah" <<END
#!/bin/sh
export BUILDAH_ISOLATION=chroot CONTAINERS_CONF='$dir/containers.conf' CONTAINERS_REGISTRIES_CONF='$dir/registries.conf'
exec unshare --mount buildah --storage-driver overlay --root '$dir/storage' --runroot '$dir/run' "\$@"
END
