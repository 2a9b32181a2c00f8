#!/bin/sh
# Describes a server as lines of NAME=VALUE. It changes nothing. Usage: inspect.sh [CONTROL_IP CONTROL_PORT]
has() { command -v "$1" >/dev/null 2>&1; }

echo "system=$(uname -s)"
echo "architecture=$(uname -m)"
echo "name=$(uname -n)"
[ ! -d /run/systemd/system ] || echo "systemd=$(systemctl --version | awk 'NR == 1 { print $2 }')"
if has apt-get; then echo package=deb; elif has dnf; then echo package=rpm; fi
echo "free=$(df -Pk /var/lib | awk 'NR == 2 { print $4 }')"
cat /proc/net/tcp /proc/net/tcp6 2>/dev/null | awk '$4 == "0A" { sub(/.*:/, "", $2); print "listening=" $2 }'
awk '/32 host/ { print "address=" ip } { ip = $2 }' /proc/net/fib_trie 2>/dev/null

for role in up control gateway host; do
  if systemctl --quiet is-enabled "fairlead@$role" 2>/dev/null; then echo "enabled=$role"; fi
  if systemctl --quiet is-active "fairlead@$role" 2>/dev/null; then echo "active=$role"; fi
  [ ! -f "/etc/fairlead/$role.yaml" ] || echo "config.$role=$(base64 <"/etc/fairlead/$role.yaml" | tr -d '\n')"
done
for dir in /var/lib/fairlead-host/host/*/; do
  [ ! -d "$dir" ] || echo "host=$(basename "$dir")"
done

if [ $# = 2 ]; then
  # shellcheck disable=SC2016 # bash expands them
  if timeout 10 bash -c ': <"/dev/tcp/$0/$1"' "$1" "$2" 2>/dev/null; then echo reaches=yes; fi
fi
exit 0
