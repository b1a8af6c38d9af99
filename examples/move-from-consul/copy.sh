# Usage: bash copy.sh
# Copies data from the cluster at $OLD to the one at $NEW. See docs/move-from-consul.md.
# The order of the kinds matters: routers need protocols, and splitters need subsets.
set -euo pipefail
shopt -s lastpipe
failed=0
export ISTHMUS_HTTP_ADDR=$NEW ISTHMUS_HTTP_TOKEN=$NEW_TOKEN
old() { curl -sSf -H "X-Consul-Token: $OLD_TOKEN" "$OLD/v1/$1"; }
new() { curl -sS --fail-with-body -H "X-Consul-Token: $NEW_TOKEN" "$NEW/v1/$1" "${@:2}"; }
write() { answer=$(new "$3" -X "$2" --data-binary @- <<< "$4" 2> /dev/null) || { echo "failed: $1: ${answer:-no answer}" >&2; failed=1; }; }
get() { jq -r "$1 // empty" <<< "$2"; }

# A token with fewer permissions gets shorter lists, and no error. Without ACLs, this request fails.
if self=$(old 'acl/token/self' 2> /dev/null); then
  roles=$(get '.Roles[]?.ID' "$self" | while read -r id; do old "acl/role/$id" || true; done)
  jq -es 'any(.[].Policies[]?; .ID == "00000000-0000-0000-0000-000000000001")' <<< "$self $roles" > /dev/null ||
    { echo 'OLD_TOKEN lacks the policy global-management, so the copy would be incomplete: use a management token' >&2; exit 1; }
fi

unsafe=$(old config/jwt-provider | jq -r '[.[] | select((.Audiences | length) == 0 and .Meta["isthmus-any-audience"] != "true").Name] | join(", ")')
[ -z "$unsafe" ] || {
  echo "Nothing was copied. These jwt-providers have no Audiences, so they accept tokens that were made for other apps: $unsafe." >&2
  echo 'In the old cluster, give each its Audiences, or accept any with Meta { isthmus-any-audience = "true" }.' >&2
  exit 1
}

consul kv export -http-addr="$OLD" -token="$OLD_TOKEN" | isthmus kv import -
# Consul has no revocations, so on the way back, those of isthmus are written as denials.
saved=$(mktemp -d)
trap 'rm -r "$saved"' EXIT
if old isthmus/revocations > /dev/null 2>&1; then
  ISTHMUS_HTTP_ADDR=$OLD ISTHMUS_HTTP_TOKEN=$OLD_TOKEN isthmus config list --output-dir "$saved" --with-revocations
  mkdir -p "$saved/service-intentions" "$saved/exported-services"
fi
for kind in proxy-defaults mesh jwt-provider service-defaults service-resolver service-splitter service-router service-intentions exported-services \
  inline-certificate api-gateway http-route tcp-route ingress-gateway terminating-gateway; do
  if [[ $kind =~ intentions|exported && -d $saved/$kind ]]; then entries=$(find "$saved/$kind" -type f -exec cat {} + | jq -s .)
  else entries=$(old config/$kind)
  fi
  [ "$(jq length <<< "$entries")" = 0 ] || isthmus config write - <<< "$entries"
done

# Nodes without an agent have the external services.
agents=$(old health/state/any | jq -c 'map(select(.CheckID == "serfHealth").Node)')
old catalog/nodes | jq -r --slurpfile agents <(echo "$agents") 'map(.Node) - $agents[0] | .[] | @uri' | while read -r node; do
  { old "catalog/node/$node"; old "health/node/$node"; } | jq -cs '
    (.[0].Node | {ID, Node, Address, TaggedAddresses, NodeMeta: .Meta}) + ({Service: .[0].Services[]}, {Checks: .[1]})' |
    while read -r part; do write "node $node" PUT catalog/register "$part"; done
done

# acl
plain='del(.ID, .Hash, .CreateTime, .CreateIndex, .ModifyIndex) | (.Policies, .Roles | arrays) |= map({Name})'
for kind in policy:policies role:roles; do
  here=$(new acl/${kind#*:})
  old acl/${kind#*:} | jq -r '.[] | select(.ID | startswith("00000000-") | not) | "\(.ID) \(.Name)"' | while read -r id name; do
    known=$(get ".[] | select(.Name == \"$name\").ID" "$here")
    write "${kind%:*} $name" PUT "acl/${kind%:*}${known:+/$known}" "$(old acl/${kind%:*}/$id | jq "$plain")"
  done
done
here=$(new acl/tokens)
old acl/tokens | jq -c ".[] | $plain" | while read -r token; do
  id=$(get .AccessorID "$token") login=$(get .AuthMethod "$token")
  known=$(jq -rs '.[0].SecretID as $secret | .[1][] | select(.SecretID == $secret).AccessorID' <<< "$token $here")
  if [ -n "$login" ]; then echo "left out: token $id of a login with $login" >&2
  elif [ "${known:-$id}" = "$id" ]; then write "token $id" PUT "acl/token${known:+/$known}" "$token"
  fi    # else both have made a token of the same initial_management
done
{ old acl/tokens; echo "$here"; } | jq -rs '(.[0] | INDEX(.SecretID)) as $there | .[1][] | select($there[.SecretID] | not) |
  "only here: token \(.Description | @json). If it was revoked there, run: isthmus acl token delete --accessor-id \(.AccessorID)"'
# end of acl

here=$(new query)
old query | jq -c '.[] | select(.Session == "")' | while read -r query; do
  known=$(jq -rs '.[0] as $query | .[1][] | select(.Name == $query.Name and .Template.Type == $query.Template.Type).ID' <<< "$query $here")
  if [ -n "$known" ]; then method=PUT; else method=POST; fi
  write "query $(get .ID "$query")" $method "query${known:+/$known}" "$(jq 'del(.ID)' <<< "$query")"
done

for list in config/service-intentions query acl/policies acl/roles acl/tokens; do echo "$list: $(old $list | jq length) there, $(new $list | jq length) here"; done
exit $failed
