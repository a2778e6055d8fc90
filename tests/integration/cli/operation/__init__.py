"""The commands that check a cluster, find its problems and back it up."""
