# watch: each one names its first revision or asks for progress, so no write races with its start.
client_has 3.5 || return 0
first=$(($(current_revision) + 1))

echo '# events as they happen'
start key watch w/a --rev $first
start prefix watch w/ --prefix --prev-kv --rev $first -w json
e put w/a one
printed prefix "\"mod_revision\":$first\b"
e put w/a two
printed prefix "\"mod_revision\":$((first + 1))\b"
printf '\nput w/b three\nput w/c four\nput other five\n\n\n' | e_with txn
printed prefix "\"mod_revision\":$((first + 2))\b"
e del w/ --prefix
printed prefix "\"mod_revision\":$((first + 3))\b"
e put w/a last
printed prefix "\"mod_revision\":$((first + 4))\b"
printed key last
stop key
stop prefix

echo '# events of the past'
past() { local last=$1; shift; start past watch "$@"; printed past "$last"; stop past; }
past last w/ --prefix --rev $first
past last w/a w/c --prev-kv --rev $((first + 1))
past last '' --prefix --rev $((first + 2))
past 'x6c.x61.x73.x74' w/a --hex --rev $first
past '"Value" : "last"' w/a --rev $((first + 4)) -w fields
# Whether a notification comes before the stop depends on timing.
past last w/a --rev $((first + 4)) --progress-notify | grep -v '^progress notify'
past 'ran.*last' w/a --rev $((first + 3)) -- sh -c 'echo ran $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE'

echo '# interactive, from now'
mkfifo "$work/commands"
exec 4<>"$work/commands"
start interactive watch -i <&4
echo 'watch w/ --prefix' >&4
echo progress >&4
printed interactive 'progress notify'
e put w/d six
printed interactive six
stop interactive
exec 4>&-

echo '# compacted history'
e compaction $((first + 3))
e watch w/a --rev $((first + 2))
e watch w/a --rev $((first + 2)) -w json
past six w/ --prefix --prev-kv --rev $((first + 3))

echo '# refusals'
e watch w/b w/a
e watch w/a w/a -w json
e watch w/a w/b --prefix
e watch
