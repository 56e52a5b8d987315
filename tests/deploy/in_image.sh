#!/bin/sh
# Runs the README's job in an image, which needs no network for it:
#   docker run --rm --network none --shm-size 2g --entrypoint sh clipmill:cpu -c "$(cat tests/deploy/in_image.sh)"
set -eu
test "$(id -un)" = clipmill
GCSFS_NO_TELEMETRY=1 python -c 'import adlfs, gcsfs, s3fs, yt_dlp'
clipmill demo

clipmill cluster &
cluster=$!
clipmill serve datasets --input demo-out-films &
service=$!
trap 'kill $service $cluster; wait' EXIT
is_up='import httpx; assert httpx.get("http://127.0.0.1:8080/api/health").json()["ray"] == "up"'
for _ in $(seq 40); do
    python -c "$is_up" 2>/dev/null && break
    sleep 3
done
echo '{input: {uris: [demo-out-films]}, output: corpus, clips: {min: 1 s, max: 3 s}}' >job.yaml
clipmill submit job.yaml --preset clean --wait
clipmill verify datasets/corpus
