"""The tests, in five folders by what they need.

- `unit`: only Python.
- `simulation`: only Python, and spin for the formal model.
- `integration`: real processes of raftkv.
- `interop`: etcd, Go and other projects' clients.
- `packaging`: builds, deployment tools and a browser.

`support` holds the helpers that they share. A test whose program is missing is skipped, except in CI, where it fails.
"""
