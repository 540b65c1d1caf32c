patterns compare rate-limiter --only token-bucket --backend memory,redis,redis-cluster --requests 5k --rounds 1 --json "$out/a.json" --report "$out/a.html"
patterns leaderboard --requests 1k --participants 100
scripts/tables --root "$out" "$out/a.json"
