#!/usr/bin/env bash
# Brings the pods of a release to the state that Helm has just applied. It keeps no state, so it is safe to run again.
#
#   all pods ready? ─▶ holdfastctl upgrade check ─▶ evict one outdated pod ─▶ again, until none is outdated
#
# A pod is evicted, never deleted. So the disruption budget also counts a machine that is drained at the same time.
# templates/rollout.yaml sets the variables. The image has no parser of JSON, so patterns read the API's compact answers.
set -euo pipefail
account=/var/run/secrets/kubernetes.io/serviceaccount
namespace=$(cat $account/namespace)
host=$KUBERNETES_SERVICE_HOST
[[ $host != *:* ]] || host=[$host]

# api GROUP PATH [CURL_FLAG...]: prints the answer, or the cause of a failure to standard error.
api() {
  local answer
  answer=$(curl --fail-with-body --silent --show-error --max-time 10 --noproxy '*' --cacert $account/ca.crt \
    --oauth2-bearer "$(cat $account/token)" "https://$host:$KUBERNETES_SERVICE_PORT/$1/namespaces/$namespace/$2?pretty=false" "${@:3}") ||
    { echo "$2: $(field message "$answer")" >&2; return 1; }
  echo "$answer"
}

# field NAME JSON: prints the first string or number of that name.
field() { [[ $2 =~ \"$1\":\"?((\\.|[^\"\\,}]|, )*) ]] && echo "${BASH_REMATCH[1]}"; }

# await COMMAND...: repeats the command until it succeeds, and logs what it prints whenever that changes.
await() {
  local output logged='' deadline=$((SECONDS + WAIT_SECONDS))
  until output=$("$@" 2>&1); do
    [ "$output" = "$logged" ] || echo "waiting: $output"
    logged=$output
    [ $SECONDS -lt $deadline ] || { echo "error: stopped after $WAIT_SECONDS s, and no further pod was touched: $output"; exit 1; }
    sleep 2
  done
  [ -z "$output" ] || echo "$output"
}

# Sets `outdated` and `unready` to lists of pods, and `uid_of` to their ids. A pod that is going away counts as unready.
read_pods() {
  local pod json set
  outdated=() unready=()
  declare -gA uid_of
  for pod in $PODS; do
    set=$(api apis/apps/v1 "statefulsets/${pod%-*}") || return
    [ "$(field generation "$set")" = "$(field observedGeneration "$set")" ] || { echo "Kubernetes has not seen the change yet"; return 1; }
    if ! json=$(api api/v1 "pods/$pod" 2>/dev/null) || [[ $json == *'"deletionTimestamp":'* ]]; then
      unready+=("$pod")
      continue
    fi
    uid_of[$pod]=$(field uid "$json")
    [[ $json =~ \"type\":\"Ready\",[^}]*\"status\":\"True\" ]] || unready+=("$pod")
    [ "$(field controller-revision-hash "$json")" = "$(field updateRevision "$set")" ] || outdated+=("$pod")
  done
}

evict() {
  api api/v1 "pods/$1/eviction" --header 'Content-Type: application/json' --data '{"apiVersion": "policy/v1", "kind": "Eviction",
    "metadata": {"name": "'"$1"'"}, "deleteOptions": {"preconditions": {"uid": "'"${uid_of[$1]}"'"}}}' >/dev/null && echo "evicted $1"
}

survives_restart() {
  local report
  # A trial with fewer than three voters cannot pass the check, and stops for the restart.
  [ "$VOTERS" -ge 3 ] || return 0
  report=$(holdfastctl upgrade check 2>&1) && return
  echo "holdfastctl upgrade check: $report"
  # The chart has no user if a person has switched authentication on. Then readiness decides, as it does for a drain.
  [[ -z ${HOLDFAST_PASSWORD-} && $report == *'not allowed: etcdserver:'* ]] && echo "set auth.rootPasswordSecret for that check"
}

# Evicts one pod if that is safe. Succeeds after an eviction, and when all pods are up to date and ready.
advance() {
  local pod
  read_pods || return
  # An unready pod goes first, or no rollback could replace it. The budget allows that only if all others are ready.
  for pod in "${unready[@]}"; do
    if [[ " ${outdated[*]} " == *" $pod "* ]] && evict "$pod"; then return; fi
  done
  [ ${#unready[@]} = 0 ] || { echo "not ready: ${unready[*]}"; return 1; }
  [ ${#outdated[@]} != 0 ] || return 0
  survives_restart && evict "${outdated[0]}"
}

is_finished() {
  read_pods || return
  [ -z "${unready[*]}${outdated[*]}" ] || { echo "not ready or outdated:" "${unready[@]}" "${outdated[@]}"; return 1; }
}

# A claim that is not bound yet cannot grow. A larger one stays as it is.
grow_volumes() {
  local claim json size
  for claim in $CLAIMS; do
    json=$(api api/v1 "persistentvolumeclaims/$claim" 2>/dev/null) || json=''
    [ "$(field phase "$json")" = Bound ] || { [ "$1" = bound ] && continue; echo "$claim is not bound"; return 1; }
    size=$(field storage "$json")
    [ "$(numfmt --from auto "${size/k/K}")" -lt "$(numfmt --from auto "$SIZE")" ] || continue
    api api/v1 "persistentvolumeclaims/$claim" --request PATCH --header 'Content-Type: application/merge-patch+json' \
      --data '{"spec": {"resources": {"requests": {"storage": "'"$SIZE"'"}}}}' >/dev/null || return
    echo "$claim grows from $size to $SIZE"
  done
}

enable_authentication() {
  local status
  status=$(holdfastctl auth status) || return
  [[ $status != *true* ]] || return 0
  if holdfastctl user get root >/dev/null 2>&1; then
    holdfastctl user passwd root <<<"$HOLDFAST_PASSWORD" || return
  else
    holdfastctl user add root <<<"$HOLDFAST_PASSWORD" || return
  fi
  holdfastctl auth enable
}

# This comes first, because a pod with a full volume may not be ready.
await grow_volumes bound
# Each pod needs at most one eviction.
for _ in $PODS; do await advance; done
await is_finished
await grow_volumes all
[ -z "${HOLDFAST_PASSWORD-}" ] || await enable_authentication
echo "all pods are up to date and ready"
