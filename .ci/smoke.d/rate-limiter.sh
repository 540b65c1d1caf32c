patterns rate-limiter --duration 1s --json "$out/a.json" --report "$out/a.html" --hgrm "$out/a.hgrm"
patterns bench compare "$out/a.json" "$out/a.json"
patterns rate-limiter --algorithm all --requests 100k
patterns rate-limiter --backend redis --requests 5k --concurrency 32
patterns rate-limiter --backend redis-cluster --requests 20k --batch 256 --concurrency 4
patterns rate-limiter --backend redis-cluster --wait 1 --requests 500 --concurrency 16
patterns rate-limiter --backend redis --lease 1000 --requests 100k --keys 10 --quota '100000/s'
patterns rate-limiter --backend redis --requests 20k --fail-on 'throughput>100'
patterns rate-limiter -cluster -algorithm=token_bucket -numOfRequest=10000 -semaphoreSize=10000000
