# All sorts of jobs, in memory, on the disk and in a Redis.
patterns jobs --requests 5k --tenants 5 --priorities 3 --long 1% --long-work 20ms
patterns jobs --backend "$out/jobs" --requests 1k
patterns jobs --backend "$out/jobs" list
patterns jobs --backend redis --requests 2k
