"""Coordination built on keys, leases and watches: locks, elections, queues, schedules, mirrors and registrations.

- `lock`, `election`: mutual exclusion and leader election.
- `queue`, `job`: a work queue, and one claimed job.
- `claim`, `line`: how a worker gets a job, and waits behind other idle workers.
- `schedule`: a periodic job, built on the queue.
- `worker`: calls a function with each job of a queue or run of a schedule.
- `mirror`: a local copy of a prefix.
- `registration`: a key that exists while a program runs.
- `follower`: lists and then watches a prefix, for mirrors and elections.
- `keeper`: the background task of a mirror, a registration or a worker.
"""
