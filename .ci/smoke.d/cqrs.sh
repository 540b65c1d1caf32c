# Read models are rebuilt while commands run; then the same on disk, twice.
patterns cqrs --duration 1s --rebuild-every 200ms --report "$out/cqrs.html"
patterns cqrs --folder "$out/shop" --requests 5k
patterns cqrs --folder "$out/shop" --requests 5k
# On servers, where nothing is left.
patterns cqrs --backend redis --requests 5k
patterns cqrs --backend redis-cluster --requests 5k
