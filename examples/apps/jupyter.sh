#!/usr/bin/env bash
# East runs code on west's Jupyter server, which checks Host, Origin and a token, and speaks to its kernels over a WebSocket.
source "$(dirname "$0")/lab.sh"

export JUPYTER_TOKEN=$RANDOM$RANDOM$RANDOM
on app-0 jupyter-server --allow-root &>jupyter.log &
sidecar app-0 jupyter --port 8888 --protocol http

isthmus west share jupyter --with billing@east --host-header localhost:8888
isthmus east import jupyter@west --for billing --host jupyter.west.example
await quietly east run --as billing -- curl -f http://jupyter.west.example/api
isthmus east run --as billing -- python - <<'END'
import json, os, urllib.request, websocket
kernels, headers = "jupyter.west.example/api/kernels", {"Authorization": "token " + os.environ["JUPYTER_TOKEN"]}
kernel = json.load(urllib.request.urlopen(urllib.request.Request(f"http://{kernels}", b"{}", headers)))["id"]
channel = websocket.create_connection(f"ws://{kernels}/{kernel}/channels", header=headers, timeout=120)
header = {"msg_id": "1", "msg_type": "execute_request", "version": "5.3"}
content = {"code": "import time; time.sleep(20); 6 * 7", "silent": False}
channel.send(json.dumps({"channel": "shell", "header": header, "parent_header": {}, "metadata": {}, "content": content}))
while (message := json.loads(channel.recv()))["msg_type"] != "execute_result": pass
assert message["content"]["data"]["text/plain"] == "42"
print("A cell that runs for 20 s has returned its result.")
END
check
