"""Repair grpcio after a signal handler has raised an exception in a blocking call.

grpcio guards each channel with a `threading.Condition`, whose `__enter__` and `__exit__` are written in Python. It
spends much of a call inside that lock, so a handler often runs at the start of `__exit__`. If it raises, the main
thread keeps the lock, and all other threads that use the channel wait for ever. Only the traceback leads to the lock.
"""

import contextlib
import threading
import traceback


def release_locks(error: BaseException) -> None:
    """Release the locks that grpcio has left acquired by this thread because of `error`."""
    in_grpc = False
    for frame, _ in traceback.walk_tb(error.__traceback__):
        module = frame.f_globals.get("__name__", "")
        if in_grpc and module == "threading" and isinstance(lock := frame.f_locals.get("self"), threading.Condition):
            # The lock may not have been acquired yet, or not even created.
            with contextlib.suppress(RuntimeError, AttributeError):
                lock.release()
        elif in_grpc and module == "contextlib":
            # Close grpcio's interrupted context manager. Its generator holds a process-wide lock, and the traceback
            # keeps it alive.
            generator = getattr(frame.f_locals.get("self"), "gen", None)
            if generator is not None:
                generator.close()
        in_grpc = module.partition(".")[0] == "grpc"
