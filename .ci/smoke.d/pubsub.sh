patterns pubsub --duration 1s --json "$out/a.json"
patterns pubsub --overflow drop-oldest --stall-subscriber 200ms --requests 100k --batch 16
patterns pubsub --patterns 300 --subscribers 600 --topics 1k --queue-group --requests 20k
patterns pubsub --rate 5k --arrivals poisson --duration 1s --overflow conflate
patterns pubsub --backend redis --publishers 32 --requests 5k
patterns pubsub --backend redis-cluster --publishers 8 --batch 64 --requests 20k
patterns pubsub --backend redis --requests 10k
