"""The same client as main.go, in Python."""
import sys

import grpc

credentials = grpc.xds_channel_credentials(grpc.local_channel_credentials())
channels = {}
for line in sys.stdin:
    target, method = line.split()
    if target not in channels:
        channels[target] = grpc.secure_channel(target, credentials)
    try:
        print(channels[target].unary_unary(method)(b"", timeout=10).decode(), flush=True)
    except grpc.RpcError as error:
        print(error.details(), file=sys.stderr)
        print("status", error.code().value[0], flush=True)
