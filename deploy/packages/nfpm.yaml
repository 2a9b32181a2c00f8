# The deb and rpm packages. scripts/release.sh runs nfpm in the repository's root, and sets the variables.
name: fairlead
arch: ${ARCH}
version: ${PACKAGE_VERSION}
section: admin
maintainer: The Fairlead authors
homepage: https://github.com/fairlead-platform/fairlead
license: Apache-2.0
description: |-
  Service discovery and deployment system
  Fairlead deploys services and routes clients to their healthy instances.
umask: 0o022
recommends: [ca-certificates, restic]
# Every container needs both.
suggests: [runc]
# An older systemd ignores RestartKillSignal, so a restart would stop the instances.
overrides:
  rpm:
    conflicts: [systemd < 244]
deb:
  breaks: [systemd (<< 244)]
scripts:
  postinstall: deploy/packages/scripts/postinstall.sh
  preremove: deploy/packages/scripts/preremove.sh
  postremove: deploy/packages/scripts/postremove.sh
contents:
  - {src: "${BINARY}", dst: /usr/bin/fairlead, expand: true, file_info: {mode: 0o755}}
  - {dst: /etc/fairlead, type: dir}
  - {src: deploy/packages/etc/*.yaml, dst: /etc/fairlead/, type: config|noreplace}

  - {src: deploy/packages/systemd/fairlead@.service, dst: /usr/lib/systemd/system/fairlead@.service}
  - {src: deploy/packages/systemd/instances.service, dst: /usr/lib/systemd/system/fairlead@up.service}
  - {src: deploy/packages/systemd/instances.service, dst: /usr/lib/systemd/system/fairlead@host.service}
  - {dst: /usr/lib/systemd/system/fairlead@up.service.d, type: dir}
  - {dst: /usr/lib/systemd/system/fairlead@control.service.d, type: dir}
  - {src: deploy/packages/systemd/control-plane.conf, dst: /usr/lib/systemd/system/fairlead@up.service.d/10-control-plane.conf}
  - {src: deploy/packages/systemd/control-plane.conf, dst: /usr/lib/systemd/system/fairlead@control.service.d/10-control-plane.conf}
  - {dst: /usr/lib/systemd/system/fairlead@agent.service.d, type: dir}
  - {src: deploy/packages/systemd/agent.conf, dst: /usr/lib/systemd/system/fairlead@agent.service.d/10-agent.conf}
  - {src: deploy/packages/systemd/sysusers.conf, dst: /usr/lib/sysusers.d/fairlead.conf}

  - {src: internal/cli/completion/fairlead.bash, dst: /usr/share/bash-completion/completions/fairlead}
  - {src: internal/cli/completion/fairlead.fish, dst: /usr/share/fish/vendor_completions.d/fairlead.fish}
  - {src: internal/cli/completion/fairlead.zsh, dst: /usr/share/zsh/vendor-completions/_fairlead, packager: deb}
  - {src: internal/cli/completion/fairlead.zsh, dst: /usr/share/zsh/site-functions/_fairlead, packager: rpm}

  - {dst: /usr/share/doc/fairlead, type: dir}
  - {src: LICENSE, dst: /usr/share/doc/fairlead/copyright}
  - {src: "${THIRD_PARTY_LICENSES}", dst: /usr/share/doc/fairlead/THIRD_PARTY_LICENSES, expand: true}
  - {src: docs/guides/install.md, dst: /usr/share/doc/fairlead/install.md}
  - {src: docs/guides/upgrade.md, dst: /usr/share/doc/fairlead/upgrade.md}
