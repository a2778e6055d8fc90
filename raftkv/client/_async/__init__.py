"""The client for asyncio, and the source of the blocking client.

`runtime` and `transport` are the only modules that know about asyncio. scripts/sync_client.py generates a twin of every
other module in `raftkv.client._sync`, by removing `async` and `await`.

- `client`, `namespace`, `keyspace`, `admin`, `auth`: the methods that programs call.
- `watch`, `lease`, `stm`: the handles that those methods return.
- `recipes`, `holder`: locks, elections and other coordination, and their base class.
- `session`: the state that a client shares with its handles.
- `watch_stream`, `lease_stream`, `shared_stream`: one stream for all watches, one for all leases, and their base class.
- `connections`, `login`: sending a request, with failover and authentication.
- `transport`, `runtime`: gRPC channels, waiting and background work.

The blocking client does not run this one in a thread. That would cost CPU time, hang after a fork, and let an interrupt
separate a lock from its owner. It needs background threads only for watches, leases and `follow_members`.

A request goes only to an endpoint that has answered a health check, which costs a new connection one round trip.
Otherwise a write to a member that was never reached would end at its deadline with an unknown outcome.
"""
