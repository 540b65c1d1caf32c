-- The jobs of one kind. Mirrors src/jobs/rule.rs, which explains the rule. Times are in microseconds.
--
-- KEYS, which share a hash tag:
--   ROWS       a hash with the state of each job by its id, and that of the kind as `head`, in MessagePack
--   BODIES     a hash with the payload and the headers of each job
--   LINES      a sorted set with a member `KEY_LENGTH KEY PLACE ID` for each job that is in the line of its key
--   UNIQUES    a hash with the id of the latest unique job of each key
--   SHARES     a hash with the last turn of each tenant that has jobs in a fair lane
--   SCHEDULES  a hash with the last time, the next time and the latest run of each schedule
--   BATCHES    a hash with the tokens of the batches of timers that were imported lately
--   and a sorted set for each lane, whose scores are the turns
-- ARGV: a command, and its arguments, which `commands` describes. An id has 16 digits, so ids sort as numbers do.
local ROWS, BODIES, LINES, UNIQUES, SHARES, SCHEDULES, BATCHES = unpack(KEYS)
local FAIR, PENDING, DEFERRED, RUNNING, CRASHED, LAST_CHANCE, DONE, CANCELLED, BLOCKED, DEAD = 9, 19, 20, 21, 22, 23, 24, 25, 26, 27

-- The fields of the head, and those of a job.
local LAST_ID, LAST_PLACE, IS_PAUSED, IS_FAIR_NEXT, ACTIVE_AT, RESUMED_AT, SERVED, SIZES, IDLE = 1, 2, 3, 4, 5, 6, 7, 8, 9
local LANE, TURN, KEY, PLACE, IS_UNIQUE, PRIORITY, TENANT, SIZE, PUSHED_AT, DUE, IS_TIMED = 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11
local STARTED_AT, TOKEN, PURPOSE, IS_CANCELLED, ATTEMPTS, FAILURES, CRASHES, POSTPONEMENTS, MISREADS, ERROR, OUTPUT =
    12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22

-- The enums of src/jobs/store.rs.
local Origin = {PUSH = 0, UNIQUE_PUSH = 2, RECORD = 3, LETTER = 4, TIMER = 5, UNIQUE_TIMER = 6}
local Outcome = {RUNNING = 0, DONE = 1, FAILED = 2, DEAD = 3, POSTPONED = 4, UNREADABLE = 5, NOT_STARTED = 6, INTERRUPTED = 7, CRASHED = 8}
local Action = {DECLARE = 0, RUN = 1, IMPORT = 3}
local Purpose = {START = 0, AHEAD = 1, LAST_CHANCE = 2}

local BATCH, MAX_FINISHED, MAX_CLAIMED_BYTES, MAX_SHOWN_BYTES, MAX_IDLE = 1000, 100000, 8 * 2 ^ 20, 16 * 2 ^ 10, 256
local MAX_TIME, DAY = 2 ^ 53 - 1, 86400e6

local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]

local stored_head = redis.call('HGET', ROWS, 'head')
local head = stored_head and cmsgpack.unpack(stored_head)
if not head then
    head = {0, 0, false, false, 0, 0, {}, {}, {}}
    for lane = 1, DEAD do
        head[SIZES][lane], head[SERVED][math.min(lane, FAIR)] = 0, 0
    end
end
local sizes = head[SIZES]
local unchanged_head = stored_head or cmsgpack.pack(head)

local function digits(number)
    return string.format('%016d', number)
end

-- Storage. Changes to rows and lanes are collected, because a command costs more than an argument.

local jobs, changed_jobs, changed_lanes, dropped_bodies, has_written = {}, {}, {}, {}, false

local function write(...)
    if not has_written then
        has_written = true
        -- A script is not rolled back, so a missing permission has to show before the first change. The call raises it.
        for _, call in ipairs {{'HSET', ROWS, '', ''}, {'ZADD', LINES, 0, ''}, {'ZREM', LINES, ''}, {'ZRANGE', LINES, 0, 0}} do
            if not redis.acl_check_cmd(unpack(call)) then
                redis.call(unpack(call))
            end
        end
        -- This deletes nothing. After a write, a full server accepts the others, without which it could never drain.
        redis.call('HDEL', ROWS, '')
    end
    return redis.call(...)
end

