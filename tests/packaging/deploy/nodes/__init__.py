"""The chart on a Kubernetes cluster with real nodes."""
