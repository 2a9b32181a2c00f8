# Runs a node's daemons in a sandbox, until one of them exits or standard input is closed. The
# working directory has their configuration, and receives their logs.
#
# The sandbox shares only the network with the test. Its processes and mounts end with its first
# process. Its cgroups do not, so the outer shell stays behind to remove them.
set -eu

# On a busy machine, a cgroup would get as much CPU time as one process. A node runs many.
cpu_weight=16

# hierarchies prints the mount option, mount point and current path of each cgroup v1 hierarchy.
hierarchies() {
  local controllers path
  while IFS=: read -r _ controllers path; do
    [ -z "$controllers" ] || echo "${controllers/name=/none,name=} /sys/fs/cgroup/${controllers#name=} $path"
  done </proc/self/cgroup
}

is_cgroup_v2() { [ -e /sys/fs/cgroup/cgroup.controllers ]; }

create_cgroups() {
  local name=fairlead-test-$SRANDOM root path
  if is_cgroup_v2; then
    # A cgroup that has processes cannot give controllers to its children, unless it is the root.
    echo '+cpu +cpuset +memory +pids' >/sys/fs/cgroup/cgroup.subtree_control || {
      echo 'cannot enable cgroup controllers. In a container, first move its processes to a child cgroup:'
      echo '  cd /sys/fs/cgroup && mkdir init && xargs -n 1 <cgroup.procs >init/cgroup.procs'
      return 1
    }
    cgroups=("/sys/fs/cgroup/$name")
    mkdir "${cgroups[0]}"
    echo $((cpu_weight * 100)) >"${cgroups[0]}/cpu.weight"
    return
  fi
  while read -r _ root path; do
    [ -d "$root$path" ] || path= # a container has only its own part of the hierarchy
    cgroups+=("$root$path/$name")
    mkdir "${cgroups[-1]}"
    [ ! -e "${cgroups[-1]}/cpu.shares" ] || echo $((cpu_weight * 1024)) >"${cgroups[-1]}/cpu.shares"
    for file in cpuset.cpus cpuset.mems; do
      [ ! -e "$root$path/$file" ] || cat "$root$path/$file" >"${cgroups[-1]}/$file"
    done
  done < <(hierarchies)
}

remove_cgroups() {
  for cgroup in "${cgroups[@]}"; do
    for _ in {1..600}; do # it is busy until its processes have exited
      [ -d "$cgroup" ] || continue 2
      find "$cgroup" -depth -type d -delete 2>/dev/null || sleep 0.1
    done
    echo "cannot remove $cgroup"
  done
}

# mount_cgroups makes the sandbox's cgroups look like the roots of their hierarchies.
mount_cgroups() {
  local options root v2=false
  if is_cgroup_v2; then v2=true; fi
  mount -t sysfs -o ro sysfs /sys # also shows the interfaces of this network namespace
  if $v2; then
    mount -t cgroup2 cgroup2 /sys/fs/cgroup
    mkdir /sys/fs/cgroup/daemons
    echo 0 >/sys/fs/cgroup/daemons/cgroup.procs
    return
  fi
  mount -t tmpfs tmpfs /sys/fs/cgroup
  while read -r options root _; do
    mkdir "$root"
    mount -t cgroup -o "$options" cgroup "$root"
  done < <(hierarchies)
}

# protect_sysctls leaves only the network's settings writable, because the others belong to the
# machine. The kubelet insists on some of those, so it is shown the values that it would set.
protect_sysctls() {
  mount --bind /proc/sys/net /proc/sys/net
  mount --rbind /proc/sys /proc/sys
  mount -o remount,bind,ro /proc/sys
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=$(mktemp -p /run)
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
  done
}

case ${1:-} in
  '')
    cgroups=()
    trap remove_cgroups EXIT
    create_cgroups
    unshare --mount --pid --uts --ipc --kill-child --mount-proc bash node.sh enter "${cgroups[@]}"
    ;;
  enter) # as the first process, so that its parent stays outside the cgroups
    for cgroup in "${@:2}"; do echo 0 >"$cgroup/cgroup.procs"; done
    exec unshare --cgroup bash node.sh run
    ;;
  run)
    # Images and volumes are in memory, which also works if the machine's files are on an overlay.
    for dir in /run /var/lib /var/log; do mount -t tmpfs tmpfs "$dir"; done
    mount_cgroups
    protect_sysctls
    mount --make-rshared /
    containerd --config containerd.toml &>containerd.log &
    kube-proxy --config kube-proxy.json &>kube-proxy.log &
    until [ -S /run/containerd/containerd.sock ]; do kill -0 %1 && sleep 0.1 || exit; done
    while kubelet --config kubelet.json $(<kubelet.flags); [ $? = 137 ]; do :; done &>kubelet.log & # see RestartDaemons
    cat <&0 &
    wait -n
    ;;
esac
