patterns cache-filter --duration 1s --items 5k --json "$out/a.json"
patterns cache-filter --compare-filters --items 2k
patterns cache-filter --duration 1s --items 5k --writes 5% --rebuild-every 200ms
patterns cache-filter --backend redis-cluster --filter hosted --items 1k --requests 2k --concurrency 32 --batch 16
patterns cache-filter -algorithm=bloom_filter -requests=10000 -hash=xxhash -bits=100000 -position=7