local function write_all(command, key, arguments)
    for i = 1, #arguments, 4000 do
        write(command, key, unpack(arguments, i, math.min(i + 3999, #arguments)))
    end
end

-- Returns the server's error if it is full. This works only before the first write.
local function refusal_if_full()
    local reply = redis.pcall('HSETNX', ROWS, 'head', unchanged_head)
    return type(reply) == 'table' and string.find(reply.err, 'OOM') and reply
end

local function get(id)
    if jobs[id] == nil then
        local stored = redis.call('HGET', ROWS, id)
        jobs[id] = stored and cmsgpack.unpack(stored)
    end
    return jobs[id]
end

local function flush_lane(lane)
    local added, removed = {}, {}
    for id, turn in pairs(changed_lanes[lane]) do
        if turn then
            added[#added + 1] = digits(turn)
            added[#added + 1] = id
        else
            removed[#removed + 1] = id
        end
    end
    changed_lanes[lane] = nil
    write_all('ZREM', KEYS[7 + lane], removed)
    write_all('ZADD', KEYS[7 + lane], added)
end

local function flush()
    for lane in pairs(changed_lanes) do
        flush_lane(lane)
    end

    local rows, deleted = {}, {}
    for id in pairs(changed_jobs) do
        if jobs[id] then
            rows[#rows + 1] = id
            rows[#rows + 1] = cmsgpack.pack(jobs[id])
        else
            deleted[#deleted + 1] = id
        end
    end
    local packed_head = cmsgpack.pack(head)
    if packed_head ~= unchanged_head then
        rows[#rows + 1] = 'head'
        rows[#rows + 1] = packed_head
    end

    write_all('HSET', ROWS, rows)
    write_all('HDEL', ROWS, deleted)
    write_all('HDEL', BODIES, dropped_bodies)
end

-- Returns up to `limit` ids of a lane, from the turn `from` to the turn `to`. Further arguments are options of ZRANGE.
local function scan(lane, from, to, limit, ...)
    if limit <= 0 or sizes[lane] <= 0 then
        return {}
    end
    if changed_lanes[lane] then
        flush_lane(lane)
    end
    return redis.call('ZRANGE', KEYS[7 + lane], digits(from), digits(to), 'BYSCORE', 'LIMIT', 0, limit, ...)
end

local function first(lane, last_turn, limit)
    return scan(lane, 0, last_turn, limit)
end

local function change_lane(lane, id, turn)
    changed_lanes[lane] = changed_lanes[lane] or {}
    changed_lanes[lane][id] = turn
    sizes[lane] = sizes[lane] + (turn and 1 or -1)
    changed_jobs[id] = true
end

local function share_of(job)
    return job[PRIORITY] .. math.min(job[FAILURES], 1) .. job[TENANT]
end

-- Stores a job, which is new if its lane is 0.
local function move(id, job, lane, turn)
    if job[LANE] > FAIR and job[LANE] < PENDING and redis.call('HGET', SHARES, share_of(job)) == digits(job[TURN]) then
        write('HDEL', SHARES, share_of(job))
    end
    if job[LANE] > 0 then
        change_lane(job[LANE], id, false)
    end
    job[LANE], job[TURN] = lane, math.min(turn, MAX_TIME)
    change_lane(lane, id, job[TURN])
end

local function drop_body(id, job)
    job[SIZE] = 0
    dropped_bodies[#dropped_bodies + 1] = id
end

local function delete(lane, id)
    change_lane(lane, id, false)
    jobs[id] = false
    dropped_bodies[#dropped_bodies + 1] = id
end

local function read_body(id)
    local body = redis.call('HGET', BODIES, id)
    if not body then
        return '', ''
    end
    return cmsgpack.unpack(body)
end

local function line_of(key)
    return struct.pack('>I4', #key) .. key
end

local function first_in_line(key)
    local member = redis.call('ZRANGE', LINES, '(' .. line_of(key), '(' .. line_of(key) .. 'z', 'BYLEX', 'LIMIT', 0, 1)[1]
    return member and string.sub(member, -16)
end

-- The rule.

local function has_ended(job)
    return job[LANE] == DONE or job[LANE] == CANCELLED or job[LANE] == DEAD
end

local function is_unstarted(job)
    return job[ATTEMPTS] == 0 and job[POSTPONEMENTS] == 0 and not has_ended(job)
end

local function is_fair(job)
    return job[TENANT] ~= '' or job[FAILURES] > 0
end

local function finish(id, job, lane)
    local was_first = job[PLACE] > 0 and job[LANE] ~= BLOCKED
    if job[PLACE] > 0 then
        write('ZREM', LINES, line_of(job[KEY]) .. digits(job[PLACE]) .. id)
    end
    if job[IS_UNIQUE] and redis.call('HGET', UNIQUES, job[KEY]) == id then
        write('HDEL', UNIQUES, job[KEY])
    end
    job[PLACE], job[IS_UNIQUE], job[IS_CANCELLED] = 0, false, false
    move(id, job, lane, now)

    local next_id = was_first and first_in_line(job[KEY])
    local next_job = next_id and get(next_id)
    if next_job then
        local next_lane = (is_fair(next_job) or next_job[DUE] > now) and DEFERRED or next_job[PRIORITY]
        move(next_id, next_job, next_lane, math.max(next_job[DUE], now))
    end
end

local function enter(id, job, turn)
    local lane = PENDING
    if job[KEY] == '' and job[TENANT] == '' then
        lane = job[PRIORITY]
    elseif job[KEY] == '' and turn <= now then
        lane = DEFERRED
    end
    move(id, job, lane, turn)
end

local function replace(id, key)
    local old_id = redis.call('HGET', UNIQUES, key)
    local old = old_id and get(old_id)
    if old and (old[LANE] == PENDING or old[LANE] == BLOCKED) then
        old[ERROR] = 'replaced by ' .. string.format('%d', tonumber(id))
        drop_body(old_id, old)
        finish(old_id, old, CANCELLED)
    end
    write('HSET', UNIQUES, key, id)
end

-- Adds the job whose arguments begin at ARGV[at].
local JOB_ARGUMENTS = 11
local function add(at)
    local origin, priority, due, delay, attempts, failures, key, tenant, payload, headers, reason = unpack(ARGV, at, at + JOB_ARGUMENTS - 1)
    origin, due = tonumber(origin), tonumber(due)
    due = math.min(origin >= Origin.LETTER and due or math.max(due, now + delay), MAX_TIME)
    local is_unique = origin == Origin.UNIQUE_PUSH or origin == Origin.UNIQUE_TIMER
    local is_timed = origin ~= Origin.PUSH and origin ~= Origin.RECORD and origin ~= Origin.LETTER

    head[LAST_ID] = math.max(head[LAST_ID] + 1, now)
    local id = digits(head[LAST_ID])
    local job = {
        0, 0, key, 0, is_unique, tonumber(priority), tenant, #payload + #headers + #key, now, due, is_timed,
        0, 0, Purpose.START, false, tonumber(attempts), tonumber(failures), 0, 0, 0, reason, '',
    }
    jobs[id] = job
    write('HSET', BODIES, id, cmsgpack.pack(payload, headers))
    if is_unique then
        replace(id, key)
    end

    if origin == Origin.RECORD then
        move(id, job, PENDING, tonumber(ARGV[at + 2]))
    elseif origin == Origin.LETTER then
        move(id, job, DEAD, due)
    else
        enter(id, job, due)
    end
    return head[LAST_ID]
end

local function crash(id, job, max_crashes, died)
    if job[PURPOSE] == Purpose.AHEAD then
        job[ATTEMPTS] = math.max(job[ATTEMPTS] - 1, 1)
    else
        job[CRASHES], job[ERROR] = job[CRASHES] + 1, 'its worker stopped without an answer'
    end

    if job[IS_CANCELLED] then
        finish(id, job, CANCELLED)
    elseif job[PURPOSE] == Purpose.LAST_CHANCE then
        died[#died + 1] = tonumber(id)
        finish(id, job, DEAD)
    else
        move(id, job, job[PURPOSE] == Purpose.START and job[CRASHES] >= max_crashes - 1 and LAST_CHANCE or CRASHED, now)
    end
end

-- Applies an outcome with which the attempt has ended without a success or a crash.
local function put_back(id, job, outcome, delay)
    if outcome == Outcome.FAILED or outcome == Outcome.DEAD then
        job[FAILURES] = job[FAILURES] + 1
    elseif outcome ~= Outcome.INTERRUPTED or not job[IS_CANCELLED] then
        job[ATTEMPTS] = math.max(job[ATTEMPTS] - 1, outcome == Outcome.INTERRUPTED and 1 or 0)
        job[POSTPONEMENTS] = job[POSTPONEMENTS] + (outcome == Outcome.POSTPONED and 1 or 0)
        job[MISREADS] = job[MISREADS] + (outcome == Outcome.UNREADABLE and 1 or 0)
    end
    if is_unstarted(job) then
        job[STARTED_AT] = 0
    end

    if job[IS_CANCELLED] then
        finish(id, job, CANCELLED)
    elseif outcome == Outcome.DEAD then
        finish(id, job, DEAD)
    elseif outcome ~= Outcome.NOT_STARTED and outcome ~= Outcome.INTERRUPTED then
        move(id, job, DEFERRED, now + delay)
    elseif is_fair(job) then
        move(id, job, FAIR + job[PRIORITY], head[SERVED][job[PRIORITY]])
    else
        move(id, job, job[PRIORITY], math.min(job[DUE], now))
    end
end

local function admit(id, job)
    if job[KEY] ~= '' and job[PLACE] == 0 then
        local is_blocked = first_in_line(job[KEY])
        head[LAST_PLACE] = head[LAST_PLACE] + 1
        job[PLACE] = head[LAST_PLACE]
        write('ZADD', LINES, 0, line_of(job[KEY]) .. digits(job[PLACE]) .. id)
        if is_blocked then
            return move(id, job, BLOCKED, now)
        end
    end

    if job[DUE] > now then
        move(id, job, DEFERRED, job[DUE])
    elseif is_fair(job) then
        local turn = math.max(tonumber(redis.call('HGET', SHARES, share_of(job)) or 0), head[SERVED][job[PRIORITY]]) + 1
        write('HSET', SHARES, share_of(job), digits(turn))
        move(id, job, FAIR + job[PRIORITY], turn)
    else
        move(id, job, job[PRIORITY], job[TURN])
    end
end

-- Returns the ids of a scan that still have their rows. Another program may have deleted some.
local function existing(lane, ids)
    local found = {}
    for _, id in ipairs(ids) do
        if get(id) then
            found[#found + 1] = id
        else
            delete(lane, id)
        end
    end
    return found
end

local function choose(free, ahead, takes_last_chance)
    local last_chances = takes_last_chance and sizes[LAST_CHANCE] > 0 and 1 or 0
    local ids = existing(LAST_CHANCE, first(LAST_CHANCE, MAX_TIME, math.min(last_chances, free)))
    for _, id in ipairs(existing(CRASHED, first(CRASHED, MAX_TIME, free - #ids))) do
        ids[#ids + 1] = id
    end
    if #ids == free and #ids < last_chances + sizes[CRASHED] then
        return ids
    end

    local wanted, bytes = free + ahead, 0
    for priority = 1, FAIR do
        local plain = existing(priority, first(priority, now, wanted - #ids))
        local fair = existing(FAIR + priority, first(FAIR + priority, MAX_TIME, wanted - #ids))
        local next_plain, next_fair = 1, 1

        while #ids < wanted and bytes < MAX_CLAIMED_BYTES and (plain[next_plain] or fair[next_fair]) do
            local takes_fair = fair[next_fair] and (head[IS_FAIR_NEXT] or not plain[next_plain])
            if takes_fair then
                ids[#ids + 1], next_fair = fair[next_fair], next_fair + 1
                head[SERVED][priority] = math.max(head[SERVED][priority], jobs[ids[#ids]][TURN])
            else
                ids[#ids + 1], next_plain = plain[next_plain], next_plain + 1
            end
            head[IS_FAIR_NEXT] = not takes_fair
            bytes = bytes + jobs[ids[#ids]][SIZE]
        end
    end
    return ids
end

local function claim(id, job, token, lease, has_slot)
    job[PURPOSE] = job[LANE] == LAST_CHANCE and Purpose.LAST_CHANCE or has_slot and Purpose.START or Purpose.AHEAD
    job[TOKEN], job[STARTED_AT], job[ATTEMPTS] = token, now, job[ATTEMPTS] + 1
    move(id, job, RUNNING, now + lease)

    return {
        tonumber(id), job[IS_TIMED] and job[DUE] or 0, job[ATTEMPTS], job[FAILURES], job[POSTPONEMENTS], job[MISREADS],
        job[PURPOSE] == Purpose.LAST_CHANCE and 1 or 0, job[KEY], read_body(id),
    }
end

local function delete_finished(last_turn)
    local count = 0
    for lane = DONE, CANCELLED do
        for _, id in ipairs(first(lane, last_turn, BATCH)) do
            delete(lane, id)
            count = count + 1
        end
    end
    return count
end

local function limit_finished()
    local lane = sizes[DONE] >= sizes[CANCELLED] and DONE or CANCELLED
    for _, id in ipairs(first(lane, MAX_TIME, sizes[DONE] + sizes[CANCELLED] - MAX_FINISHED)) do
        delete(lane, id)
    end
end

-- Wakes one of the workers that have a free slot. Waking all of them would cost each job a call of each.
local function ring()
    if head[IDLE][1] then
        -- The step has happened, so a missing permission must not look like a failure.
        redis.pcall('PUBLISH', ARGV[2] .. head[IDLE][1], '')
    end
end

-- Keeps the list of idle workers. One that is at work goes first, so the others stay asleep.
local function note_worker(worker, is_idle, has_claimed, has_reported)
    -- If a mere poll finds jobs, the first worker may have died. Otherwise it lists itself again with its next call.
    if has_claimed and not has_reported then
        table.remove(head[IDLE], 1)
    end

    local place
    for number, other in ipairs(head[IDLE]) do
        place = other == worker and number or place
    end
    if place and (has_claimed or has_reported or not is_idle) then
        table.remove(head[IDLE], place)
        place = nil
    end
    if is_idle and not place then
        table.insert(head[IDLE], 1, worker)
        head[IDLE][MAX_IDLE + 1] = nil
    end
end

-- The commands. ARGV[2] is the prefix of the workers' channels, and their own arguments begin at ARGV[3].
local commands = {}

-- The token of a batch of timers, or ''; and the jobs. Returns their ids.
function commands.push()
    local count = (#ARGV - 3) / JOB_ARGUMENTS
    -- Finished jobs make way for new ones. An import frees as much memory as it takes.
    local refusal = tonumber(ARGV[4]) < Origin.RECORD and refusal_if_full()
    if refusal and delete_finished(now) < count then
        return refusal
    end

    if ARGV[3] ~= '' then
        if write('HSETNX', BATCHES, ARGV[3], '') == 0 then
            return {}
        end
        redis.pcall('PEXPIRE', BATCHES, DAY / 1000)
    end

    local ids = {}
    for number = 1, count do
        ids[number] = add(4 + (number - 1) * JOB_ARGUMENTS)
    end
    ring()
    return ids
end

-- The fields of `Exchange`, and six arguments for each report. Returns the fields of `Reply`.
function commands.exchange()
    local worker, token, free, ahead = ARGV[3], tonumber(ARGV[4]), tonumber(ARGV[5]), tonumber(ARGV[6])
    local takes_last_chance, lease, max_crashes = ARGV[7] == '1', tonumber(ARGV[8]), tonumber(ARGV[9])
    -- The held tokens follow their number, and the reports follow them.
    local keep, horizon, last_held = tonumber(ARGV[10]), tonumber(ARGV[11]), 12 + tonumber(ARGV[12])
    local has_reports, is_held = #ARGV > last_held, {}
    for at = 13, last_held do
        is_held[tonumber(ARGV[at])] = true
    end
    if (has_reports or sizes[DONE] + sizes[CANCELLED] > 0) and refusal_if_full() then
        keep = 0
    end

    local renewed, died, lost_tokens = {}, {}, {}
    for at = last_held + 1, #ARGV, 6 do
        local id, outcome = ARGV[at], tonumber(ARGV[at + 2])
        local job = get(id)
        if tonumber(id) == 0 then
            lost_tokens[tonumber(ARGV[at + 1])] = true
        elseif job and job[TOKEN] == tonumber(ARGV[at + 1]) and job[LANE] >= RUNNING and job[LANE] <= LAST_CHANCE then
            job[ERROR] = ARGV[at + 4] ~= '' and ARGV[at + 4] or job[ERROR]
            job[OUTPUT] = ARGV[at + 5] ~= '' and ARGV[at + 5] or job[OUTPUT]

            if outcome == Outcome.RUNNING then
                renewed[#renewed + 1] = not job[IS_CANCELLED] and tonumber(id) or nil
                job[PURPOSE] = job[PURPOSE] == Purpose.AHEAD and Purpose.START or job[PURPOSE]
                move(id, job, RUNNING, now + lease)
            elseif outcome == Outcome.DONE then
                job[ERROR] = ''
                drop_body(id, job)
                finish(id, job, DONE)
            elseif outcome ~= Outcome.CRASHED then
                put_back(id, job, outcome, ARGV[at + 3])
            elseif job[LANE] == RUNNING then
                crash(id, job, max_crashes, died)
            end
        end
    end
    for _, id in ipairs(next(lost_tokens) and existing(RUNNING, first(RUNNING, MAX_TIME, sizes[RUNNING])) or {}) do
        if lost_tokens[jobs[id][TOKEN]] then
            put_back(id, jobs[id], Outcome.NOT_STARTED)
        end
    end
    for _, id in ipairs(existing(RUNNING, first(RUNNING, now, BATCH))) do
        if not is_held[jobs[id][TOKEN]] then
            crash(id, jobs[id], max_crashes, died)
        end
    end

    for lane = PENDING, DEFERRED do
        for _, id in ipairs(existing(lane, first(lane, lane == PENDING and math.min(now, horizon) or now, BATCH))) do
            admit(id, jobs[id])
        end
    end

    local claims = {}
    for number, id in ipairs(head[IS_PAUSED] and {} or choose(free, ahead, takes_last_chance)) do
        takes_last_chance = takes_last_chance and jobs[id][LANE] ~= LAST_CHANCE
        claims[number] = claim(id, jobs[id], token, lease, number <= free)
    end
    if has_reports or #claims > 0 then
        head[ACTIVE_AT] = now
    end

    local has_more, needs_horizon, has_ready, next_due = delete_finished(now - keep) >= BATCH, false, false, MAX_TIME
    for lane = 1, LAST_CHANCE do
        local turn = tonumber(scan(lane, 0, MAX_TIME, 1, 'WITHSCORES')[2] or MAX_TIME)
        local needs_slot = lane < PENDING or lane > RUNNING
        has_ready = has_ready or needs_slot and turn <= now and not head[IS_PAUSED]

        if lane == PENDING and turn <= now and turn > horizon then
            needs_horizon = true
        elseif not needs_slot and turn <= now then
            has_more = true
        elseif not (needs_slot and head[IS_PAUSED]) and (lane ~= LAST_CHANCE or takes_last_chance) then
            next_due = math.min(next_due, turn)
        end
    end

    note_worker(worker, #claims < free, #claims > 0, has_reports)
    if head[IDLE][1] and head[IDLE][1] ~= worker then
        -- The first idle worker takes what is left, and watches the time. If this one is busy, that one may not know the time yet.
        if #claims >= free and (has_ready or next_due < now + 2e6) then
            ring()
        elseif #claims < free and not has_ready then
            next_due = MAX_TIME
        end
    end
    return {now, claims, renewed, died, next_due, has_more and 1 or 0, needs_horizon and 1 or 0}
end

-- These take an id and a key, and return whether they have changed anything.

function commands.cancel()
    local id = ARGV[3]
    local job = get(id)
    if not job or has_ended(job) or job[IS_CANCELLED] then
        return 0
    end

    if job[LANE] == RUNNING then
        job[IS_CANCELLED], changed_jobs[id] = true, true
    else
        finish(id, job, CANCELLED)
        ring()
    end
    return 1
end

function commands.cancel_key()
    local has_cancelled = 0
    for _, id in ipairs {redis.call('HGET', UNIQUES, ARGV[4]) or '', first_in_line(ARGV[4])} do
        local job = get(id)
        if job and job[IS_UNIQUE] and is_unstarted(job) then
            finish(id, job, CANCELLED)
            has_cancelled = 1
        end
    end
    return has_cancelled
end

function commands.retry()
    local id = ARGV[3]
    local job = get(id)
    if job and job[LANE] == DEFERRED and job[TURN] > now then
        job[DUE] = math.min(job[DUE], now)
        move(id, job, DEFERRED, now)
    elseif job and (job[LANE] == DEAD or job[LANE] == CANCELLED) and job[SIZE] > 0 then
        job[ATTEMPTS], job[FAILURES], job[CRASHES], job[POSTPONEMENTS], job[MISREADS] = 0, 0, 0, 0, 0
        job[STARTED_AT], job[ERROR], job[OUTPUT] = 0, '', ''
        enter(id, job, math.max(job[DUE], now))
    else
        return 0
    end
    ring()
    return 1
end

function commands.discard()
    local job = get(ARGV[3])
    if not job or not has_ended(job) then
        return 0
    end
    delete(job[LANE], ARGV[3])
    return 1
end

function commands.pause()
    local was_paused = head[IS_PAUSED]
    head[IS_PAUSED] = true
    return was_paused and 0 or 1
end

function commands.resume()
    if not head[IS_PAUSED] then
        return 0
    end
    head[IS_PAUSED], head[RESUMED_AT] = false, now
    ring()
    return 1
end

-- For each offer: the action, the time, the next time, and the job. Returns the time, and both times of each schedule.
function commands.offer()
    if tonumber(ARGV[3] or '') == Action.DECLARE then
        local all = redis.call('HGETALL', SCHEDULES)
        for i = 1, #all, 2 do
            local last, next_time = cmsgpack.unpack(all[i + 1])
            if math.max(last, next_time) < now - 400 * DAY then
                write('HDEL', SCHEDULES, all[i])
            end
        end
    end

    local all_times, has_added = {}, false
    for at = 3, #ARGV, 3 + JOB_ARGUMENTS do
        local action, run_time, offered, key = tonumber(ARGV[at]), tonumber(ARGV[at + 1]), tonumber(ARGV[at + 2]), ARGV[at + 9]
        local last, next_time, run = cmsgpack.unpack(redis.call('HGET', SCHEDULES, key) or cmsgpack.pack(0, offered, 0))
        last = last > now + DAY and 0 or last
        next_time = action == Action.RUN and offered or (action == Action.DECLARE and math.min or math.max)(next_time, offered)

        if (action == Action.RUN or action == Action.IMPORT) and run_time > last then
            last = run_time
            local latest = get(digits(run))
            if action == Action.IMPORT or not (latest and is_unstarted(latest)) then
                run, has_added = add(at + 3), true
            end
        end

        write('HSET', SCHEDULES, key, cmsgpack.pack(last, next_time, run))
        all_times[#all_times + 1] = {last, next_time}
    end

    if has_added then
        ring()
    end
    return {now, all_times}
end

local function describe(ids)
    local described = {}
    for _, id in ipairs(ids) do
        local job = get(id)
        described[#described + 1] = job and {
            {tonumber(id), job[LANE], job[TURN], job[PRIORITY], job[ATTEMPTS], job[PUSHED_AT], job[DUE], job[STARTED_AT]},
            {job[KEY], job[TENANT], job[SIZE] <= MAX_SHOWN_BYTES and read_body(id) or '', job[ERROR], job[OUTPUT]},
        } or nil
    end
    return {now, described}
end

-- An id. This and `list` return the time, and the numbers and the texts of each job, as in `Stored`.
function commands.status()
    return describe {ARGV[3]}
end

-- Whether to list scheduled jobs, the limit, and the lanes.
function commands.list()
    local is_scheduled, limit, ids = ARGV[3] == '1', tonumber(ARGV[4]), {}
    for at = 5, #ARGV do
        local lane, found = tonumber(ARGV[at]), nil
        if lane <= FAIR or lane == PENDING then
            found = is_scheduled and scan(lane, now + 1, MAX_TIME, limit) or first(lane, now, limit)
        elseif lane == DONE or lane == CANCELLED or lane == DEAD then
            found = scan(lane, MAX_TIME, 0, limit, 'REV')
        else
            found = first(lane, MAX_TIME, limit)
        end
        for _, id in ipairs(found) do
            ids[#ids + 1] = id
        end
    end
    return describe(ids)
end

-- Returns the fields of `Summary`.
function commands.summary()
    local lanes = {}
    for lane = 1, DEAD do
        local id = lane ~= DONE and lane ~= CANCELLED and first(lane, MAX_TIME, 1)[1]
        local job = id and get(id)
        if job then
            local passed = redis.call('ZCOUNT', KEYS[7 + lane], 0, digits(now))
            lanes[#lanes + 1] = {lane, passed, math.max(sizes[lane] - passed, 0), job[TURN], math.max(job[PUSHED_AT], job[DUE])}
        end
    end
    return {now, head[IS_PAUSED] and 1 or 0, head[ACTIVE_AT], head[RESUMED_AT], lanes}
end

local reply = commands[ARGV[1]]()
limit_finished()
flush()
return reply
