# TLS with certificates of clients, on a server of its own.
client_has 3.5 || return 0
mkdir "$work/tls" && cd "$work/tls" || return
"$holdfastctl" cert --dir . node node-1 &>/dev/null
for name in root ann stranger; do "$holdfastctl" cert --dir . client $name &>/dev/null; done
"$holdfastctl" cert --dir other client root &>/dev/null
start_with_tls
as() { e --cacert ca.pem --cert "$1.pem" --key "$1-key.pem" "${@:2}"; }
# The warning of the client has the words of the server's TLS library.
refused() { e --dial-timeout 1s --command-timeout 1s "$@" | grep -v '^! {'; }
is_up() { quietly --cacert ca.pem --cert root.pem --key root-key.pem get any &>/dev/null; }
eventually is_up

as root put a 1
as ann get a
refused --cacert ca.pem get a
refused --cacert ca.pem --cert other/root.pem --key other/root-key.pem get a
refused --cacert other/ca.pem --cert root.pem --key root-key.pem get a
as root user add root:r
as root user add ann --no-password
as root role add reader
as root role grant-permission reader read a
as root user grant-role ann reader
as root auth enable | grep -v '^! {'
as ann get a
as ann put a 2 | grep -v '^! {'
as stranger get a | grep -v '^! {'
as stranger --user root:r put a 2
as root user list
