name: Prepare the container
description: Provides what scripts/deps.sh and the tests expect of a machine.
runs:
  using: composite
  steps:
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    # Debian's Node.js is too old for the linters.
    - uses: actions/setup-node@v7
      with:
        node-version: 26
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
    # With cgroup v2, a kubelet can use controllers only if the root cgroup has no processes.
    - run: cd /sys/fs/cgroup && mkdir init && { xargs -n 1 <cgroup.procs >init/cgroup.procs || true; }
      shell: bash
