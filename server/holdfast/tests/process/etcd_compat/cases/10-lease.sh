# lease: ids are chosen by the server and are masked, as is the remaining time.
client_has 3.5 || return 0
long='' short='' renewed=''
remaining() { sed -E 's/remaining\([0-9]+s\)/remaining(#s)/; s/("ttl":|"TTL" : )5[0-9]{2}\b/\1#/; s/("ttl":|"TTL" : )600\b/\1#/'; }
e lease list
e lease list -w json
grant long 600
e lease list
e lease list -w json
e lease list -w fields
e put leased 1 --lease "$long"
e get leased -w json
e put leased 2 --ignore-lease
e get leased -w fields
e lease timetolive "$long" | remaining
e lease timetolive "$long" --keys | remaining
e lease timetolive "$long" --keys -w json | remaining
e lease timetolive "$long" --keys -w fields | remaining
e lease keep-alive "$long" --once
e lease keep-alive "$long" --once -w json
e lease keep-alive "$long" --once -w fields
e put leased 3
e lease timetolive "$long" --keys | remaining
e put leased/a 1 --lease "$long"
e put leased/b 2 --lease "$long"
e lease revoke "$long"
e get leased --prefix -w json

echo '# a lease that does not exist'
e lease revoke "$long"
e lease timetolive "$long"
e lease timetolive "$long" --keys -w json
e lease keep-alive "$long" --once
e lease keep-alive "$long"
e put leased 4 --lease "$long"

echo '# a lease that expires'
now=$(current_revision)
start expiry watch leased --rev $((now + 1)) --prev-kv
grant short 5
e put leased 5 --lease "$short"

echo '# a lease that is renewed until it is revoked'
grant renewed 9
start keeper lease keep-alive "$renewed"
printed keeper keepalived
printed expiry DELETE
stop expiry
e lease timetolive "$short"
e lease revoke "$renewed" -w json
ended keeper >"$work/kept"
uniq "$work/kept"

echo '# grants'
e lease grant 600 | sed -E 's/^lease [0-9a-f]{16} /lease # /'
e lease grant 600 -w json
e lease grant 600 -w fields
e lease grant 9000000001
e lease grant soon
e lease grant
e lease revoke zz
e lease list | sed -E 's/^[0-9a-f]{16}$/#/'
for id in $(quietly lease list | tail -n +2); do quietly lease revoke "$id" >/dev/null; done
e lease list
