"""Keeps the shared streams out of OpenTelemetry's traces.

Such a stream belongs to no request. It ends by a cancellation, which gRPC's instrumentation records as an error.
"""

import sys
from contextlib import AbstractContextManager, nullcontext


def suppressed() -> AbstractContextManager[None]:
    """Return a block in which new calls get no span. This imports nothing, because any instrumentation has done so."""
    utilities = sys.modules.get("opentelemetry.instrumentation.utils")
    return getattr(utilities, "suppress_instrumentation", nullcontext)()
