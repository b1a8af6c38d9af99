#!/usr/bin/env bash
# East writes to a MongoDB replica set through an election. The client verifies each member's own certificate and host name.
source "$(dirname "$0")/lab.sh"

name_members mongo
openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=west -keyout ca.key -out ca.crt 2>openssl.log
for n in 0 1 2; do
  name=mongo-$n.west.example
  openssl req -x509 -newkey rsa:2048 -nodes -CA ca.crt -CAkey ca.key -subj /CN=$name -addext subjectAltName=DNS:$name -keyout - >app-$n/tls.pem 2>openssl.log
  on app-$n mongod --dbpath app-$n --bind_ip_all --nounixsocket --replSet orders --tlsMode requireTLS --tlsCertificateKeyFile app-$n/tls.pem \
    --tlsCAFile ca.crt --tlsAllowConnectionsWithoutCertificates >mongo-$n.out &
  sidecar app-$n mongo --port 27017 --member mongo-$n
done
await on app-0 python -c 'import pymongo
members = [{"_id": n, "host": f"mongo-{n}.west.example"} for n in range(3)]
client = pymongo.MongoClient("mongo-0.west.example", directConnection=True, tlsCAFile="ca.crt")
client.admin.command("replSetInitiate", {"_id": "orders", "members": members})'

isthmus west share mongo --with billing@east --members mongo-0,mongo-1,mongo-2
isthmus east import 'mongo*@west' --for billing --host '{service}.west.example'
capture
as_user east python - <<'END'
import pymongo
client = pymongo.MongoClient("mongodb://mongo-0.west.example/?replicaSet=orders&tlsCAFile=ca.crt&w=3&serverSelectionTimeoutMS=120000")
orders = client.shop.orders
for number in range(20): orders.insert_one({"_id": number})
before = client.primary
client.admin.command("replSetStepDown", 60)
for number in range(20, 40): orders.insert_one({"_id": number})
assert client.primary != before and orders.count_documents({}) == 40
print(f"40 writes; the primary moved from {before[0]} to {client.primary[0]}.")
END
check
