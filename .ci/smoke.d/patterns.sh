patterns compare rate-limiter --only token-bucket --backend memory,redis,redis-cluster --requests 5k --rounds 1 --json "$out/a.json" --report "$out/a.html"
patterns leaderboard --requests 1k --participants 100
cp -R README.md docs "$out"
scripts/figures.d/tables --root "$out" "$out/a.json"
grep -Eq '^limiter,redis-cluster,([0-9]+,){3}5[0-9]{3},1,' "$out/docs/figures/runs.csv"
# The committed plots of the peers match their data.
cmp docs/figures/peers.svg "$out/docs/figures/peers.svg"
cmp docs/figures/ceilings.svg "$out/docs/figures/ceilings.svg"
