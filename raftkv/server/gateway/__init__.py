"""The JSON gateway: etcd's API as JSON over HTTP and WebSockets.

- `json_gateway`, `json_call`: make a JSON request a `Call` of the gRPC application, so that the same handlers, limits
  and errors apply to both. `json_requests` and `json_responses` are its two directions. `websocket` adds WebSockets.
- `json_paths`, `json_messages`, `json_encoder`, `json_text`: the mapping to JSON. `json_events` and `json_shared`
  convert a watch response or a list once for all clients that receive it. `rope` slices a response without joining it.
"""
