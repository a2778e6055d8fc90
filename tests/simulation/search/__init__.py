"""Searches through hundreds of seeds. They take minutes, so `make test` leaves them to `make test-all`."""
