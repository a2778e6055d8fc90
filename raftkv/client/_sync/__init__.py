"""The blocking client. Modules that say so in their first line are generated from `raftkv.client._async`.

`raftkv.client._async` has the map of the modules. Only these two are written by hand:

- `runtime`: waiting and background work with threads.
- `transport`: calls on blocking gRPC channels.
"""
