# defrag, make-mirror and version.
client_has 3.5 || return 0
e defrag
e defrag --cluster | sort
e version | sed -E 's/3\.5\.[0-9]+/3.5.#/'

echo '# a mirror into another prefix of the same cluster'
is_mirrored() { [ "$(quietly get copy/ --prefix --print-value-only | xargs)" = "$1" ]; }
e put source/a 1
e put source/b 2
start mirror make-mirror --prefix source/ --dest-prefix copy/ "$endpoints"
eventually is_mirrored '1 2'
e put source/c 3
eventually is_mirrored '1 2 3'
e del source/a
eventually is_mirrored '2 3'
# It prints a count every 30 s.
stop mirror >"$work/mirrored"
grep -vE '^[0-9]+$' "$work/mirrored"
e get copy/ --prefix -w json
e make-mirror
