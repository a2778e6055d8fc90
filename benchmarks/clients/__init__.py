"""The gRPC channel that prepares and checks runs."""
