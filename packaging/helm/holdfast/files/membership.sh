#!/usr/bin/env bash
# Forms the cluster through one Secret (docs/protocols/programs.md#kubernetes).
#
#   membership.sh start     runs holdfastd; on an empty volume, it first decides whether to found or to join
#   membership.sh invite    runs beside a node, and answers the other pods' requests for join tokens
#
# The Secret's key `cluster` records that the cluster exists. A key with a pod's name holds `requested`, and then that pod's
# token. Every step can be repeated after a crash.
set -euo pipefail

readonly SECRET=${SECRET:?the chart sets the name of the Secret}
readonly ACCOUNT=/var/run/secrets/kubernetes.io/serviceaccount
readonly VOLUME=/var/lib/holdfast
readonly TOKEN_FILE=/run/holdfast/join-token
readonly INTERVAL_SECONDS=${INTERVAL_SECONDS:?the chart sets the interval}

log() {
  echo "membership: $*" >&2
}

# A signal interrupts `wait`, but not a command in the foreground.
pause() {
  sleep "$INTERVAL_SECONDS" &
  wait $!
}

call_api() { # curl options
  local host=$KUBERNETES_SERVICE_HOST
  [[ $host != *:* ]] || host="[$host]"
  curl --silent --show-error --fail --max-time 30 --noproxy '*' --cacert $ACCOUNT/ca.crt \
    --header @<(echo "Authorization: Bearer $(<$ACCOUNT/token)") "$@" \
    "https://$host:$KUBERNETES_SERVICE_PORT/api/v1/namespaces/$(<$ACCOUNT/namespace)/secrets/$SECRET"
}

# Loads the Secret into the array `secret`.
read_secret() {
  local entries key value
  entries=$(call_api | jq --raw-output '.data // {} | to_entries[] | "\(.key) \(.value | @base64d)"') || return
  declare -gA secret=()
  while read -r key value; do
    [ -z "$key" ] || secret[$key]=$value
  done <<<"$entries"
}

patch_secret() { # type, patch
  call_api --request PATCH --header "Content-Type: application/$1-patch+json" --data-binary @- --output /dev/null <<<"$2"
}

quote() { # text
  printf '"%s"' "$(printf %s "$1" | base64 --wrap 0)"
}

set_key() { # key, JSON value
  patch_secret merge "{\"data\": {\"$1\": $2}}"
}

# A removed node counts too: it must not return by itself.
has_joined() {
  grep --quiet --no-messages --extended-regexp '^state = "(member|removed)"' $VOLUME/data/identity.toml
}

# Requests a token, and moves it into TOKEN_FILE once it is there. Fails until then.
take_token() {
  case ${secret[$POD]:-} in
  '') set_key "$POD" "$(quote requested)" && false ;;
  requested) false ;;
  *) (umask 077 && echo "${secret[$POD]}" >$TOKEN_FILE) && set_key "$POD" null ;;
  esac
}

# Adds the options with which an empty node founds or joins the cluster to the array `options`.
choose_mode() {
  local peer
  while true; do
    if ! read_secret; then
      log "cannot read the Secret $SECRET"
    elif [[ $POD == *-0 && -z ${secret[cluster]:-} ]]; then
      options+=(--bootstrap)
      for peer in $(</etc/holdfast/peers); do options+=(--peer "$peer"); done
      return
    elif take_token; then
      options+=(--join-file "$TOKEN_FILE")
      return
    else
      log "waiting for a join token from cluster ${secret[cluster]:-(not founded yet)}; if it is gone for good, see docs/kubernetes.md"
    fi
    pause
  done
}

start() {
  options=(--config /etc/holdfast/holdfastd.toml --name "$POD" --advertise "$ADVERTISE")
  has_joined || choose_mode
  [ ! -e $VOLUME/force-new-cluster ] || options+=(--force-new-cluster)
  # The kubelet may have opened all files to the pod's group, and the node refuses keys with such a mode.
  [ ! -d $VOLUME/data/keystore ] || chmod -R go= $VOLUME/data/keystore
  exec holdfastd "${options[@]}"
}

record_cluster() {
  local cluster
  cluster=$(holdfast --json cluster status | jq --raw-output --exit-status .cluster) || return
  set_key cluster "$(quote "$cluster")"
}

# All voters try this. The test lets only the first one succeed, so that no token is left behind in the Secret.
answer() { # pod
  local token
  token=$(holdfast cluster token) || return
  patch_secret json "[
    {\"op\": \"test\", \"path\": \"/data/$1\", \"value\": $(quote requested)},
    {\"op\": \"replace\", \"path\": \"/data/$1\", \"value\": $(quote "$token")}]" || return
  log "issued a join token to $1"
}

answer_requests() {
  local key
  read_secret || return
  # No second node may join before the cluster is on record.
  [ -n "${secret[cluster]:-}" ] || record_cluster || return
  for key in "${!secret[@]}"; do
    [ "${secret[$key]}" != requested ] || answer "$key" || return
  done
}

invite() {
  while true; do
    if has_joined; then
      answer_requests || log "trying again in $INTERVAL_SECONDS seconds"
    fi
    pause
  done
}

# Process 1 ignores signals that have no handler.
trap 'exit 0' TERM INT
case ${1:-} in
start) start ;;
invite) invite ;;
*) log "expected start or invite" && exit 64 ;;
esac
