# lock and elect: the key of a holder ends with the id of its lease, which is masked.
client_has 3.5 || return 0
echo 's,^(mutex|vote)/[0-9a-f]+$,\1/#,' >>"$work/mask-ids"
has_keys() { [ "$(quietly get "$1/" --prefix --keys-only | grep -c .)" = "$2" ]; }

e lock mutex echo held
e lock mutex --ttl 30 -- sh -c 'echo $ETCD_LOCK_KEY; echo $ETCD_LOCK_REV'
e lock mutex -- sh -c 'exit 3'
eventually has_keys mutex 0

echo '# the second waits for the first'
start first lock mutex --ttl 60
printed first mutex/
start second lock mutex --ttl 60
eventually has_keys mutex 2
echo "# the second has printed $(wc -c <"$work/second.out") bytes"
stop first
printed second mutex/
stop second
e get mutex/ --prefix -w json
e lock

echo '# an election with two candidates and an observer'
start first elect vote one
printed first '^one$'
start observer elect --listen vote
printed observer '^one$'
start second elect vote two
eventually has_keys vote 2
echo "# the second has printed $(wc -c <"$work/second.out") bytes"
stop first
printed second '^two$'
printed observer '^two$'
stop observer
stop second
e get vote/ --prefix -w json
e elect vote
e elect --listen vote one
e elect
