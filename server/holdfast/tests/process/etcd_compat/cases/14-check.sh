# check: it writes an unknown number of revisions, so no later case may show one. Figures are masked.
client_has 3.5 || return 0
e check perf --prefix copy/
e check perf --load none
e check datascale --prefix copy/

# Memory can grow or shrink during the load. The progress bar is dropped.
# `--auto-compact` is left out: it allows 30 s, which a debug build on a busy machine can exceed.
time_limit=150 e check datascale --auto-defrag | tr '\r' '\n' |
  sed -E '/ \/ 10000 /d; /^ *$/d; s/used : -?[0-9.]+ MB/used : # MB/'
e get /etcdctl-check-datascale/ --prefix

# The whole of `check perf` takes a minute, and its verdict depends on the machine.
has_written() { [ -n "$(quietly get /etcdctl-check-perf/ --prefix --keys-only --limit 1 --hex)" ]; }
start perf check perf
eventually has_written
stop perf >/dev/null
