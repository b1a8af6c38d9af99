#!/usr/bin/env bash
# East uses a Redis Cluster of three nodes, which redirect each client to the node that has the key.
source "$(dirname "$0")/lab.sh"

export REDISCLI_AUTH=$RANDOM$RANDOM$RANDOM
name_members redis
for n in 0 1 2; do
  on app-$n redis-server --dir app-$n --requirepass "$REDISCLI_AUTH" --cluster-enabled yes \
    --cluster-announce-hostname redis-$n.west.example --cluster-preferred-endpoint-type hostname >redis-$n.log &
  sidecar app-$n redis --port 6379 --member redis-$n
  await on app-$n redis-cli ping
done
on app-0 redis-cli --cluster create 10.1.0.1{0,1,2}:6379 --cluster-yes >create.log
for n in 0 1 2; do await on app-$n sh -c 'redis-cli cluster info | grep cluster_state:ok'; done

isthmus west share redis --with billing@east --members redis-0,redis-1,redis-2
isthmus east import 'redis*@west' --for billing --host '{service}.west.example'
capture
for name in redis redis-{0,1,2}; do await as_user east redis-cli -h $name.west.example ping; done

# These keys are on three different nodes. Without -c, redis-cli shows the redirect instead of following it.
as_user east redis-cli -h redis-0.west.example get a | grep 'MOVED .* redis-2.west.example:6379'
for key in a b c; do as_user east redis-cli -h redis-0.west.example -c set $key "value-$key" | grep OK; done
as_user east python - <<'END'
import os, redis
cluster = redis.RedisCluster("redis.west.example", 6379, password=os.environ["REDISCLI_AUTH"])
assert cluster.mget_nonatomic("a", "b", "c") == [b"value-a", b"value-b", b"value-c"]
print("Read from", sorted({cluster.get_node_from_key(key).name for key in "abc"}))
END
check
