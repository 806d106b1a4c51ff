# The Debian package and the RPM. deploy/release runs nFPM in the folder of the tarball.
name: holdfast
arch: ${ARCH}
version: ${VERSION}
release: "1"
section: database
maintainer: The Holdfast authors
license: Apache-2.0
description: |-
  Replicated key-value store with etcd's v3 API
  This package has the server (holdfast), the command-line client (holdfastctl)
  and the fault-testing harness (holdfast-jepsen).

contents:
  - {src: holdfast, dst: /usr/bin/holdfast}
  - {src: holdfastctl, dst: /usr/bin/holdfastctl}
  - {src: holdfast-jepsen, dst: /usr/bin/holdfast-jepsen}
  - {src: deploy/holdfast.service, dst: /usr/lib/systemd/system/holdfast.service}
  - {src: deploy/needrestart.conf, dst: /etc/needrestart/conf.d/holdfast.conf, type: config|noreplace}
  # RPM removes only the directories that a package lists.
  - {dst: /usr/share/holdfast, type: dir}
  - {dst: /usr/share/doc/holdfast, type: dir}
  # Only a sample. In /etc, each upgrade that changes it would ask to replace the operator's settings.
  - {src: deploy/holdfast.toml, dst: /usr/share/holdfast/holdfast.toml}
  - {src: deploy/drills, dst: /usr/share/holdfast/drills, type: tree}
  - {src: deploy/monitoring, dst: /usr/share/holdfast/monitoring, type: tree}
  - {src: docs, dst: /usr/share/doc/holdfast/docs, type: tree}
  - {src: "*.md", dst: /usr/share/doc/holdfast/}
  - {src: LICENSE, dst: /usr/share/doc/holdfast/copyright}
  - {src: THIRD-PARTY-LICENSES, dst: /usr/share/doc/holdfast/THIRD-PARTY-LICENSES}

# No script starts or restarts a node: the first start fixes the members, and an upgrade goes node by node.
scripts:
  postinstall: ../../../deploy/packaging/postinstall
  preremove: ../../../deploy/packaging/preremove

overrides:
  deb:
    depends: ["libc6 (>= ${GLIBC})", passwd]
  rpm:
    depends: [/usr/sbin/useradd]

rpm:
  # The default is the name of this machine.
  buildhost: localhost
