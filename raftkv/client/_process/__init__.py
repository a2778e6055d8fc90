"""Keeps clients working across forks, signals and greenlets, which grpcio does not expect (see `forks`).

- `forks`: the hook that stops grpcio before a fork.
- `gates`: tracks running calls, and holds new ones back during a fork.
- `grpc_threads`: finds out whether grpcio's threads have ended.
- `interrupts`: releases grpcio's locks after an exception from a signal handler.
- `greenlets`: adapts grpcio to gevent.
- `threads`: starts threads and waits for them, without locks.
- `defaults`: lets a test fixture redirect the clients that were created without endpoints.
- `tracing`: keeps the shared streams out of OpenTelemetry's traces.
- `uwsgi`: whether uWSGI will fork this process.
"""
