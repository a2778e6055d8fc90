"""Connections to a member: a gRPC channel that prepares and checks runs, and an HTTP/2 client for load generators."""
