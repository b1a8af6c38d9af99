"""An ordinary client for kafka.sh. Writes the id of the partition's leader to the file "leader", and goes on until another broker leads."""
import time
from pathlib import Path

from confluent_kafka import Consumer, Producer
from confluent_kafka.admin import AdminClient, NewTopic

servers = {"bootstrap.servers": "kafka.west.example:9092"}
admin = AdminClient(servers)
while len(admin.list_topics(timeout=120).brokers) < 3:
    time.sleep(0.5)
admin.create_topics([NewTopic("orders", 1, 3)])["orders"].result()
producer = Producer({**servers, "enable.idempotence": True})
consumer = Consumer({**servers, "group.id": "billing", "auto.offset.reset": "earliest"})
consumer.subscribe(["orders"])
count = 0


def leader():
    return admin.list_topics("orders", timeout=120).topics["orders"].partitions[0].leader


def round_trip():
    global count
    expected = [str(count + n).encode() for n in range(100)]
    for value in expected:
        producer.produce("orders", value)
    assert producer.flush(120) == 0, "all messages are acknowledged"
    assert [message.value() for message in consumer.consume(100, 120)] == expected, "each arrives once, and in order"
    count += 100


round_trip()
first = leader()
Path("leader").write_text(str(first))
while leader() == first:
    round_trip()
round_trip()
print(f"{count} messages in order; the leader moved from kafka-{first} to kafka-{leader()}.")
