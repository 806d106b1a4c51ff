#!/bin/sh
# Installs the settings and certificates in this folder, and starts the node. A node that has data is restarted only
# when its settings get the revocation list.
# Run it as root on the node's machine. All checks come before the first change.
#
# usage: install [--skip-backup-check]
set -eu
cd "$(dirname "$0")"

# The systemd unit hides these directories from the node.
hidden='/home /root /tmp /var/tmp'
dropins=/etc/systemd/system/holdfast.service.d

die() { echo "error: $*; nothing was changed" >&2; exit 2; }

# setting TEXT SECTION KEY: prints a string from the output of `holdfast start --check`.
setting() { printf '%s\n' "$1" | sed -n "/^\[$2\]\$/,/^\[/s/^$3 = .\(.*\).\$/\1/p"; }

# check_visible SETTING PATH
check_visible() {
  for dir in $hidden; do
    case $2/ in "$dir"/*) die "$1 is in $dir, which the systemd unit hides from the node" ;; esac
  done
}

# check_path SETTING PATH: refuses a directory that the unit cannot open for writing.
check_path() {
  case $2/ in
    [!/]* | // | */../* | *[!A-Za-z0-9/_.+@-]*)
      die "$1 must be an absolute path below /, with only letters, digits and / - _ . + @" ;;
  esac
  check_visible "$1" "$2"
}

# without_lists FILE: prints a file without what `holdfast init --remove` changes. A running node needs none of that.
without_lists() { sed -e '/^members = \[$/,/^\]$/d' -e '/^join = \[.*\]$/d' -e 's/^id = \([0-9]*\)$/name = "node-\1"/' "$1"; }

is_running() { [ "$(systemctl show --property MainPID --value holdfast)" != 0 ]; }

has_joined() { [ -e "$data/identity.json" ]; }

# A share may deny access to root.
as_holdfast() { setpriv --reuid holdfast --regid "$(id -g holdfast)" --init-groups "$@"; }

check_backup_directory() {
  skip="or run install --skip-backup-check"
  as_holdfast test -d "$backups/." || die "the backup directory $backups is missing or closed: mount it, $skip"
  as_holdfast test -w "$backups" || die "the user holdfast (id $(id -u holdfast)) cannot write to $backups, whose owner has the id \
$(stat -Lc %u "$backups"): give the user that id if other nodes write there, otherwise make it the owner, $skip"
  # A cluster of one node needs no share.
  case $settings in
    *'join = []'*) [ "$(printf '%s\n' "$settings" | grep -cFx '[[cluster.members]]')" -gt 1 ] || return 0 ;;
  esac
  disk=$data
  while [ ! -e "$disk" ]; do disk=$(dirname "$disk"); done
  for dir in "$disk" /; do
    [ "$(as_holdfast stat -Lc %d "$backups")" != "$(stat -Lc %d "$dir")" ] ||
      die "$backups is on the same file system as $dir, but all nodes must share it: mount the share, $skip"
  done
}

case $* in
  '' | --skip-backup-check) ;;
  *) die "the only option is --skip-backup-check" ;;
esac
[ "$(id -u)" = 0 ] || die "run this as root"
first="install the package first, or the tarball with its user and its unit"
id holdfast >/dev/null 2>&1 || die "the user holdfast is missing: $first"
systemctl cat holdfast >/dev/null 2>&1 || die "systemd has no unit holdfast: $first"

# The certificates are not installed yet, so the check reads those in this folder.
trap 'rm -f holdfast.toml.check' EXIT
sed -E 's#/etc/holdfast/(certs/((ca|node|node-key)\.pem|revoked\.crl))#\1#' holdfast.toml >holdfast.toml.check
settings=$(holdfast start --config holdfast.toml.check --check) || die "correct holdfast.toml in this folder"
data=$(setting "$settings" node data_dir)
backups=$(setting "$settings" backup to)
backups=${backups#file://}
check_path node.data_dir "$data"

# A node that has data keeps its settings and its CA, in case this is the folder of another node or cluster.
installed=$(holdfast start --config /etc/holdfast/holdfast.toml --check 2>/dev/null) || installed=$settings
is_changed=false
for file in holdfast.toml certs/ca.pem; do
  cmp -s $file /etc/holdfast/$file && continue
  [ -e /etc/holdfast/$file ] && present=$(without_lists /etc/holdfast/$file) || present=
  # A node that has not met its cluster yet must restart to use a new list.
  grep -qs '^join = ' $file && [ "$(without_lists $file)" = "$present" ] && has_joined && continue
  is_changed=true
  # `holdfast init --renew` adds these lines to older settings.
  [ -e /etc/holdfast/$file ] &&
    added=$(grep -Ex '(client|peer)_crl_file = "/etc/holdfast/certs/revoked.crl"' $file | grep -vxFf /etc/holdfast/$file) &&
    [ "$(without_lists $file | grep -vxF "$added")" = "$present" ] && continue
  for dir in "$data" "$(setting "$installed" node data_dir)"; do
    [ -e "$dir/identity.json" ] || continue
    remedy="if this is the right machine, copy $file there, and run systemctl restart holdfast"
    # A node writes this file before it opens its ports.
    if [ -z "$(find "$dir/" -mindepth 1 -maxdepth 1 ! -name LOCK ! -name identity.json ! -name lost+found)" ]; then
      remedy="if this node has never started, remove $dir/identity.json"
    fi
    die "/etc/holdfast/$file differs from the file in this folder: $remedy"
  done
done

writable=$data
case $backups in
  '' | none | s3://*[?\&]credentials=role*) ;;
  s3://*)
    for name in AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY; do
      grep -qs "^ *$name *=." /etc/holdfast/s3.env ||
        die "put $name=... into /etc/holdfast/s3.env, or add credentials=role to backup.to"
    done ;;
  *)
    check_path backup.to "$backups"
    case $backups/ in "${data%/}"/*) die "backup.to is in the data directory" ;; esac
    [ "$*" = --skip-backup-check ] || check_backup_directory
    # With the dash, the node also starts while the directory is missing.
    writable="$data -$backups" ;;
esac

# Once a node has data, its settings cannot be corrected here.
archive=$(setting "$settings" restore from)
archive=${archive#file://}
case $archive in
  /*)
    if ! has_joined; then
      check_visible restore.from "$archive"
      as_holdfast test -r "$archive" || die "the user holdfast cannot read $archive: mount it, or correct restore.from"
    fi ;;
esac

if ! is_running; then
  outcome="Started the node"
elif $is_changed; then
  outcome="Restarted the node"
else
  outcome="The node keeps running"
fi

# A node reads its settings only when it starts.
if $is_changed; then systemctl stop holdfast; fi
install -d -m 755 /etc/holdfast /etc/holdfast/certs $dropins
[ -e "$data" ] || install -d -m 700 -o holdfast "$data"
install -m 600 -o holdfast certs/* /etc/holdfast/certs/
install -m 644 holdfast.toml /etc/holdfast/
cat >$dropins/init.conf <<END
[Unit]
After=remote-fs.target

[Service]
ReadWritePaths=$writable
EnvironmentFile=-/etc/holdfast/s3.env
END
chmod 644 $dropins/init.conf
systemctl daemon-reload
# The start ends only when the node serves, and a founder waits for the other founders.
systemctl enable --now --no-block holdfast
# The unit restarts a failed node after 5 s, so the check comes before that.
sleep 3
if ! is_running; then
  echo "error: the node has stopped after its start; see journalctl -u holdfast" >&2
  exit 1
fi
echo "Installed the settings and certificates of ${PWD##*/} in /etc/holdfast."
echo "$outcome, with its data in $data. It also starts at boot."
echo "To see whether it serves clients, run: journalctl -u holdfast"
