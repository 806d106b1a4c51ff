#!/usr/bin/env bash
# Brings the pods of a release to the state that Helm has just applied. It is safe to run again.
#
#   all pods ready? ─▶ holdfastctl rolling-restart ─▶ this script with a pod's name: evict it, wait until it is ready
#                               └─▶ bad verdict on the canary: the Job fails
#
# A change is named by the revisions of the StatefulSets. A ConfigMap tells the next Job how far this one has come:
#
#   finished   the last change that reached all pods; the way back to it needs no canary
#   unproven   the pod that was evicted and has not passed; it is judged before another one is touched
#   rejected   the change that got a bad verdict; a second verdict would compare the canary with its own bad past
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

# has WORD LIST
has() { [[ " $2 " == *" $1 "* ]]; }
stop() { echo "error: $*" >&2; exit 1; }

# await COMMAND...: repeats the command until it succeeds, and prints its last output. It logs each new cause of a failure.
await() {
  local output logged='' deadline=$((SECONDS + WAIT_SECONDS))
  until output=$("$@" 2>&1); do
    [ "$output" = "$logged" ] || echo "waiting: $output" >&2
    logged=$output
    [ $SECONDS -lt $deadline ] || stop "stopped after $WAIT_SECONDS s, and no further pod was touched: $output"
    sleep 2
  done
  [ -z "$output" ] || echo "$output"
}

# remember KEY VALUE
remember() {
  api api/v1 "configmaps/$PROGRESS" --request PATCH --header 'Content-Type: application/merge-patch+json' \
    --data '{"data": {"'"$1"'": "'"$2"'"}}' >/dev/null
}

# recall KEY
recall() {
  local json
  json=$(api api/v1 "configmaps/$PROGRESS") || return
  field "$1" "$json" || true
}

read_change() {
  local set json revisions=()
  for set in $SETS; do
    json=$(api apis/apps/v1 "statefulsets/$set") || return
    [ "$(field generation "$json")" = "$(field observedGeneration "$json")" ] || { echo "Kubernetes has not seen the change yet" >&2; return 1; }
    revisions+=("$(field updateRevision "$json")")
  done
  echo "${revisions[*]}"
}

