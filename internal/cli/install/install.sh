#!/bin/sh
# Installs or upgrades the package, and starts a role. Any part of it may be repeated.
# Usage: install.sh DIR ROLE, where DIR has fairlead.deb or fairlead.rpm, ROLE.yaml or additions.yaml, and perhaps ROLE.env.
set -eu
dir=$1 role=$2 unit=fairlead@$2 config=/etc/fairlead/$2.yaml
exec >&2 </dev/null

install_deb() {
  export DEBIAN_FRONTEND=noninteractive
  missing=
  command -v runc >/dev/null || missing=runc
  command -v newuidmap >/dev/null || missing="$missing uidmap"
  # An installation that was interrupted blocks all others. If another one is running, apt-get waits for it.
  [ -z "$(dpkg --audit)" ] || dpkg --force-confold --configure -a || true
  [ -z "$missing" ] || apt-get -qq update
  # shellcheck disable=SC2086 # a list of words
  apt-get -qq -y -o DPkg::Lock::Timeout=300 -o Dpkg::Options::=--force-confold -o APT::Sandbox::User=root \
    install "$dir/fairlead.deb" $missing
}

if [ -f "$dir/fairlead.deb" ]; then install_deb; else dnf -q -y install "$dir/fairlead.rpm" runc shadow-utils; fi

[ ! -f "$dir/$role.env" ] || install -m 600 "$dir/$role.env" "/etc/fairlead/$role.env"
cp "$config" "$dir/earlier.yaml"
# The package's own file, which explains the usual settings, is not known before the first installation.
if [ -f "$dir/additions.yaml" ]; then cat "$config" "$dir/additions.yaml" >"$dir/$role.yaml"; fi
install -m 644 "$dir/$role.yaml" "$config.new"
mv "$config.new" "$config"

# An earlier run may have ended just here, so even unchanged settings get a restart. Instances keep running.
was_active=$(systemctl is-active "$unit" || true)
if ! systemctl restart "$unit"; then
  journalctl --no-pager -o cat -n 15 -u "$unit"
  install -m 644 "$dir/earlier.yaml" "$config"
  if [ "$was_active" = active ]; then systemctl restart "$unit" || true; else systemctl stop "$unit"; fi
  echo "$unit did not start, so $config has its earlier settings again"
  exit 1
fi
systemctl --quiet enable "$unit"
