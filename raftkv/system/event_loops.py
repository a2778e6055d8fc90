"""The event loop of a member. uvloop saves a fifth of the CPU time of a request, but does not exist for Windows."""

import sys

if sys.platform == "win32":
    # The default loop of Windows lacks `add_reader`, with which the server accepts connections.
    from asyncio import SelectorEventLoop as new_event_loop
else:
    from uvloop import new_event_loop

__all__ = ["new_event_loop"]
