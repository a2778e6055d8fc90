"""The network: HTTP, gRPC on top of it, and the messages between members on top of that."""
