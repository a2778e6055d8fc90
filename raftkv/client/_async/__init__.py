"""The client for asyncio, and the source of the blocking client.

`runtime` and `transport` are the only modules that know about asyncio. scripts/sync_client.py generates a twin of every
other module in `raftkv.client._sync`, by removing `async` and `await`.
"""
