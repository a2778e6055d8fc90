"""Gets a member without usable data into the cluster: join, repair and rejoin."""
