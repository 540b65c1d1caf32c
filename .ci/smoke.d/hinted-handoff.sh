# Outages and a kill, with hints on the disk and in a Redis.
patterns hinted-handoff --requests 5k --outage 50ms --kill
patterns hinted-handoff --backend redis --requests 5k --outage 50ms
patterns hinted-handoff -requests=2000 -semaphore=100 -bits=20000 -position=8
