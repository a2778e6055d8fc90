"""Everything on the client port that is not gRPC: the JSON gateway, health checks, metrics and other pages.

- `router`: routes a request to the JSON gateway or to a page.
- `json_gateway`, `json_call`: make a JSON request a `Call` of the gRPC application, so that the same handlers, limits
  and errors apply to both. `json_requests` and `json_responses` are its two directions. `websocket` adds WebSockets.
- `json_paths`, `json_messages`, `json_text`: the mapping to JSON. `json_events` is a fast path for watch events.
  `json_shared` converts a list once for all clients that request it. `rope` slices a response without joining it.
- `pages`, `health`, `metrics`: the pages for operators.
"""

from raftkv.server.gateway.health import HealthChecks
from raftkv.server.gateway.json_gateway import Gateway
from raftkv.server.gateway.json_paths import gateway_paths
from raftkv.server.gateway.pages import client_pages, metrics_pages, peer_pages, variables_page
from raftkv.server.gateway.router import Router

__all__ = [
    "Gateway",
    "HealthChecks",
    "Router",
    "client_pages",
    "gateway_paths",
    "metrics_pages",
    "peer_pages",
    "variables_page",
]
