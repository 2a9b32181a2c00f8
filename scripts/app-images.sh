#!/usr/bin/env bash
# Builds the base images for the tests and benchmarks of whole applications, as an OCI layout in DIR/layout.
# They stand in for the official images postgres, redis, python and node, so that no test needs Docker Hub. They
# are made from Debian's packages, and include the applications' libraries, because tests have no network.
# It needs root. Usage: scripts/app-images.sh DIR
#
# DIR also gets a copy of this script, which shows whether the images are complete and current.
set -euo pipefail
dir=$1 root=$1/root layout=$1/layout
! cmp -s "$0" "$dir/built-by" || exit 0
rm -rf --one-file-system "$dir" && mkdir -p "$dir"
trap 'rm -rf --one-file-system "$root" "$dir/extra"' EXIT
umask 022

# Download from the same Debian archive as this machine, with the same settings.
mapfile -t archive < <(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sort -u | sed 1q)
mapfile -t settings < <(apt-config dump | sed -nE 's/^Acquire::(Check-|https?::).*/--aptopt=&/p')

unshare --mount mmdebstrap --mode=root --variant=essential --include=postgresql,redis-server,python3,nodejs,procps \
  --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
  --dpkgopt='path-exclude=/usr/lib/*/libLLVM*' --dpkgopt='path-exclude=/usr/lib/*/libz3*' \
  --dpkgopt='path-exclude=/usr/lib/postgresql/*/lib/llvmjit*' --dpkgopt='path-exclude=/usr/lib/postgresql/*/lib/bitcode/*' \
  --setup-hook='mkdir -p "$1/etc/postgresql-common"; echo create_main_cluster=false >"$1/etc/postgresql-common/createcluster.conf"' \
  --dpkgopt=force-confold "${settings[@]}" bookworm "$root" "${archive[@]}"
rm -rf "${root:?}"/dev/* "$root/etc/hostname" "$root/etc/resolv.conf"
chroot "$root" useradd --uid 1000 --create-home node
chroot "$root" install -d -o postgres -g postgres /var/lib/postgresql/data /var/run/postgresql
chroot "$root" install -d -o redis -g redis /data
ln -s python3 "$root/usr/bin/python"

# Like the official image's entrypoint, this works as root and as any other user.
install /dev/stdin "$root/usr/local/bin/start-postgres" <<'END'
#!/bin/bash
set -eu
if [ "$1" = postgres ] && [ "$(id -u)" = 0 ]; then
  chown -R postgres "$PGDATA"
  exec setpriv --reuid=postgres --regid=postgres --init-groups "$0" "$@"
fi
if [ "$1" = postgres ] && [ ! -s "$PGDATA/PG_VERSION" ]; then
  user=${POSTGRES_USER:-postgres}
  initdb --username="$user" --pwfile=<(echo "$POSTGRES_PASSWORD") --auth-local=trust --auth-host=scram-sha-256
  echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
  echo "listen_addresses = '*'" >>"$PGDATA/postgresql.conf"
  echo "CREATE DATABASE \"${POSTGRES_DB:-$user}\"" | postgres --single postgres
fi
exec "$@"
END

umoci init --layout "$layout"
umoci new --image "$layout:debian"
umoci insert --image "$layout:debian" "$root" /
umoci config --image "$layout:debian" --config.env LANG=C.UTF-8 \
  --config.env "PATH=/usr/local/bin:/usr/sbin:/usr/bin:$(cd "$root" && echo usr/lib/postgresql/*/bin | sed 's|^|/|')"
umoci config --image "$layout:debian" --tag postgres --config.entrypoint start-postgres --config.cmd postgres \
  --config.env PGDATA=/var/lib/postgresql/data --config.exposedports 5432/tcp --config.volume /var/lib/postgresql/data \
  --config.stopsignal SIGINT
umoci config --image "$layout:debian" --tag redis --config.cmd redis-server --config.cmd --protected-mode --config.cmd no \
  --config.user redis --config.workingdir /data --config.exposedports 6379/tcp

python3 -m venv "$dir/extra/venv"
"$dir/extra/venv/bin/pip" install --quiet --target "$dir/extra/python" --python-version 3.11 --only-binary :all: \
  wagtail==8.1.1 'celery[redis]==5.7.0' 'psycopg[binary]==3.3.11' gunicorn==27.0.1 \
  async-timeout # redis needs it on Debian's Python, but pip decides that by its own
sed -i '1s|^#!.*|#!/usr/bin/python3|' "$dir"/extra/python/bin/*
umoci insert --image "$layout:debian" --tag python "$dir/extra/python" /opt/python
umoci config --image "$layout:python" --config.env PYTHONPATH=/opt/python --config.env PATH=/opt/python/bin:/usr/sbin:/usr/bin

npm install --silent --prefix "$dir/extra/node" npm@10
npm install --silent --prefix "$dir/extra/unused" --cache "$dir/extra/node/cache" pg@8.23.1
umoci insert --image "$layout:debian" --tag node "$dir/extra/node" /opt/node
umoci config --image "$layout:node" --config.env PATH=/opt/node/node_modules/.bin:/usr/sbin:/usr/bin \
  --config.env npm_config_cache=/opt/node/cache --config.env npm_config_offline=true \
  --config.env "npm_config_registry=$(npm config get registry)"

umoci gc --layout "$layout"
cp "$0" "$dir/built-by"
