#!/usr/bin/env bash
# Builds the Debian machine that the tests in e2e/machine_test.go boot: a kernel, an initial RAM disk and a
# root file system without Fairlead. It needs root. Usage: scripts/machine-image.sh DIR
#
# DIR also gets a copy of this script, which shows whether the machine is complete and current.
set -euo pipefail
dir=$1 root=$1/root
! cmp -s "$0" "$dir/built-by" || exit 0
rm -rf --one-file-system "$dir" && mkdir -p "$dir"
trap 'rm -rf --one-file-system "$root"' EXIT
umask 022

packages=linux-image-cloud-amd64,systemd-sysv,udev,dbus-user-session,libpam-systemd
packages+=,runc,uidmap,busybox-static,curl,procps,zsh,fish,libnss-resolve,openssh-server

# Download from the same Debian archive as this machine, with the same settings.
mapfile -t archive < <(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sort -u | sed 1q)
mapfile -t settings < <(apt-config dump | sed -nE 's/^Acquire::(Check-|https?::).*/--aptopt=&/p')

INITRD=No unshare --mount mmdebstrap --mode=root --variant=apt --architectures=amd64 --include="$packages" \
  "${settings[@]}" bookworm "$root" "${archive[@]}"

echo machine >"$root/etc/hostname"
echo '127.0.0.1 localhost machine' >"$root/etc/hosts"
rm -f "$root/etc/resolv.conf" && : >"$root/etc/resolv.conf"

# Port 23 runs the script that it receives, and replies with the output and the exit status. Only the test's
# network namespace can reach it. Unlike SSH, this costs little under emulation.
install /dev/stdin "$root/usr/local/bin/test-shell" <<'END'
#!/bin/bash
script=$(cat)
env --default-signal bash -Eeuo pipefail -c "$script" </dev/null 2>&1
printf '\nexit status %d' $?
END
cat >"$root/etc/systemd/system/test-shell.service" <<'END'
[Service]
User=root
ExecStart=busybox nc -ll -p 23 -e /usr/local/bin/test-shell
[Install]
WantedBy=multi-user.target
END
chroot "$root" systemctl --quiet enable test-shell
chroot "$root" systemctl --quiet disable systemd-resolved ssh
chroot "$root" systemctl --quiet mask timers.target getty.target e2scrub_reap.service \
  systemd-udev{d,-trigger}.service systemd-udevd-{control,kernel}.socket

# The RAM disk sets up the few devices that the machine has, because udev doubles the time of an emulated boot.
# The file system is mounted so that it writes no data that it is not asked to sync.
mkdir -p "$root"/ram/{dev,root}
cp "$root/bin/busybox" "$root/ram/"
modules=$(chroot "$root" sh -c 'modprobe -S "$(ls /lib/modules)" --show-depends -a virtio_pci virtio_blk virtio_net virtio_rng ext4' |
  awk '$1 == "insmod" && !seen[$2]++ { print $2 }')
for module in $modules; do cp "$root$module" "$root/ram/"; done
install /dev/stdin "$root/ram/init" <<END
#!/busybox sh
set -e
for module in $(basename -a $modules | xargs); do /busybox insmod /\$module; done
/busybox mount -t devtmpfs none /dev
/busybox ifconfig eth0 10.0.2.15 netmask 255.255.255.0
/busybox mount -t ext4 -o noauto_da_alloc,commit=3600 /dev/vda /root
exec /busybox switch_root /root /sbin/init
END
chroot "$root" sh -c 'cd /ram && find . | busybox cpio -o -H newc' >"$dir/initrd"
mv "$root"/boot/vmlinuz-* "$dir/kernel"
mke2fs -q -t ext4 -E lazy_itable_init=0 -d "$root" "$dir/disk" 4G
cp "$0" "$dir/built-by"