# Sets `outdated` and `unready` to lists of pods, and `uid_of` to their ids. A pod that is going away counts as unready.
read_pods() {
  local pod json change
  outdated=() unready=()
  declare -gA uid_of
  change=$(read_change) || return
  # The Job outlives Helm's timeout. Its verdict says nothing about a later change.
  [ "$change" = "$CHANGE" ] || { echo "the release has changed again"; return 1; }
  for pod in $PODS; do
    if ! json=$(api api/v1 "pods/$pod" 2>/dev/null) || [[ $json == *'"deletionTimestamp":'* ]]; then
      unready+=("$pod")
      continue
    fi
    uid_of[$pod]=$(field uid "$json")
    [[ $json =~ \"type\":\"Ready\",[^}]*\"status\":\"True\" ]] || unready+=("$pod")
    has "$(field controller-revision-hash "$json")" "$CHANGE" || outdated+=("$pod")
  done
}

evict() {
  read_pods || return
  [ -n "${uid_of[$1]-}" ] || { echo "not ready: $1"; return 1; }
  api api/v1 "pods/$1/eviction" --header 'Content-Type: application/json' --data '{"apiVersion": "policy/v1", "kind": "Eviction",
    "metadata": {"name": "'"$1"'"}, "deleteOptions": {"preconditions": {"uid": "'"${uid_of[$1]}"'"}}}' >/dev/null && echo "evicted $1"
}

is_ready() {
  read_pods || return
  if has "$1" "${unready[*]}"; then echo "not ready: $1"; return 1; fi
}

# The canary's time must not begin before the Service leads clients to it.
replace() {
  await remember unproven "$1"
  await evict "$1"
  await is_ready "$1"
}

# rolling_restart PODS [FLAG...]. A bad change spends the error budget, and that must not block its repair.
rolling_restart() {
  SCRIPT=$BASH_EXECUTION_STRING holdfastctl rolling-restart --command 'bash -c "$SCRIPT" rollout "$NODE_NAME"' \
    --nodes "${1// /,}" --ignore-budget --wait-timeout "${WAIT_SECONDS}s" --output json "${@:2}"
}

can_restart() { [ "$VOTERS" -ge 3 ] && rolling_restart "$1" --dry-run --grace 1s >/dev/null; }

# restart PODS [FLAG...]
restart() {
  local report
  if ! report=$(rolling_restart "$@" "${canary_flags[@]}"); then
    if [[ $report =~ \"verdict\":\ ?\"bad\" ]]; then await remember rejected "$CHANGE"; fi
    stop "the roll has stopped; helm rollback takes the change back"
  fi
  await remember unproven ''
}

# without_canary REASON: a check that cannot run is no evidence.
without_canary() {
  [ "$canary" != strict ] || stop "the canary needs evidence, but $1; hooks.canary.enabled=false goes on without it"
  echo "no pod is judged as a canary: $1"
  canary=off canary_flags=()
}

# Sets `canary` to off, on or strict, and `canary_flags` to the flags for that.
choose_canary() {
  local finished rejected
  finished=$(await recall finished)
  rejected=$(await recall rejected)
  if [ "$CANARY" = false ] || [ "$CHANGE" = "$finished" ]; then
    canary=off canary_flags=(--no-canary)
  elif [ "$CHANGE" = "$rejected" ]; then
    stop "this change has had a bad verdict, so no pod was touched; see holdfastctl events --kind roll, and run helm rollback"
  elif [ "$REQUIRE_EVIDENCE" = true ] || [ -n "$rejected" ]; then
    # A change on top of a rejected one may have the same fault.
    canary=strict canary_flags=(--canary-time "${CANARY_SECONDS}s" --require-evidence)
  else
    canary=on canary_flags=(--canary-time "${CANARY_SECONDS}s")
  fi
}

# Prints the next step of `roll` and its pods. Fails while no step is safe.
next_step() {
  local pod pods report unproven=''
  read_pods || return
  [ "$canary" = off ] || unproven=$(recall unproven) || return
  has "$unproven" "$PODS" || unproven=''

  # An unready pod goes first, or no rollback could replace it.
  for pod in "${unready[@]}"; do
    has "$pod" "${outdated[*]}" || continue
    if [ ${#unready[@]} -gt 1 ]; then
      # As after a failed install. The budget lets only a pod go that has never run.
      evict "$pod" 2>/dev/null && return
    elif [ "${unproven:-$pod}" = "$pod" ]; then
      echo "repair $pod"
      return
    fi
  done
  [ ${#unready[@]} = 0 ] || { echo "not ready: ${unready[*]}"; return 1; }

  pods=${unproven:-${outdated[*]}}
  if [ -z "$pods" ]; then
    echo finished
  elif [ "$VOTERS" -lt 3 ]; then
    echo "too-few-voters $pods"
  elif report=$(can_restart "$pods" 2>&1); then
    echo "restart $pods"
  elif [[ -z ${HOLDFAST_PASSWORD-} && $report == *'not allowed: etcdserver:'* ]]; then
    echo "no-user $pods"
  else
    echo "$report"
    return 1
  fi
}

# The Job runs the image of the release, which may be older than the chart.
check_image() { [[ $(holdfastctl rolling-restart --help) == *--no-canary* ]] || without_canary "this image has no canary"; }

roll() {
  local next step pods
  while true; do
    next=$(await next_step)
    read -r step pods <<<"$next"
    case $step in
      restart)
        check_image
        # Replicas may move for long after a restart. But holdfastctl would also wait that long before it restarts a sick node.
        if holdfastctl upgrade check >/dev/null; then restart "$pods" --grace "${WAIT_SECONDS}s"; else restart "$pods"; fi
        ;;
      repair)
        check_image
        # The pod may never have joined, or be the only one.
        if can_restart "$pods"; then restart "$pods"; else replace "$pods"; fi
        ;;
      too-few-voters)
        without_canary "a cluster with fewer than three voters stops for each restart"
        replace "${pods%% *}"
        ;;
      no-user)
        # Readiness decides, as it does for a drain.
        without_canary "authentication is on, and auth.rootPasswordSecret is not set"
        replace "${pods%% *}"
        ;;
      evicted) echo "$next" ;;
      finished) return ;;
      *) stop "unknown step: $next" ;;
    esac
  done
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
  local status password=$HOLDFAST_PASSWORD
  # A Secret from a file ends in a line break, which holdfastctl ignores. It would set only the first of several lines.
  while [[ $password == *[$'\r\n'] ]]; do password=${password%?}; done
  [[ $password != *[$'\r\n']* ]] || { echo "the password in auth.rootPasswordSecret has more than one line"; return 1; }
  status=$(holdfastctl auth status) || return
  [[ $status != *true* ]] || return 0
  if holdfastctl user get root >/dev/null 2>&1; then
    holdfastctl user passwd root <<<"$password" || return
  else
    holdfastctl user add root <<<"$password" || return
  fi
  holdfastctl auth enable
}

if [ $# = 1 ]; then
  replace "$1"
  exit
fi

# This comes first, because a pod with a full volume may not be ready.
await grow_volumes bound
CHANGE=$(await read_change)
export CHANGE
choose_canary
roll
await remember finished "$CHANGE"
await remember unproven ''
await remember rejected ''
await grow_volumes all
[ -z "${HOLDFAST_PASSWORD-}" ] || await enable_authentication
echo "all pods are up to date and ready"
