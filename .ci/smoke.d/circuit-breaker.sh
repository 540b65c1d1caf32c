patterns circuit-breaker --requests 500k --report "$out/circuit-breaker.html"
patterns circuit-breaker --duration 1s --window 1000 --min-calls 100 --details
patterns circuit-breaker --fleet 4 --outages 1 --backend redis-cluster
