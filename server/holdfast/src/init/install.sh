#!/bin/sh
# Installs the settings and certificates in this folder, and starts the node. A node that runs is not restarted.
# Run it as root on the node's machine.
set -eu
cd "$(dirname "$0")"

die() { echo "error: $*; nothing was changed" >&2; exit 2; }

[ "$(id -u)" = 0 ] || die "run this as root"
id holdfast >/dev/null 2>&1 || die "the user holdfast is missing: install the package first"
dropins=/etc/systemd/system/holdfast.service.d
# A node that is set up keeps its settings and its CA, in case this is the folder of another node or cluster.
if [ -e $dropins/init.conf ] || [ -e /var/lib/holdfast/identity.json ]; then
  for file in holdfast.toml certs/ca.pem; do
    cmp -s $file /etc/holdfast/$file ||
      die "/etc/holdfast/$file differs from the file in this folder: if this is the right machine, make them equal"
  done
fi

install -d -m 755 /etc/holdfast /etc/holdfast/certs $dropins
install -m 600 -o holdfast certs/* /etc/holdfast/certs/
holdfast start --config holdfast.toml --check >/dev/null
install -m 644 holdfast.toml /etc/holdfast/
install -m 644 systemd.conf $dropins/init.conf
systemctl daemon-reload
systemctl enable --now holdfast
