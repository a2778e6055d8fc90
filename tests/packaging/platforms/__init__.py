"""macOS as far as Linux can emulate it, arm64 under qemu, and the tests that the workflow runs on Windows.

With the type checks for each system, the emulation takes the place of a Mac. It includes `F_FULLFSYNC`: a write must
not be acknowledged before it, or after it has failed. It finds a missing call, but not a wrong belief about another
kernel, and it does not cover the C code of grpcio and uvloop.
"""
