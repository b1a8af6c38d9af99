#!/usr/bin/env bash
# East produces to and consumes from three Kafka brokers, while the leader of the partition stops. The brokers advertise their usual names.
source "$(dirname "$0")/lab.sh"

name_members kafka
kafka() { on "$1" java -Xmx512m -XX:TieredStopAtLevel=1 -cp "$apps/kafka/*" "${@:2}"; }
cluster=$(head -c 16 /dev/urandom | basenc --base64url | tr -d = | tr - _)
for n in 0 1 2; do
  cat >app-$n/kafka.properties <<END
process.roles=broker,controller
node.id=$n
controller.quorum.voters=0@kafka-0.west.example:9093,1@kafka-1.west.example:9093,2@kafka-2.west.example:9093
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
advertised.listeners=PLAINTEXT://kafka-$n.west.example:9092,CONTROLLER://kafka-$n.west.example:9093
log.dirs=app-$n/log
END
  kafka app-$n kafka.tools.StorageTool format -t "$cluster" -c app-$n/kafka.properties &>kafka-$n.log
done
for n in 0 1 2; do kafka app-$n kafka.Kafka app-$n/kafka.properties &>kafka-$n.log & done
for n in 0 1 2; do sidecar app-$n kafka --port 9092 --member kafka-$n; done

isthmus west share kafka --with billing@east --members kafka-0,kafka-1,kafka-2
isthmus east import 'kafka*@west' --for billing --host '{service}.west.example'
capture
as_user east python "$recipes/kafka.py" &
client=$!
await test -s leader
# The only process on that host that is Java.
for pid in $(ip netns pids "app-$(cat leader)"); do [ "$(cat /proc/$pid/comm)" != java ] || kill -KILL "$pid"; done
wait $client
