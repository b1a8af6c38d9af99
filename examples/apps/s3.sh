#!/usr/bin/env bash
# East stores objects in west's S3 server (SeaweedFS) with boto3. Signatures cover the Host header and the exact path, and uploads wait for "100 Continue".
source "$(dirname "$0")/lab.sh"

export AWS_ACCESS_KEY_ID=east AWS_SECRET_ACCESS_KEY=$RANDOM$RANDOM$RANDOM
on app-0 weed server -dir app-0 -ip 127.0.0.1 -s3 -master.volumeSizeLimitMB 64 &>weed.log &
sidecar app-0 s3 --port 8333 --protocol http

isthmus west share s3 --with billing@east
isthmus east import s3@west --for billing --host s3.west.example
await quietly east run --as billing -- curl -w '%{http_code}' http://s3.west.example/healthz -f
isthmus east run --as billing -- python - <<'END'
import io, os, urllib.request, boto3
s3 = boto3.client("s3", endpoint_url="http://s3.west.example", config=boto3.session.Config(signature_version="s3v4"))
s3.create_bucket(Bucket="invoices")
for key in ["plain", "with space+plus", "ümlaut/%2F;a=b", "back\\slash", "a..b/.c", "a//b"]:
    s3.put_object(Bucket="invoices", Key=key, Body=key.encode())
    assert s3.get_object(Bucket="invoices", Key=key)["Body"].read() == key.encode(), key
large, copy = os.urandom(30_000_000), io.BytesIO()
s3.upload_fileobj(io.BytesIO(large), "invoices", "large")
s3.download_fileobj("invoices", "large", copy)
assert copy.getvalue() == large
link = s3.generate_presigned_url("get_object", {"Bucket": "invoices", "Key": "plain"})
assert urllib.request.urlopen(link).read() == b"plain"
print("Stored five unusual keys and a multipart upload, and used a presigned link.")
END
check
